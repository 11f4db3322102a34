"""The store's totals of old versions, compared with what compactions remove."""

import random

import pytest

from tests.kernel.mvcc.hashing import compact
from tests.kernel.mvcc.stores import apply, flush, new_store, put, random_ops
from trimaran.mvcc.compaction import Compaction


@pytest.mark.parametrize("seed", range(5))
def test_count_follows_writes_compactions_and_restarts(seed):
    rng, store = random.Random(seed), new_store()
    for _ in range(3):
        for _ in range(100):
            apply(store, *random_ops(rng))
        compact(store, store.index.old_versions.revision_keeping_count(50))
        flush(store)
        pinned = [each for each in store.view.revisions((0, 0), 1000) if each.main == store.compact_revision]
        stored = len(store.view.records) - len(store.index.live)
        assert 50 <= store.index.old_versions.count < 80
        assert 0 <= stored - store.index.old_versions.count <= len(pinned)
        store = new_store(store.view)
        assert 0 <= stored - store.index.old_versions.count <= len(pinned)


def test_limit_in_bytes_keeps_many_small_versions_after_a_few_large_ones():
    store = new_store()
    for value in [b"x" * 100_000] * 5 + [b"x"] * 100:
        apply(store, put(b"k", value))
    old = store.index.old_versions
    compact(store, old.revision_keeping_bytes(250_000, 0))
    assert old.count == 101


def test_compaction_in_order_removes_the_oldest_records_first():
    store = new_store()
    for number in range(200):
        apply(store, put(b"%d" % (number % 10)))
    flush(store)
    store.compacts_in_order = True
    Compaction(store, 190, hashed=False).step(50)
    assert sorted(store.batch.dropped) == [(revision, 0) for revision in range(2, 43)]
