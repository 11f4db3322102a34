"""Which revisions are certainly old, by times of day that may be wrong. Pure.

A clock that has jumped ahead looks like a long gap between two known times. So the longest gap does not count towards an
age, and no other counts for more than half of it. After one jump, of any size, no revision is taken to be older than it is.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, NamedTuple

from trimaran.state.times import TOLERANCE_S, RevisionTimes

#: An age is measured in this many steps at most, however many revisions there are.
STEPS: Final = 32


class Sample(NamedTuple):
    """The revision existed when a clock showed this second."""

    second: int
    revision: int


def revision_older_than(age_s: float, now: Sample, times: RevisionTimes, starts: Sequence[Sample]) -> int:
    """Find a revision older than `age_s`, or 0. The member's `starts` show that time has passed without writes."""
    # Separately, because the times of revisions may come from other members' clocks.
    by_starts = _walk_back(
        age_s, now, lambda before: max((each for each in starts if each.second < before), default=None)
    )
    if times.last > now.second + TOLERANCE_S:
        return by_starts
    return max(by_starts, _walk_back(age_s, now, partial(_last_write, times, now.revision)))


def _walk_back(age_s: float, now: Sample, last_before: Callable[[int], Sample | None]) -> int:
    sample, gaps_s = now, [0.0]
    while sum(gaps_s) - max(gaps_s) < age_s:
        if (earlier := last_before(sample.second - int(age_s / STEPS))) is None:
            return 0
        gaps_s.append(min(sample.second - earlier.second, age_s / 2))
        sample = earlier
    return min(sample.revision, now.revision)


def _last_write(times: RevisionTimes, current: int, before: int) -> Sample | None:
    """Find the last second with a write before that time, and its first revision.

    Later ones also get that second if their clock is behind.
    """
    second = times.second_of(times.revision_at(before, current) or 0)
    if second is None or second >= before or (previous := times.revision_at(second, current)) is None:
        return None
    return Sample(second, previous + 1)


def with_start(starts: Sequence[Sample], now: Sample, age_s: float) -> list[Sample]:
    """The starts to remember: enough to span the age, in the order in which they happened."""
    kept = [each for each in starts if each.second <= now.second and each.revision <= now.revision]
    return kept if kept and now.second - kept[-1].second <= age_s / STEPS else [*kept[-2 * STEPS :], now]
