"""The Raft log in segment files: the fastest durable appends that the disk allows.

Each append is one write and one fdatasync. The files were filled with zeros before, so a sync only writes data and no
metadata. It has no state store; use another plugin for the state.
"""

from __future__ import annotations

from dataclasses import dataclass

import pluggy

from trimaran.hooks.storage import LogStore, StorageOptions, StoragePlugin
from trimaran_segments.log import SEGMENT_BYTES, SegmentLog

__all__ = ["SegmentLog", "SegmentsOptions", "trimaran_storage"]

hookimpl = pluggy.HookimplMarker("trimaran")


@dataclass(frozen=True, slots=True)
class SegmentsOptions:
    """`segment_bytes`: size of new segment files, after the first few, which are smaller. May change between runs."""

    segment_bytes: int = SEGMENT_BYTES


def open_log(options: StorageOptions) -> LogStore:
    chosen = options.options if isinstance(options.options, SegmentsOptions) else SegmentsOptions()
    return SegmentLog(options.data_dir / "log", segment_bytes=chosen.segment_bytes)


@hookimpl
def trimaran_storage() -> StoragePlugin:
    return StoragePlugin(
        name="segments",
        summary="the Raft log in preallocated, checksummed segment files",
        open_log=open_log,
        open_state=None,
        options_type=SegmentsOptions,
    )
