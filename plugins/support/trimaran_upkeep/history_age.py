"""Which revisions are certainly old, by times of day that may be wrong. Pure.

A clock that has jumped ahead looks like a long gap between two known times. So the longest gap does not count towards an
age, and no other counts for more than half of it. After one jump, of any size, no revision is taken to be older than it is.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from trimaran.state.times import TOLERANCE_S, RevisionTimes

#: An age is measured in this many steps at most, however many revisions there are.
STEPS: Final = 32


class Sample(NamedTuple):
    """The revision existed when a clock showed this second."""

    second: int
    revision: int


def revision_older_than(age_s: float, now: Sample, times: RevisionTimes, starts: Sequence[Sample]) -> int:
    """0 if there is none. `starts` are the member's own, which show that time has passed without writes."""
    if times.last > now.second + TOLERANCE_S:
        return 0
    sample, gaps_s = now, [0.0]
    while sum(gaps_s) - max(gaps_s) < age_s:
        before = sample.second - int(age_s / STEPS)
        earlier = [each for each in starts if each.second < before and each.revision <= sample.revision]
        second = times.second_of(times.revision_at(before, now.revision) or 0)
        # Only the first revision of that second: later ones also get it if their clock is behind.
        if second is not None and second < before and (last := times.revision_at(second, now.revision)) is not None:
            earlier.append(Sample(second, min(last + 1, sample.revision)))
        if not earlier:
            return 0
        gaps_s.append(min(sample.second - max(earlier).second, age_s / 2))
        sample = max(earlier)
    return sample.revision
