"""Tracks the `with` blocks that are open on a lock object, which many threads and tasks may share.

It answers two questions. Which block is this `__exit__` ending? And would this `__enter__` wait for its own caller? The
second would hang for ever, so it raises RuntimeError instead.

The thread or task alone answers neither. FastAPI enters a dependency's block in one thread of its pool, and exits it in
another. Meanwhile, the first thread may enter the lock for a different request, and must then wait instead of raising. So a
block encloses the caller only if their contexts (`contextvars`) match too.

Two lock objects with one name count as nested only if the outer `with` is on the call stack, and the inner has no timeout.
For example, a test may hold `store.lock("a")`, and expect a TimeoutError from `store.lock("a", timeout_s=0)`.

Like ../threads/crossing.py, this takes no lock, because signal handlers and forked children use it.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable
from contextvars import ContextVar
from dataclasses import dataclass, field
from traceback import walk_stack
from types import FrameType
from typing import Any, Final, Generic, TypeVar

from trimaran_client.process.forking import Process

B = TypeVar("B")


@dataclass(eq=False, slots=True)
class OpenBlock(Generic[B]):
    """One `with` block of a lock that has been entered, and not yet exited.

    `holder` is its thread or task, `frame` has its `with` statement, and `target` is the client and the lock's name.
    """

    block: B
    holder: object
    frame: FrameType
    target: object
    is_abandoned: Callable[[], bool] = bool
    process: Process = field(default_factory=lambda: Process.current)


#: The blocks that this context has entered, as keys of `OpenBlocks._open`.
_ENTERED: Final[ContextVar[tuple[tuple[OpenBlocks[Any], object], ...]]] = ContextVar("ENTERED", default=())


class _Thread(threading.local):
    #: Like _ENTERED, for the blocking locks of all of this thread's tasks.
    entered: tuple[tuple[OpenBlocks[Any], object], ...] = ()


_THREAD: Final = _Thread()


class OpenBlocks(Generic[B]):
    """The `with` blocks that are open on one Lock object.

    Normally there are at most `limit`. An older block stays listed if it lost the lock while its body still ran, or if it was
    inherited through a fork.
    """

    def __init__(self, what: str, limit: int, *, has_timeout: bool) -> None:
        self._what = what
        self._limit = limit
        self._has_timeout = has_timeout
        self._open: dict[object, OpenBlock[B]] = {}

    def check_not_nested(self, new: OpenBlock[B], *, blocks_loop: bool = False) -> None:
        """Raise RuntimeError if the `new` block would wait for blocks that cannot end before it does.

        `blocks_loop` is true for a blocking lock that is entered in an event loop's thread. Its wait stops all tasks of that loop,
        so a block in any of them could never end.
        """
        candidates = set(_ENTERED.get())
        if blocks_loop:
            candidates.update((self, key) for key in list(self._open))
        enclosing = 0
        for blocks, key in candidates:
            outer = blocks._get(key)
            if outer is None or outer.holder != new.holder or outer.process is not new.process:
                continue
            would_hang = outer.target == new.target and not self._has_timeout
            if blocks is self or (would_hang and _encloses(outer.frame, new.frame)):
                enclosing += 1
        if enclosing >= self._limit:
            raise RuntimeError(f"{self._what} is already held by this thread or task, and is not reentrant")
        if blocks_loop and not self._has_timeout:
            self._check_not_held_in_loop(new)

    def _check_not_held_in_loop(self, new: OpenBlock[B]) -> None:
        in_loop = [blocks._get(key) for blocks, key in _THREAD.entered]
        held = [outer for outer in in_loop if outer and outer.target == new.target and outer.process is new.process]
        if len(held) >= self._limit:
            raise RuntimeError(
                f"{self._what} is held in this event loop, which a wait would block forever: use an async client, "
                "such as open_store, in async code, or make a job's function an ordinary one"
            )

    def add(self, opened: OpenBlock[B], *, blocks_loop: bool = False) -> None:
        key = object()
        self._open[key] = opened
        # An exit may come in another context or thread, so ended blocks are dropped here.
        _ENTERED.set((*_still_open(_ENTERED.get()), (self, key)))
        if blocks_loop:
            _THREAD.entered = (*_still_open(_THREAD.entered), (self, key))

    def pop(self, holder: object, frame: FrameType) -> B:
        """Remove and return the block that an `__exit__` is ending.

        That is the block of the calling `with` statement. If there is none, as with an ExitStack, it is the one that this thread or
        task has entered. Failing that, it is the oldest: that one has lost the lock if there are several, so a wrong guess never
        releases the lock early. A semaphore has several that are alive, so it spares those that a `with` statement will exit.
        """
        entered = [key for blocks, key in reversed(_ENTERED.get()) if blocks is self]
        found = {key: opened for key in list(self._open) if (opened := self._get(key))}
        own = [key for key in reversed(found) if found[key].frame is frame]
        own += [key for key in entered if key in found and found[key].holder == holder]
        oldest_first = sorted(found, key=lambda key: found[key].process.is_ancestor)
        if self._limit > 1:  # an ExitStack enters and exits from the same module
            oldest_first.sort(key=lambda key: found[key].frame.f_globals is not frame.f_globals)
        for key in own + oldest_first:
            opened = self._open.pop(key, None)
            if opened is not None:  # otherwise another thread has just taken it
                return opened.block
        raise RuntimeError(f"{self._what} was exited without being entered")

    def _get(self, key: object) -> OpenBlock[B] | None:
        opened = self._open.get(key)
        if opened and opened.is_abandoned():  # its thread was interrupted, and will not exit it
            self._open.pop(key, None)
        return self._open.get(key)


def _still_open(entered: Iterable[tuple[OpenBlocks[Any], object]]) -> list[tuple[OpenBlocks[Any], object]]:
    return [(blocks, key) for blocks, key in entered if blocks._get(key)]


def _encloses(outer: FrameType, inner: FrameType) -> bool:
    return any(frame is outer for frame, _ in walk_stack(inner))
