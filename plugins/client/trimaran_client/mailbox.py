"""Items for another thread, which takes all that have gathered each time it wakes.

A wake-up of a thread's loop costs more than many calls, and lets the woken thread compete for Python's lock. So there is
at most one under way.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Generic, TypeVar

T = TypeVar("T")


class Mailbox(Generic[T]):
    """`wake` has the other thread call a function soon; `take` gets the items there, in order."""

    def __init__(self, wake: Callable[[Callable[[], None]], object], take: Callable[[list[T]], None]) -> None:
        self._wake = wake
        self._take = take
        self._items: deque[T] = deque()
        self._woken = False

    def put(self, item: T) -> None:
        """Can be called in any thread."""
        self._items.append(item)
        if not self._woken:  # two threads that come here at once wake twice, which does no harm
            try:
                self._woken = True
                self._wake(self.empty)
            except BaseException:  # such as KeyboardInterrupt, before the wake-up
                self._woken = False
                raise

    def empty(self) -> None:
        self._woken = False  # first: an item that comes from now on wakes again
        items: list[T] = []
        with suppress(IndexError):  # two threads may do this at the end of one of them
            items += (self._items.popleft() for _ in range(len(self._items)))
        if items:
            self._take(items)
