"""Items for another thread, which takes all that have accumulated each time it wakes.

Waking a thread's loop costs more than many calls and makes that thread compete for the GIL, so it is skipped while a
wake-up is pending. `put` takes no lock, and may be interrupted or re-entered at any point, as by a signal handler.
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
        #: How often it was emptied, and that number when it was last woken.
        self._round, self._woken_in = 0, -1

    def put(self, item: T) -> None:
        """Can be called in any thread."""
        self._items.append(item)
        current = self._round
        if self._woken_in != current:  # two threads that race here wake twice, which is harmless
            self._wake(self.empty)
            self._woken_in = current  # only now: a signal handler must not rely on a wake-up that it has delayed

    def empty(self) -> None:
        self._round += 1  # first: an item that arrives from now on triggers another wake-up
        items: list[T] = []
        with suppress(IndexError):  # two threads may race here while one of them exits
            items += (self._items.popleft() for _ in range(len(self._items)))
        if items:
            self._take(items)
