"""The age of revisions, by clocks that may be wrong."""

from random import Random

import pytest

from trimaran.mvcc.batch import WriteBatch
from trimaran.state.times import RevisionTimes
from trimaran_server.upkeep.history_age import Sample, revision_older_than, with_start

AGE_S = 1000


def ages(seed, offset_at, skew_s=0):
    """The true age of the revision that is found after each of many writes and starts; None if none is."""
    random, times, starts, made_at, now = Random(seed), RevisionTimes(), [], [None, 0], 0
    for step in range(300):
        now += random.randrange(40)
        second = 10**9 + now + offset_at(step)
        if random.random() < 0.2:
            starts = with_start(starts, Sample(second + skew_s, len(made_at) - 1), AGE_S)
        else:
            made_at.append(now)
            if second > times.last:
                times.record(len(made_at) - 1, second, WriteBatch())
        found = revision_older_than(AGE_S, Sample(second + skew_s, len(made_at) - 1), times, starts)
        yield now - made_at[found] if found else None


@pytest.mark.parametrize("seed", range(3))
def test_correct_clock_keeps_little_more_than_the_retention(seed):
    assert all(AGE_S <= age_s < 1.3 * AGE_S for age_s in list(ages(seed, lambda _: 0))[100:])


@pytest.mark.parametrize("jump_s", [5, 100, 600, 5000, 10**8, -5, -100, -600, -5000, -(10**8)])
@pytest.mark.parametrize("until", [101, 120, 200, 300])
def test_clock_that_is_wrong_for_a_while_never_shortens_the_history(jump_s, until):
    found = [each for each in ages(until, lambda step: jump_s * (100 <= step < until)) if each is not None]
    assert min(found) >= AGE_S


@pytest.mark.parametrize("skew_s", [300, 500, 1000, 10**7, -300, -(10**7)])
def test_leader_whose_clock_differs_from_the_writers_compacts_neither_early_nor_never(skew_s):
    assert all(AGE_S <= age_s < 2.5 * AGE_S for age_s in list(ages(1, lambda _: 0, skew_s))[150:])
