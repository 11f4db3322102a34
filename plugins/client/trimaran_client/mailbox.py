"""Items for another thread, which takes all that have accumulated each time it wakes.

Waking a thread's loop costs more than many calls and makes that thread compete for the GIL, so at most one wake-up is
pending.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Generic, TypeVar

T = TypeVar("T")


class Mailbox(Generic[T]):
    """`wake` schedules a function in the other thread; `take` gets the items there, in order."""

    def __init__(self, wake: Callable[[Callable[[], None]], object], take: Callable[[list[T]], None]) -> None:
        self._wake = wake
        self._take = take
        self._items: deque[T] = deque()
        self._woken = False

    def put(self, item: T) -> None:
        """Can be called in any thread."""
        self._items.append(item)
        if not self._woken:  # two threads that race here wake twice, which is harmless
            try:
                self._woken = True
                self._wake(self.empty)
            except BaseException:  # such as KeyboardInterrupt, before the wake-up
                self._woken = False
                raise

    def empty(self) -> None:
        self._woken = False  # first: an item that arrives from now on triggers another wake-up
        items: list[T] = []
        with suppress(IndexError):  # two threads may race here while one of them exits
            items += (self._items.popleft() for _ in range(len(self._items)))
        if items:
            self._take(items)
