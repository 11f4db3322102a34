"""Finds the times that an archive cannot map to one point, because a clock went backwards. Pure.

The clock was either ahead before that step, or behind after it, and the archive cannot tell which. So the doubt extends
from the last time before both readings to the first time after both.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from itertools import accumulate, pairwise
from typing import Final, NamedTuple

from trimaran.order import Entry, EntryKind
from trimaran_support.journal import Point
from trimaran_support.times import format_time
from trimaran_tools import CLOCK_TOLERANCE_S, proposed_second

_CROSSINGS_SHOWN: Final = 4


class Doubt(NamedTuple):
    """The times after `after_s`, up to `until_s`, may mean any of these revisions."""

    after_s: int
    until_s: int
    first_revision: int
    last_revision: int

    def __str__(self) -> str:
        times = f"{format_time(self.after_s + 1) if self.after_s else 'up'} to {format_time(self.until_s)}"
        return f"{times} (revisions {self.first_revision} to {self.last_revision})"


def second_of(entry: Entry) -> int:
    """By its proposer's clock; 0 if it has no time. Raises ReplayError."""
    return proposed_second(entry) if entry.data and entry.kind is EntryKind.NORMAL else 0


def find_doubts(points: Sequence[Point]) -> list[Doubt]:
    """`points` are in log order."""
    highest = list(accumulate((max(point.second, point.made) for point in points), max))
    doubts: list[Doubt] = []
    for at, point in enumerate(points):
        if point.second < highest[at] - CLOCK_TOLERANCE_S:
            before, after = bisect_right(highest, point.second) - 1, min(at + 1, len(points) - 1)
            # A replay places a time by the revisions, which may be much older than their file.
            after_s = min(point.second, points[before].made) if before >= 0 else 0
            doubts.append(Doubt(after_s, highest[after], points[max(before, 0)].revision, points[after].revision))
    return doubts


def merged(doubts: Sequence[Doubt]) -> list[Doubt]:
    """Disjoint, in order, and none of them empty."""
    found: list[Doubt] = []
    for each in sorted(doubts):
        last = found.pop() if found and each.after_s < found[-1].until_s else each
        first, final = min(last.first_revision, each.first_revision), max(last.last_revision, each.last_revision)
        found.append(Doubt(last.after_s, max(last.until_s, each.until_s), first, final))
    return [each for each in found if each.after_s < each.until_s]


def candidates(doubt: Doubt, second: int, points: Sequence[Point]) -> str:
    if doubt.first_revision == doubt.last_revision:
        return f"the keys were those of revision {doubt.first_revision}, but users or leases may have changed"
    crossings = [
        f"between revisions {before.revision} and {after.revision}"
        for before, after in pairwise(points)
        if before.second < second <= after.second and doubt.first_revision <= after.revision
    ]
    passed = f"; a clock passed that time {', and '.join(crossings[:_CROSSINGS_SHOWN])}" if crossings else ""
    return f"the candidates are revisions {doubt.first_revision} to {doubt.last_revision}{passed}"
