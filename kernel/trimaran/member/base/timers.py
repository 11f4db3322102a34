"""Timers of a member: a heap of callbacks by due time. Time is the value passed to `run`, in seconds.

Invariant: at most half of the heap, plus CANCELLED_KEPT_MAX, are cancelled timers. So a client that quickly makes and
cancels ten-minute timers does not fill the memory.
"""

from __future__ import annotations

from collections.abc import Callable
from heapq import heapify, heappop, heappush
from math import inf
from typing import Final

#: Cancelled timers that the heap may keep in addition to as many active ones: fewer are not worth a cleanup.
CANCELLED_KEPT_MAX: Final = 64


class Timer:
    """A pending callback. `cancel` is O(1) on average: the heap is cleaned up once half of it is cancelled."""

    __slots__ = ("_timers", "callback")

    def __init__(self, timers: Timers, callback: Callable[[], None]) -> None:
        self._timers = timers
        self.callback: Callable[[], None] | None = callback

    def cancel(self) -> None:
        if self.callback is not None:
            self.callback = None
            self._timers.note_cancelled()


class Timers:
    """Callbacks by due time; those due at the same time run in the order of their creation."""

    __slots__ = ("_cancelled", "_clock", "_heap", "_serial", "now")

    def __init__(self, now: float, clock: Callable[[], float] | None = None) -> None:
        """`clock` gives the time between two calls of `run`. Without it, none passes."""
        self.now = now
        self._clock = clock
        self._heap: list[tuple[float, int, Timer]] = []
        self._serial = 0
        self._cancelled = 0

    def __len__(self) -> int:
        return len(self._heap)

    def call_after(self, delay_s: float, callback: Callable[[], None]) -> Timer:
        """The callback runs in the first `run` after the whole delay has passed."""
        timer = Timer(self, callback)
        now = self.now if self._clock is None else self._clock()
        self._serial += 1
        heappush(self._heap, (now + delay_s, self._serial, timer))
        return timer

    def run(self, now: float) -> None:
        """Advance the time to `now` and run the due callbacks.

        Timers that these add run in a later call, even if due.
        """
        self.now = now
        due: list[Timer] = []
        while self._heap and self._heap[0][0] <= now:
            due.append(heappop(self._heap)[2])
        for timer in due:
            callback, timer.callback = timer.callback, None  # cancelling it has no effect from here on
            if callback is not None:
                callback()
            else:
                self._cancelled = max(0, self._cancelled - 1)  # an earlier callback may have cleaned up the heap

    def next_due(self) -> float:
        """Due time of the next callback; infinity without one."""
        while self._heap and self._heap[0][2].callback is None:
            heappop(self._heap)
            self._cancelled -= 1
        return self._heap[0][0] if self._heap else inf

    def note_cancelled(self) -> None:
        """Called by a timer that was cancelled."""
        self._cancelled += 1
        if self._cancelled > CANCELLED_KEPT_MAX and 2 * self._cancelled > len(self._heap):
            self._heap = [entry for entry in self._heap if entry[2].callback is not None]
            heapify(self._heap)
            self._cancelled = 0
