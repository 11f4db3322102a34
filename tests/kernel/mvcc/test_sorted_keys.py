"""Bulk changes of a SortedList give the right keys, and keep the library's own invariants."""

from random import Random

import pytest
from sortedcontainers import SortedList

from trimaran.mvcc.sorted_keys import add_all, remove_all


@pytest.mark.parametrize("seed", range(20))
def test_bulk_changes_agree_with_a_set(seed):
    chance, ordered, expected = Random(seed), SortedList(), set()
    ordered._reset(chance.choice((4, 20, 100)))
    for _ in range(40):
        first = chance.randrange(3_000)
        step = chance.choice((1, 1, 2, 50))
        keys = {b"%05d" % n for n in range(first, first + chance.choice((1, 40, 3_000)), step)}
        if chance.random() < 0.5:
            add_all(ordered, sorted(keys - expected))
            expected |= keys
        else:
            remove_all(ordered, sorted(keys & expected))
            expected -= keys
        ordered._check()
        assert list(ordered) == sorted(expected)
        assert ordered.bisect_left(b"01500") == sum(key < b"01500" for key in expected)
