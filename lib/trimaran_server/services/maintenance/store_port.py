"""Long work on the state store, which runs on another thread and calls back. See runtime/storage/stores.py."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from trimaran.runtime.storage.spool import WriteSnapshot
from trimaran.runtime.storage.wrappers import Wrappers

#: Passed to `done` if the work failed; the text is a readable message.
Failure = Exception


class SnapshotFile(Protocol):
    """A complete snapshot in a file, read in pieces. Closing removes the file."""

    size: int

    def read(self, size: int, done: Callable[[bytes | Failure], None]) -> None:
        """Call `done` with the next bytes, at most `size`; empty at the end."""
        ...

    def close(self) -> None: ...


class StorePort(Protocol):
    wrappers: Wrappers

    def defragment(self, done: Callable[[Failure | None], None]) -> None: ...

    def spool(self, write: WriteSnapshot, done: Callable[[SnapshotFile | Failure], None]) -> None:
        """Write a snapshot of the current state to a file. Commits continue meanwhile."""
        ...
