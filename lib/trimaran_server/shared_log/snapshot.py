"""Copies snapshots to and from a shared log. Both directions block; core.py decides when."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

from trimaran.disk.scratch import scratch_directory
from trimaran.failures import reason_of
from trimaran.hooks.order import Position, SharedLog
from trimaran.hooks.storage import StateSnapshot, StorageError
from trimaran.runtime.storage.wrappers import NO_WRAPPERS, Wrappers
from trimaran.state.dump import dump
from trimaran_server.shared_log.progress import Progress

#: Bytes in one part of a saved snapshot.
_PART_BYTES: Final = 512 * 1024


class LoadedSnapshot(NamedTuple):
    """A snapshot in an anonymous temporary file."""

    position: Position
    file: BinaryIO
    size_bytes: int

    @property
    def progress(self) -> Progress:
        """The progress of a member that has just installed it."""
        return Progress(self.position, self.position.index, self.size_bytes)

    def close(self) -> None:
        self.file.close()


def load_snapshot(
    log: SharedLog, wrappers: Wrappers = NO_WRAPPERS, directory: Path | None = None
) -> LoadedSnapshot | None:
    """Copy the log's snapshot to a temporary file in `directory`, by default the system's.

    Blocks. Raises StorageError, and what `SharedLog.load` does.
    """
    directory = scratch_directory(directory)
    try:
        return _load_into(wrappers.temporary_file(directory), log)
    except OSError as error:  # a log reports its own as AwayError
        place = directory or "memory"
        raise StorageError(f"the log's snapshot cannot be written to {place}: {reason_of(error)}") from error


def _load_into(file: BinaryIO, log: SharedLog) -> LoadedSnapshot | None:
    try:
        position = log.load(file.write)
        if position is None:
            file.close()
            return None
        size = file.tell()
        file.seek(0)
    except BaseException:
        file.close()
        raise
    return LoadedSnapshot(position, file, size)


def save_snapshot(log: SharedLog, position: Position, snapshot: StateSnapshot) -> int:
    """Save `snapshot`, and close it. Returns its size, or 0 if the log's is at least as new. Raises what `SharedLog.save` does."""
    size_bytes = 0

    def parts() -> Iterator[bytes]:
        nonlocal size_bytes
        waiting = bytearray()
        for chunk in dump(snapshot):
            size_bytes += len(chunk)
            waiting += chunk
            while len(waiting) > _PART_BYTES:
                yield bytes(waiting[:_PART_BYTES])
                del waiting[:_PART_BYTES]
        yield bytes(waiting)

    with closing(snapshot):
        return size_bytes if log.save(position, parts()) else 0
