"""A histogram: how many values fell between given bounds, and their sum.

Pure. One observation is a search in a tuple and two additions, without allocation. Not locked: one writer at a time.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence


class Histogram:
    """`counts[i]` values were at most `bounds[i]` and above the previous bound; the last count has no upper bound."""

    __slots__ = ("bounds", "counts", "sum")

    def __init__(self, bounds: Sequence[float]) -> None:
        """`bounds` must ascend."""
        self.bounds = tuple(bounds)
        self.counts = [0] * (len(self.bounds) + 1)
        self.sum = 0.0

    def observe(self, value: float) -> None:
        bounds = self.bounds
        self.counts[0 if bounds and value <= bounds[0] else bisect_left(bounds, value)] += 1
        self.sum += value


def exponential(start: float, factor: float, count: int) -> tuple[float, ...]:
    """Bounds that grow by a constant factor, as in etcd's metrics."""
    return tuple(start * factor**power for power in range(count))
