"""The open blocks of a reusable lock: which one a thread or task is exiting, and whether a new one would wait for itself.

A block may be exited by another thread or task than the one that has entered it, as in FastAPI's dependencies. The first
may meanwhile enter the lock for another request. So a block encloses the caller only if their contexts match too.
Two objects for one name count as nested only if the outer `with` is on the call stack, and the inner has no timeout:
programs use such pairs to hand a lock over, or to test it.

Like ../threads/crossing.py, this takes no lock, because signal handlers and forked children use it.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextvars import ContextVar
from dataclasses import dataclass, field
from traceback import walk_stack
from types import FrameType
from typing import Any, Final, Generic, TypeVar

from trimaran_client.forking import Process

B = TypeVar("B")


@dataclass(eq=False, slots=True)
class Use(Generic[B]):
    """`holder` is a thread or a task, `frame` has its `with` statement, and `target` is the client and the lock's name."""

    block: B
    holder: object
    frame: FrameType
    target: object
    is_abandoned: Callable[[], bool] = bool
    process: Process = field(default_factory=lambda: Process.current)


#: The blocks that this context has entered, as keys of `Uses._open`.
_ENTERED: Final[ContextVar[tuple[tuple[Uses[Any], object], ...]]] = ContextVar("ENTERED", default=())


class _Thread(threading.local):
    #: Like _ENTERED, for the blocking locks of all of this thread's tasks.
    entered: tuple[tuple[Uses[Any], object], ...] = ()


_THREAD: Final = _Thread()


class Uses(Generic[B]):
    """There are several only if all but the last have lost the lock, or belong to a parent process."""

    def __init__(self, what: str, *, has_timeout: bool) -> None:
        self._what = what
        self._has_timeout = has_timeout
        self._open: dict[object, Use[B]] = {}

    def check_not_nested(self, new: Use[B], *, blocks_loop: bool = False) -> None:
        """A wait that `blocks_loop` would also keep the thread's other tasks from releasing the lock."""
        in_any_context = [(self, key) for key in list(self._open)] if blocks_loop else []
        for uses, key in (*_ENTERED.get(), *in_any_context):
            outer = uses._get(key)
            if outer is None or outer.holder != new.holder or outer.process is not new.process:
                continue
            would_hang = outer.target == new.target and not self._has_timeout
            if uses is self or (would_hang and any(frame is outer.frame for frame, _ in walk_stack(new.frame))):
                raise RuntimeError(f"{self._what} is already held by this thread or task, and is not reentrant")
        for uses, key in _THREAD.entered if blocks_loop and not self._has_timeout else ():
            if (outer := uses._get(key)) and outer.target == new.target and outer.process is new.process:
                raise RuntimeError(
                    f"{self._what} is held in this event loop, which a wait would block forever: use an async client, "
                    "such as open_store, in async code"
                )

    def add(self, use: Use[B], *, blocks_loop: bool = False) -> None:
        self._open[key := object()] = use
        _ENTERED.set((*(each for each in _ENTERED.get() if each[0]._get(each[1])), (self, key)))
        if blocks_loop:
            _THREAD.entered = (*(each for each in _THREAD.entered if each[0]._get(each[1])), (self, key))

    def pop(self, holder: object, frame: FrameType) -> B:
        """The block of that `with` statement, or the holder's; otherwise the oldest, so that a lock is never released early."""
        entered = [key for uses, key in reversed(_ENTERED.get()) if uses is self]
        found = {key: use for key in list(self._open) if (use := self._get(key))}
        own = [key for key in reversed(found) if found[key].frame is frame]
        own += [key for key in entered if key in found and found[key].holder == holder]
        for key in own + sorted(found, key=lambda key: found[key].process.is_ancestor):
            if use := self._open.pop(key, None):
                return use.block
        raise RuntimeError(f"{self._what} was exited without being entered")

    def _get(self, key: object) -> Use[B] | None:
        if (use := self._open.get(key)) and use.is_abandoned():
            self._open.pop(key, None)
        return self._open.get(key)
