"""The watchers that lag behind, and where in the history to read next for them.

Reading starts at the oldest position. Watchers join as it reaches theirs, so they share one pass. Some steps go to the
watcher that has waited longest instead, so that new watchers of old revisions cannot starve it.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections import OrderedDict
from collections.abc import Iterator
from itertools import chain
from typing import Final

from trimaran.mvcc.matching import Watcher

#: One step in this many is for the watcher that has waited longest. That adds at most a third to a pass.
_FAIR_STEP: Final = 4


class Unsynced:
    """A watcher's position is its `next_revision` when it was added."""

    def __init__(self) -> None:
        self._waiting: OrderedDict[Watcher, int] = OrderedDict()
        self._by_position: dict[int, OrderedDict[Watcher, None]] = {}
        self._positions: list[int] = []
        self._steps = 0

    def __len__(self) -> int:
        return len(self._waiting)

    def add(self, watcher: Watcher) -> None:
        position = self._waiting[watcher] = watcher.next_revision
        if position not in self._by_position:
            self._by_position[position] = OrderedDict()
            insort(self._positions, position)
        self._by_position[position][watcher] = None

    def remove(self, watcher: Watcher) -> None:
        position = self._waiting.pop(watcher)
        del self._by_position[position][watcher]
        if not self._by_position[position]:
            del self._by_position[position]
            del self._positions[bisect_left(self._positions, position)]

    def choose(self) -> Watcher:
        """The watcher at whose position the next step begins. There must be one."""
        self._steps += 1
        if self._steps % _FAIR_STEP:
            return next(iter(self._by_position[self._positions[0]]))
        return next(iter(self._waiting))

    def between(self, first: int, last: int) -> Iterator[Watcher]:
        """Those in [first, last], by position and then by waiting time. Valid until the next change."""
        positions = self._positions[bisect_left(self._positions, first) : bisect_right(self._positions, last)]
        return chain.from_iterable([self._by_position[position] for position in positions])
