"""Which process owns an async object. A forked child has copies of its parent's, but not their tasks."""

from __future__ import annotations

from typing import ClassVar

from trimaran.platforms import register_at_fork


class ForkedClient(RuntimeError):
    """A forked child has used what belongs to its parent: an embedded node, a lock, a lease or a watch."""

    def __init__(self) -> None:
        super().__init__("this node, lock, lease or watch belongs to the parent process: open a new one after the fork")

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), ()


class Process:
    """An object keeps `Process.current` as its owner. Unlike a process ID, it is never reused."""

    current: ClassVar[Process]
    is_ancestor = False

    def check(self) -> None:
        if self.is_ancestor:
            raise ForkedClient


def _after_fork() -> None:
    Process.current.is_ancestor = True
    Process.current = Process()


Process.current = Process()
register_at_fork(after_in_child=_after_fork)
