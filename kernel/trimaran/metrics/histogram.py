"""A histogram: how many values fell between given bounds, and their sum.

Pure. One observation is a search in a tuple and two additions, without allocation. Not locked: one writer at a time.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from math import inf


class Histogram:
    """`counts[i]` values were at most `bounds[i]` and above the previous bound; the last count has no upper bound."""

    __slots__ = ("_at", "_high", "_low", "bounds", "counts", "sum")

    def __init__(self, bounds: Sequence[float]) -> None:
        """`bounds` must ascend."""
        self.bounds = tuple(bounds)
        self.counts = [0] * (len(self.bounds) + 1)
        self.sum = 0.0
        # The bucket of the last value, and its bounds: the next value is usually similar.
        self._at, self._low, self._high = 0, 0.0, 0.0

    def observe(self, value: float) -> None:
        if not self._low < value <= self._high:
            bounds = self.bounds
            at = self._at = bisect_left(bounds, value)
            self._low, self._high = bounds[at - 1] if at else -inf, bounds[at] if at < len(bounds) else inf
        self.counts[self._at] += 1
        self.sum += value


def exponential(start: float, factor: float, count: int) -> tuple[float, ...]:
    """Bounds that grow by a constant factor, as in etcd's metrics."""
    return tuple(start * factor**power for power in range(count))
