"""The counts in the pages of a list at an older revision: they are right, and the whole list visits each key a few times."""

import random

import pytest

from tests.kernel.mvcc.stores import apply, delete, flush, new_store, put
from trimaran.mvcc.pace import SLICE_KEYS

KEYS = [b"%05d" % number for number in range(10 * SLICE_KEYS)]


def restarted_store():
    """Has all KEYS at revision 2, and every third at revision 3. The census reaches neither."""
    store = new_store()
    apply(store, *map(put, KEYS))
    apply(store, *(delete(key) for number, key in enumerate(KEYS) if number % 3))
    apply(store, put(b"00000+"))
    flush(store)
    return new_store(store.view)


def counted(store, key, revision, end=b"\0"):
    """The count, and the number of slices that it took."""
    parts = [part for part, _ in store.count_slices(key, end, revision)]
    return sum(parts), len(parts)


def test_each_later_page_takes_one_slice_beside_a_faster_list():
    store = restarted_store()
    assert counted(store, KEYS[0], 2)[1] >= 10
    fast = iter(KEYS)
    for first in range(500, 5000, 500):
        for _ in range(300):
            counted(store, next(fast), 3)
        assert counted(store, KEYS[first], 2) == (len(KEYS) - first, 1)


@pytest.mark.parametrize("seed", range(3))
def test_counts_are_right_in_any_order_of_pages_while_the_store_changes(seed):
    rng, store = random.Random(seed), restarted_store()
    visible = {2: KEYS, 3: KEYS[::3]}
    for _ in range(60):
        key, end, revision = rng.choice(KEYS), rng.choice([b"\0", b"07"]), rng.choice([2, 3])
        expected = sum(key <= each and (end == b"\0" or each < end) for each in visible[revision])
        if rng.random() < 0.5:
            assert counted(store, key, revision, end)[0] == expected
        else:
            assert store.range(key, end, revision=revision, limit=5).count == expected
        apply(store, rng.choice([put, delete])(rng.choice(KEYS)))
