"""The store's totals of old versions, compared with what compactions remove."""

import random
from itertools import accumulate

import pytest

from tests.kernel.mvcc.hashing import compact
from tests.kernel.mvcc.stores import apply, flush, new_store, put, random_ops
from trimaran.api.wire import mod_revision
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


@pytest.mark.parametrize("keys", [1, 10, 3_000])
def test_compaction_removes_neighbours_together_and_the_oldest_first(keys):
    store, chance = new_store(), random.Random(keys)
    for _ in range(6_000):
        apply(store, put(b"%d" % chance.randrange(keys)))
    flush(store)
    compaction = Compaction(store, store.revision, hashed=False)
    while not compaction.step(50):
        pass
    mains = [main for main, _ in store.batch.dropped]
    assert len(mains) == 6_000 - len(store.index.live)
    assert max(highest - main for highest, main in zip(accumulate(mains, max), mains, strict=True)) < 500


@pytest.mark.source
def test_compaction_decides_once_what_a_key_with_one_old_version_loses(monkeypatch):
    def counted(wire):
        decided.append(wire)
        return mod_revision(wire)

    store, decided = new_store(), []
    for number in [*range(1_000), *random.Random(1).sample(range(1_000), 1_000)]:
        apply(store, put(b"%d" % number))
    flush(store)
    monkeypatch.setattr("trimaran.mvcc.index.mod_revision", counted)
    assert Compaction(store, store.revision, hashed=False).step(2_000)
    assert store.batch.dropped == [(main, 0) for main in range(2, 1_002)]
    assert len(decided) == 1_000
