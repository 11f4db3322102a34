"""The hash that members compare covers exactly what a finished compaction leaves, at every stage of one."""

import random

import pytest

from tests.kernel.mvcc.hashing import compact
from tests.kernel.mvcc.stores import Committer, apply, flush, new_store, random_ops
from trimaran import crc32c
from trimaran.mvcc.compaction import Compaction, resume
from trimaran.mvcc.hash import SEED, HashKV
from trimaran.mvcc.revision import revision_key


def readable_hash(store, revision):
    work = HashKV(store, revision, fresh=True, readable=True)
    while not work.step(7):
        pass
    return work.result.hash


@pytest.mark.parametrize("seed", range(60))
def test_hash_covers_every_remaining_record_at_any_stage_of_a_compaction(seed):
    rng, store, finished = random.Random(seed), new_store(), new_store()
    while store.revision < 30:
        ops = random_ops(rng)
        apply(store, *ops)
        apply(finished, *ops)
    compacted = rng.randint(2, 30)
    revision = rng.randint(compacted, 30)
    compact(finished, compacted)
    flush(finished)
    records = [each for each in finished.view.revisions((0, 0), 1000) if each.main <= revision]
    expected = crc32c.extend(SEED, b"".join(revision_key(*e.position, e.tombstone) + e.wire for e in records))
    compaction, committer = Compaction(store, compacted), Committer(store)
    while compaction is not None and not compaction.done:
        assert readable_hash(store, revision) == expected
        store.compacts_urgently = seed >= 40
        compaction.step(2)
        committer.step(rng)
        if rng.random() < 0.05:
            committer.settle()
            store = new_store(store.view)
            compaction, committer = resume(store), Committer(store)
    assert readable_hash(store, revision) == expected
