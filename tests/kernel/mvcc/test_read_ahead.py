"""A long list reads its old versions in the order of their positions, in bounded batches."""

import random
from itertools import pairwise

import pytest

from tests.kernel.mvcc.hashing import compact
from tests.kernel.mvcc.model import FakeView
from tests.kernel.mvcc.stores import apply, delete, flush, new_store, put
from trimaran.mvcc import read_ahead
from trimaran.mvcc.errors import CompactedRevision
from trimaran.mvcc.pace import SLICE_KEYS

KEYS = [b"k%05d" % number for number in range(3 * SLICE_KEYS + 500)]


class CountingView(FakeView):
    def __init__(self):
        super().__init__()
        self.read = []

    def revision(self, main, sub):
        self.read.append((main, sub))
        return super().revision(main, sub)


def aged():
    """A store that was written in a random order, and a revision since which most keys were replaced or deleted."""
    store = new_store(CountingView())
    keys = random.Random(1).sample(KEYS, len(KEYS))
    for at in range(0, len(keys), 10):
        apply(store, *[put(key, key * 10) for key in keys[at : at + 10]])
    old = store.revision
    apply(store, *[put(key) for key in keys[:2_500]], *[delete(key) for key in keys[3_000:]], put(b"k00001new"))
    flush(store)
    return store, old


def slices(store, revision, limit=0):
    return store.costed_slices(b"k", b"l", revision, limit, reads_ahead=True)


@pytest.mark.parametrize("limit", [0, SLICE_KEYS + 1, 2 * SLICE_KEYS - 1, len(KEYS)])
def test_each_old_version_is_read_once_in_the_order_of_positions(limit):
    store, old = aged()
    expected = store.range(b"k", b"l", revision=old, limit=limit).kvs
    in_key_order, store.view.read = store.view.read, []
    assert [wire for part in slices(store, old, limit) for wire in part.kvs] == expected
    assert store.view.read == sorted(in_key_order)


def test_slice_reads_and_returns_no_more_than_without_a_batch():
    store, old = aged()
    counts = [0]
    for part in slices(store, old):
        assert len(part.kvs) <= SLICE_KEYS
        counts.append(len(store.view.read))
    assert max(after - before for before, after in pairwise(counts)) <= 100


@pytest.mark.source
def test_batch_stops_reading_ahead_at_its_limit(monkeypatch):
    monkeypatch.setattr(read_ahead, "BATCH_BYTES", 20_000)
    monkeypatch.setattr(read_ahead, "_FIRST_BATCH_KEYS", 2 * SLICE_KEYS)
    store, old = aged()
    expected = store.range(b"k", b"l", revision=old).kvs
    store.view.read.clear()
    found = []
    for part in slices(store, old):
        found += part.kvs
        assert len(store.view.read) - len(found) <= 20_000 // len(expected[0]) + 200
    assert found == expected
    assert len(set(store.view.read)) == len(store.view.read)


def test_aborted_transaction_does_not_reorder_a_batch():
    store = new_store()
    apply(store, *map(put, KEYS))
    expected = store.range(b"k", b"l").kvs
    txn = store.write()
    txn.put(KEYS[0], b"aborted", 0)
    parts = slices(store, store.revision)
    found = list(next(parts).kvs)
    txn.abort()
    assert found + [wire for part in parts for wire in part.kvs] == expected


@pytest.mark.parametrize("done", [1, 4, 5, 20, -2])
def test_compaction_at_any_stage_of_a_batch_refuses_the_list(done):
    store, old = aged()
    count = len(list(slices(store, old)))
    parts = slices(store, old)
    for _ in range(done % count):
        next(parts)
    compact(store, store.revision)
    flush(store)
    with pytest.raises(CompactedRevision):
        list(parts)
