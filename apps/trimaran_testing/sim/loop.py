"""The simulator's clock and its list of future events. Knows nothing about clusters.

Time is real time in whole microseconds; members have their own clocks, which drift. Events with the same time happen in
the order in which they were added, so a run depends only on these calls.
"""

from __future__ import annotations

from collections.abc import Callable
from heapq import heappop, heappush
from random import Random
from typing import Any, Final

SECOND_US: Final = 1_000_000


def between(random: Random, bounds_us: tuple[int, int]) -> int:
    """A random delay, from the first bound to below the second; takes a fifth of the time of `randint`."""
    low, high = bounds_us
    return low + int(random.random() * (high - low))


class Loop:
    """The clock and the events.

    Attributes:
        now_us: the time of the present event.
        events: the number of events so far.
    """

    __slots__ = ("_failure", "_heap", "_serial", "events", "now_us")

    def __init__(self) -> None:
        self.now_us = 0
        self.events = 0
        self._heap: list[tuple[int, int, Callable[..., None], tuple[Any, ...]]] = []
        self._serial = 0
        self._failure: Exception | None = None

    def fail(self, error: Exception) -> None:
        """End the run after the present event: `run` raises the first such error."""
        self._failure = self._failure or error

    def after(self, delay_us: int, call: Callable[..., None], *args: Any) -> None:
        self._add(self.now_us + delay_us, call, args)

    def at(self, at_us: int, call: Callable[..., None], *args: Any) -> None:
        """Same as `after`, with an absolute time; a past time means now."""
        self._add(max(self.now_us, at_us), call, args)

    def _add(self, at_us: int, call: Callable[..., None], args: tuple[Any, ...]) -> None:
        self._serial += 1
        heappush(self._heap, (at_us, self._serial, call, args))

    def run(self, until_us: int) -> None:
        """Run all events before `until_us`, and stop there. Errors of events are raised."""
        heap = self._heap
        while heap and heap[0][0] < until_us:
            self.now_us, _, call, args = heappop(heap)
            self.events += 1
            try:
                call(*args)
            finally:
                if self._failure is not None:
                    raise self._failure
        self.now_us = until_us
