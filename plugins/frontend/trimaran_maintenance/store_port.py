"""The member's interface to its state store besides commits: long work that runs elsewhere and calls back.

The runtime implements it on the store's own thread, a simulator in its loop.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol, TypeVar

T = TypeVar("T")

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
    def defragment(self, done: Callable[[Failure | None], None]) -> None: ...

    def snapshot(self, done: Callable[[SnapshotFile | Failure], None]) -> None:
        """Write a snapshot of the current state. Commits continue meanwhile."""
        ...
