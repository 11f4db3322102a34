"""Compactions reuse the hashes of old records, and get the same result as by reading all of them."""

from __future__ import annotations

import random
from collections import deque

import pytest

from tests.kernel.mvcc.hashing import compact, oracle, seven_model, seven_revisions
from tests.kernel.mvcc.model import FakeView, Model, Op
from tests.kernel.mvcc.stores import Committer, apply, delete, flush, new_store, put
from trimaran import crc32c
from trimaran.mvcc import crc
from trimaran.mvcc.compaction import Compaction
from trimaran.mvcc.hash_blocks import BLOCK_RECORDS, CompactionHash
from trimaran.mvcc.revision import Revision, revision_key
from trimaran.mvcc.store import FINISHED_COMPACT_KEY, META_BUCKET, Store


def key(number: int) -> bytes:
    return b"%05d" % number


@pytest.mark.parametrize("size", [0, 1, 7, 4096, 1_000_003])
def test_a_summary_continues_a_crc_as_its_data_does(size: int) -> None:
    rng = random.Random(size)
    data = rng.randbytes(size)
    for before in (b"", b"key", rng.randbytes(100)):
        assert crc.extend(crc32c.value(before), crc.summary(data)) == crc32c.value(before + data)
        assert crc.join(crc.summary(before), crc.summary(data)) == crc.summary(before + data)


def random_txn(rng: random.Random) -> list[Op]:
    """Mostly single keys; sometimes enough to fill or empty whole blocks."""
    first, choice = rng.randrange(8 * BLOCK_RECORDS), rng.random()
    end = first + (1 if rng.random() < 0.85 else rng.randint(2, 3 * BLOCK_RECORDS))
    if choice < 0.01:
        return [delete(b"\0", b"\0")]
    if choice < 0.3:
        return [delete(key(first), key(end))]
    return [put(key(number), rng.randbytes(2)) for number in range(first, end)]


@pytest.mark.parametrize("seed", range(12))
def test_hash_matches_etcd_during_writes_commits_and_compactions(seed: int) -> None:
    rng, store, model = random.Random(seed), new_store(), Model()
    committer, compactions, expected = Committer(store), deque(), {}

    def write(ops: list[Op]) -> None:
        apply(store, *ops)
        model.apply(ops)

    write([put(key(number)) for number in range(8 * BLOCK_RECORDS)])
    while len(expected) < 25 or compactions:
        committer.step(rng)
        if rng.random() < (0.1 if compactions else 0.8):
            write(random_txn(rng))
        previous = store.compact_revision
        if previous < store.revision and rng.random() < (0.02 if compactions else 0.5):
            revision, hashed = rng.randint(previous + 1, store.revision), rng.random() < 0.9
            if hashed and not compactions:
                value = oracle(model, set(model.kept(previous)), previous, revision, for_compaction=True)
                expected[revision] = (value, previous, revision)
            compactions.append(Compaction(store, revision, hashed=hashed))
        if compactions and compactions[0].step(rng.randint(1, 2 * BLOCK_RECORDS)):
            revision = compactions.popleft().revision
            assert next((kept for kept in store.hashes if kept.revision == revision), None) == expected.get(revision)


class CountingView(FakeView):
    read = 0

    def revisions(self, start: tuple[int, int], limit: int) -> list[Revision]:
        found = super().revisions(start, limit)
        self.read += len(found)
        return found


def write_and_compact(store: Store, *ops: Op) -> None:
    apply(store, *ops)
    flush(store)
    compact(store, store.revision)


def store_with_blocks(blocks: int, view: FakeView | None = None) -> Store:
    store = new_store(view)
    apply(store, *(put(key(number)) for number in range(blocks * BLOCK_RECORDS)))
    for _ in range(2):
        write_and_compact(store, put(b"other"))
    return store


def test_a_compaction_reads_no_more_records_in_a_larger_store() -> None:
    def records_read(blocks: int) -> int:
        view = CountingView()
        store = store_with_blocks(blocks, view)
        view.read = 0
        write_and_compact(store, put(key(BLOCK_RECORDS + 5)))
        return view.read

    assert records_read(5) == records_read(20) < 3 * BLOCK_RECORDS


def test_blocks_do_not_pile_up_with_compactions() -> None:
    store = new_store()
    for number in range(2 * BLOCK_RECORDS):
        write_and_compact(store, put(key(number)))
    assert len(store.hash_blocks) == 2
    write_and_compact(store, delete(b"\0", b"\0"))
    assert store.hash_blocks == []


def test_old_records_are_read_in_slices() -> None:
    view = CountingView()
    store = new_store(view)
    apply(store, *(put(key(number)) for number in range(10 * BLOCK_RECORDS)))
    write_and_compact(store, put(b"a"))
    apply(store, put(b"b"))
    view.read = 0
    assert not Compaction(store, store.revision).step(2 * BLOCK_RECORDS)
    assert view.read == 2 * BLOCK_RECORDS


def test_changed_keys_and_reused_blocks_count_towards_a_slice() -> None:
    view = CountingView()
    store = store_with_blocks(10, view)
    apply(store, put(b"other"))
    view.read = 0
    work = CompactionHash(store, store.compact_revision, store.revision, store.hash_blocks)
    assert not work.step(5)
    assert (len(work.blocks), view.read) == (4, 0)


def test_blocks_that_have_lost_most_of_their_records_are_joined() -> None:
    store = store_with_blocks(10)
    firsts = range(0, 10 * BLOCK_RECORDS, BLOCK_RECORDS)
    write_and_compact(store, *(delete(key(first + 1), key(first + BLOCK_RECORDS)) for first in firsts))
    assert [block.records for block in store.hash_blocks] == [10]


def test_a_stored_tombstone_below_the_last_compaction_is_left_out() -> None:
    store, model = seven_revisions(), seven_model()
    compact(store, 5)
    store.batch.put(META_BUCKET, FINISHED_COMPACT_KEY, revision_key(6, 0, False))
    flush(store)
    loaded = new_store(store.view)
    compact(loaded, 7)
    assert loaded.hashes == [(oracle(model, model.kept(6), 6, 7, for_compaction=True), 6, 7)]
