"""Storage in LMDB: the state in `state-N.mdb`, and optionally the log in `log-1.mdb`, to use one library for both.

A memory-mapped B+tree: reads are lookups in the page cache and never wait for the writer, and loading is fast. Only
LMDB's own tools can read the files, and only while the member is stopped. For readable files, use `sqlite`.
"""

from __future__ import annotations

from dataclasses import asdict, dataclass

import pluggy

from trimaran.hooks.storage import LogStore, StateStore, StorageOptions, StoragePlugin
from trimaran_lmdb.file import MAP_BYTES, VERIFY_BYTES_MAX
from trimaran_lmdb.log import LmdbLog
from trimaran_lmdb.state import SNAPSHOT_GROWTH_BYTES, LmdbState

__all__ = ["LmdbLog", "LmdbOptions", "LmdbState", "trimaran_storage"]

hookimpl = pluggy.HookimplMarker("trimaran")

_MAP_BYTES_MIN = 1 << 20


@dataclass(frozen=True, slots=True)
class LmdbOptions:
    """All options may change between runs.

    `map_bytes`: the maximum size of a file. It reserves address space, not memory or disk.
    `verify_bytes_max`: a file up to this size is checked completely when it is opened, because LMDB itself trusts every
    page.
    `snapshot_growth_bytes`: an open snapshot makes the file grow. It is ended when the growth exceeds this value, or
    the size of the state if that is larger.
    """

    map_bytes: int = MAP_BYTES
    verify_bytes_max: int = VERIFY_BYTES_MAX
    snapshot_growth_bytes: int = SNAPSHOT_GROWTH_BYTES

    def __post_init__(self) -> None:
        if not isinstance(self.map_bytes, int) or self.map_bytes < _MAP_BYTES_MIN:
            raise ValueError(f"map_bytes is {self.map_bytes!r}; it must be at least {_MAP_BYTES_MIN} (1 MiB)")
        for name in ("verify_bytes_max", "snapshot_growth_bytes"):
            value = getattr(self, name)
            if not isinstance(value, int) or value < 0:
                raise ValueError(f"{name} is {value!r}; it must be a number of bytes")


def _chosen(options: StorageOptions) -> LmdbOptions:
    return options.options if isinstance(options.options, LmdbOptions) else LmdbOptions()


def open_log(options: StorageOptions) -> LogStore:
    chosen = _chosen(options)
    return LmdbLog(options.data_dir, map_bytes=chosen.map_bytes, verify_bytes_max=chosen.verify_bytes_max)


def open_state(options: StorageOptions) -> StateStore:
    return LmdbState(options.data_dir, **asdict(_chosen(options)))


@hookimpl
def trimaran_storage() -> StoragePlugin:
    return StoragePlugin(
        name="lmdb",
        summary="state (and optionally the log) in memory-mapped B+trees",
        open_log=open_log,
        open_state=open_state,
        # LMDB syncs twice per commit: the data, then the page that refers to it. A segment is synced once
        # (docs/performance.md).
        default_log="segments",
        options_type=LmdbOptions,
        state_files=("state-*.mdb", "state-*.mdb-lock"),
    )
