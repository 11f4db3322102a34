"""The checksums between the kernel and any state store: what is read is what was written, or an error."""

import struct
import threading
from contextlib import suppress
from random import Random
from unittest.mock import Mock

import pytest

from tests.kernel.runtime.contents import BUCKETS, by_reads, by_snapshot, commit, record
from tests.seeds import seeds
from trimaran.hooks.storage import StorageCorruptError
from trimaran.hooks.wrapper import ForwardingState
from trimaran.mvcc.revision import Revision
from trimaran.runtime.storage.checked_state import CheckedState
from trimaran.state.checksum_summary import BUCKET, STORED_SINCE
from trimaran.state.version import Version
from trimaran_memory.state import MemoryState


def churned(random):
    """A store after random commits, drops and restarts, and a plain one with the same content."""
    inner, plain, main, live = MemoryState(), MemoryState(), 1, []
    state = CheckedState(inner)
    for each in (state, plain):
        commit(each, version=STORED_SINCE)
    for _ in range(30):
        records = [record(main + at // 3 + 1, at % 3) for at in range(random.choice((1, 5, 200)))]
        main = records[-1].main
        dropped = random.sample(live, int(len(live) * random.choice((0, 0, 0.3, 0.9))))
        live = sorted({*live} - {*dropped}) + [each.position for each in records]
        pairs = {random.choice(BUCKETS[1:]): {b"%d" % random.randrange(5): random.choice((None, b"", b"%d" % main))}}
        for each in (state, plain):
            commit(each, records, dropped, **pairs)
        if random.random() < 0.2:
            state = CheckedState(inner)
    return inner, state, plain


@pytest.mark.parametrize("seed", seeds(4, 20))
def test_intact_state_reads_back_after_drops_and_restarts(seed):
    inner, state, plain = churned(Random(seed))
    expected = by_reads(plain)
    assert by_reads(state) == by_snapshot(state) == by_reads(CheckedState(inner)) == expected
    last = expected[1][-1]
    assert CheckedState(inner).revision(*last.position) == last.wire
    assert CheckedState(inner).revisions(last.position, 5) == [last]


def test_checksums_shrink_with_the_records():
    inner = MemoryState()
    state, mains = CheckedState(inner), list(range(2, 5_002))
    commit(state, map(record, mains), version=STORED_SINCE)
    Random(1).shuffle(mains)
    for at in range(50, len(mains), 50):
        commit(state, dropped=[(main, 0) for main in mains[at : at + 50]])
    commit(state)
    assert sum(len(value) for _, value in inner.scan(BUCKET)) < 50 * 100


def changed(value, random):
    if isinstance(value, bool):
        return not value
    if isinstance(value, int):
        return value ^ 1 << random.randrange(31)
    at = random.randrange(len(value) or 1)
    return value[:at] + bytes([(value or b"\0")[at] ^ 1 << random.randrange(8)]) + value[at + 1 :]


def damage(inner, random):
    pairs, records = by_snapshot(inner)
    victim, bucket = random.choice(records), random.choice([name for name in pairs if pairs[name]])
    key, value = random.choice(pairs[bucket])
    fields, at = list(victim.fields()), random.randrange(8)
    fields[at] = changed(fields[at], random)
    random.choice(
        [
            lambda: (commit(inner, dropped=[victim.position]), commit(inner, [Revision(*fields)])),
            lambda: (commit(inner, dropped=[victim.position]), commit(inner, [Revision(*fields)])),
            lambda: commit(inner, dropped=[victim.position]),
            lambda: commit(inner, [record(victim.main, 7)]),
            lambda: commit(inner, **{bucket: {key: changed(value, random)}}),
            lambda: commit(inner, **{bucket: {key: None, changed(key, random): value}}),
            lambda: commit(inner, users={b"intruder": b""}),
            lambda: commit(inner, **{bucket: {key: None}}),
        ]
    )()


@pytest.mark.parametrize("seed", seeds(30, 150))
def test_damage_is_never_read_or_copied(seed):
    random = Random(seed)
    inner, running, plain = churned(random)
    expected = by_reads(running)
    damage(inner, random)
    assert expected == by_reads(plain)
    for read, state in ((by_snapshot, CheckedState(inner)), (by_reads, CheckedState(inner)), (by_reads, running)):
        with suppress(StorageCorruptError):
            assert read(state) == expected
            continue
        assert state.damage is not None
    for each in expected[1][:: len(expected[1]) // 20 + 1]:
        with suppress(StorageCorruptError):
            assert running.revision(*each.position) in (each.wire, None)  # the kernel's index notices a missing one


class WithInventedBucket(ForwardingState):
    def snapshot(self):
        snapshot = self.inner.snapshot()
        return Mock(wraps=snapshot, buckets=lambda: [*snapshot.buckets(), "u\x16ers"])


def test_snapshot_has_only_the_buckets_that_were_written():
    inner, _, plain = churned(Random(1))
    assert by_snapshot(CheckedState(WithInventedBucket(inner))) == by_reads(plain)
    commit(inner, invented={b"key": b"value"})
    with pytest.raises(StorageCorruptError, match="invented"):
        by_snapshot(CheckedState(inner))


@pytest.mark.parametrize("last_step", ["start", "commit", "install"])
@pytest.mark.parametrize("lost", ["the last commit", "all pairs"])
def test_snapshot_of_a_consistent_state_fails_unless_it_is_the_one_that_was_written(lost, last_step):
    inner = MemoryState()
    state = CheckedState(inner)
    commit(state, [record(2)], version=STORED_SINCE)
    older = by_snapshot(inner)
    commit(state, [record(3)])
    if last_step == "start":
        state = CheckedState(inner)
        by_reads(state)
    elif last_step == "install":
        state.install(*by_reads(state))
    inner.install(*(older if lost == "the last commit" else ({}, [record(2), record(3)])))
    with pytest.raises(StorageCorruptError, match="last written"):
        by_snapshot(state)


class WithoutValues(ForwardingState):
    def index_records(self, start, limit):
        return [Revision(*each.fields()[:-1], b"") for each in self.inner.revisions(start, limit)]


def test_start_without_values_verifies_the_keys_and_later_each_value():
    inner = MemoryState()
    commit(CheckedState(inner), [record(2), record(3)], version=STORED_SINCE)
    commit(inner, [record(3, value=b"wrong")])
    state = CheckedState(WithoutValues(inner))
    assert [each.wire for each in by_reads(state, has_values=False)[1]] == [b"", b""]
    assert state.revision(2, 0) == record(2).wire
    with pytest.raises(StorageCorruptError, match=r"revision 3\.0 does not match"):
        state.revision(3, 0)
    commit(inner, [Revision(2, 0, b"other", *record(2).fields()[3:])])
    with pytest.raises(StorageCorruptError, match=r"revision 2\.0 does not match"):
        by_reads(CheckedState(WithoutValues(inner)), has_values=False)


def test_checksums_are_stored_only_while_no_older_release_can_run():
    inner = MemoryState()
    commit(inner, [record(2)], version=Version(3, 7, 3), users={b"root": b"hash"})
    for _ in range(2):
        state = CheckedState(inner)
        state.sync()
        assert not inner.scan(BUCKET)
        commit(state, version=STORED_SINCE)
        assert by_reads(CheckedState(inner)) == by_reads(inner)
        commit(inner, users={b"root": b"changed"})
        with pytest.raises(StorageCorruptError, match="'users'"):
            CheckedState(inner).scan("users")
        commit(inner, users={b"root": b"hash"})
        commit(state, version=Version(3, 7, 3))


@pytest.mark.parametrize("lost", ["checksums", "version"])
def test_damage_cannot_turn_the_checks_off(lost):
    inner = MemoryState()
    commit(CheckedState(inner), [record(2)], version=STORED_SINCE)
    if lost == "checksums":
        commit(inner, **{BUCKET: {key: None for key, _ in inner.scan(BUCKET)}})
    else:
        commit(inner, version=Version(3, 7, 0))
    with pytest.raises(StorageCorruptError):
        CheckedState(inner).revisions((0, 0), 1)


def test_older_state_whose_two_copies_of_a_key_differ_is_not_adopted():
    inner = MemoryState()
    commit(inner, [Revision(2, 0, b"other", *record(2).fields()[3:])])
    with pytest.raises(StorageCorruptError, match="two different keys"):
        by_reads(CheckedState(inner))


class PairsFirst(ForwardingState):
    crashes = False

    def install(self, buckets, revisions):
        self.inner.install({name: list(pairs) for name, pairs in buckets.items()}, revisions)
        if self.crashes:
            raise KeyboardInterrupt


@pytest.mark.parametrize("order", ["records first", "pairs first", "pairs first, then a crash"])
def test_installed_state_has_checksums(order):
    inner, content = MemoryState(), by_reads(churned(Random(1))[2])
    store = inner if order == "records first" else PairsFirst(inner)
    if order.endswith("crash"):
        store.crashes = True
        with pytest.raises(KeyboardInterrupt):
            CheckedState(store).install(*content)
        CheckedState(inner).sync()
    else:
        CheckedState(store).install(*content)
    assert by_reads(CheckedState(inner)) == content
    commit(inner, dropped=[content[1][0].position])
    with pytest.raises(StorageCorruptError, match="missing"):
        by_reads(CheckedState(inner))


def test_reads_during_commits_find_no_damage():
    state, done = CheckedState(MemoryState()), threading.Event()
    commit(state, version=STORED_SINCE)

    def write():
        try:
            for first in range(100, 20_000, 50):
                commit(
                    state, map(record, range(first, first + 50)), [(main, 0) for main in range(first - 100, first - 50)]
                )
        finally:
            done.set()

    writer = threading.Thread(target=write)
    writer.start()
    try:
        while not done.is_set():
            state.revisions((0, 0), 500)
    finally:
        writer.join()
    assert (state.damage, len(by_reads(state)[1])) == (None, 100)


@pytest.mark.parametrize("error", [TypeError("text, not bytes"), struct.error("out of range")])
def test_data_of_the_wrong_type_is_damage(error):
    class Invalid(ForwardingState):
        def revisions(self, start, limit):
            raise error

    with pytest.raises(StorageCorruptError, match="invalid data"):
        CheckedState(Invalid(MemoryState())).revisions((0, 0), 1)
