"""The contract tests for state stores.

Source: the docstrings in hooks/storage.py are the contract.
"""

from __future__ import annotations

import random
import shutil
import threading
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing
from functools import partial
from itertools import islice, product
from pathlib import Path

from trimaran.hooks import storage as seam
from trimaran.hooks.storage import (
    LargeState,
    ReclaimingState,
    StateSnapshot,
    StateStore,
    StoreSize,
    index_records,
    read_revisions,
    reclaim,
)
from trimaran.mvcc.batch import WriteBatch
from trimaran.mvcc.revision import Revision
from trimaran_testing.power import PowerCut
from trimaran_testing.promises import equal, fail, promised
from trimaran_testing.storage_log import files_below, files_open_below, on_another_thread

#: The methods of a state store that write.
_WRITES = ("commit", "install", "sync", "defragment")
#: The maximum number of snapshots during one write, so that they cannot starve it.
_SNAPSHOTS_MAX = 100


def record(main: int, sub: int = 0, key: bytes | None = None, *, size: int = 40, lease: int = 0) -> Revision:
    """A revision record. Its wire form is not a valid KeyValue, which must not matter to a store."""
    key = b"key %d" % (main % 7) if key is None else key
    return Revision(main, sub, key, main, 1, lease, False, b"wire of %d.%d " % (main, sub) + b"." * size)


def _incompressible(main: int, size: int) -> Revision:
    return Revision(main, 0, b"key", main, 1, 0, False, random.Random(main).randbytes(size))  # noqa: S311 -- replayable


def tombstone(main: int, sub: int = 0, key: bytes = b"key") -> Revision:
    return Revision(main, sub, key, 0, 0, 0, True, b"gone %d.%d" % (main, sub))


def batch_of(
    revisions: Iterable[Revision] = (),
    pairs: dict[str, dict[bytes, bytes | None]] | None = None,
    dropped: Iterable[tuple[int, int]] = (),
) -> WriteBatch:
    batch = WriteBatch()
    batch.add([*revisions])
    batch.dropped.extend(dropped)
    batch.pairs.update(pairs or {})
    return batch


#: The whole content of a store or a snapshot.
_Content = tuple[dict[str, list[tuple[bytes, bytes]]], list[Revision]]


def content_of(snapshot: StateSnapshot) -> _Content:
    """Read a snapshot to its end, and close it."""
    try:
        pairs = {bucket: list(snapshot.scan(bucket)) for bucket in snapshot.buckets()}
        return {bucket: rows for bucket, rows in pairs.items() if rows}, list(snapshot.revisions())
    finally:
        snapshot.close()


def read_and_close(store: StateStore) -> None:
    """Use each of the short reads."""
    store.get("meta", b"index")
    list(store.scan("meta"))
    store.revision(2, 0)
    store.revisions((0, 0), 10)
    index_records(store, (0, 0), 10)
    read_revisions(store, [(2, 0)])
    store.size()
    store.close()


class StateStoreTests(ABC):
    """The tests. Subclass StateStoreContract or StorageContract (trimaran_testing.storage)."""

    @abstractmethod
    def _open_state(self, path: Path) -> StateStore: ...

    @promised(StateStore.revision, "None if there is none (any more)")
    def test_a_new_store_is_empty(self, tmp_path: Path) -> None:
        store = self._open_state(tmp_path)
        equal(content_of(store.snapshot()), ({}, []), "content of a new store")
        equal(store.get("meta", b"a"), None, "a pair of a new store")
        equal(list(store.scan("meta")), [], "a bucket of a new store")
        equal(store.revision(1, 0), None, "a record of a new store")
        equal(store.revisions((0, 0), 10), [], "records of a new store")
        store.close()

    @promised(StateStore.commit, "Apply the batch atomically.")
    def test_committed_batch_is_visible_to_every_kind_of_read(self, tmp_path: Path) -> None:
        store = self._open_state(tmp_path)
        first = [record(2), record(3, 0), record(3, 1, lease=-5), tombstone(4)]
        store.commit(
            batch_of(first, {"meta": {b"index": b"4"}, "lease": {b"\xff": b"z", b"": b"empty key", b"\0": b""}})
        )
        for reopened in (False, True):
            if reopened:
                store.close()
                store = self._open_state(tmp_path)
            equal(store.get("meta", b"index"), b"4", "a pair")
            equal(store.get("lease", b"\0"), b"", "a pair with an empty value")
            equal(store.get("auth", b"index"), None, "a pair of another bucket")
            leases = [(b"", b"empty key"), (b"\0", b""), (b"\xff", b"z")]
            equal(list(store.scan("lease")), leases, "a bucket in key order")
            equal(store.revision(3, 1), first[2].wire, "a record")
            equal(store.revision(3, 2), None, "a missing record")
            equal(store.revisions((0, 0), 10), first, "all records")
            equal(content_of(store.snapshot()), ({"lease": leases, "meta": [(b"index", b"4")]}, first), "a snapshot")
        if store.revisions((4, 0), 1)[0].tombstone is not True:
            fail("the tombstone flag was not returned as True")
        store.close()

    @promised(seam, "a state creates no file until the first write or `sync`")
    def test_reading_changes_nothing(self, tmp_path: Path) -> None:
        """An empty directory stays empty. An existing state keeps its content, after a clean stop and after a crash."""
        live, crashed = tmp_path / "live", tmp_path / "crashed"
        live.mkdir()
        before = files_below(live)
        read_and_close(self._open_state(live))
        equal(files_below(live), before, "files after a new state store was opened, read and closed")
        with closing(self._open_state(live)) as store:
            store.commit(batch_of([record(2), record(3)], {"meta": {b"index": b"3"}}))
            shutil.copytree(live, crashed)
            store.sync()
            synced = content_of(store.snapshot())
        with closing(self._open_state(crashed)) as store:
            recovered = content_of(store.snapshot())  # the commit may be lost
        for path, content in ((live, synced), (crashed, recovered)):
            read_and_close(self._open_state(path))
            with closing(self._open_state(path)) as store:
                equal(content_of(store.snapshot()), content, "content after a state store was opened, read and closed")

    @promised(WriteBatch, "Of two changes to the same bucket key, the later one counts.")
    def test_last_change_of_a_key_wins(self, tmp_path: Path) -> None:
        store = self._open_state(tmp_path)
        batch = batch_of()
        batch.put("b", b"put then deleted", b"1")
        batch.delete("b", b"put then deleted")
        batch.delete("b", b"deleted then put")
        batch.put("b", b"deleted then put", b"2")
        store.commit(batch)
        store.commit(batch_of(pairs={"b": {b"deleted then put": b"3", b"never there": None}}))
        equal(list(store.scan("b")), [(b"deleted then put", b"3")], "the bucket")
        store.close()

    @promised(StateStore, "Keys and values of buckets may be any bytes of any length, including empty.")
    def test_keys_of_any_length_are_kept_in_order(self, tmp_path: Path) -> None:
        """If the underlying library has a limit (such as 511 bytes, or one page), the store must hide it."""
        alike = b"a" * 3000
        keys = [b"", b"\0\0", alike[:400], alike[:511], alike[:512], alike[:700], alike]
        keys += [alike + bytes([tail]) for tail in range(256)] + [alike[:2000] + b"b", b"\xff" * 100_000]
        # Bytes, not text: 0x80 comes after 0x7F, B before a, and invalid UTF-8 is a valid key.
        keys += [bytes([first]) + rest for first in range(256) for rest in (b"", b"\x80", b"\xff")]
        pairs = {key: b"value of %d bytes " % len(key) + key[-1:] for key in keys}
        for order in (keys, keys[::-1]):
            bucket = f"of {len(order[0])}"
            path = tmp_path / bucket
            path.mkdir()
            store = self._open_state(path)
            store.commit(batch_of(pairs={bucket: {key: pairs[key] for key in order}, "next to it": {b"x": b"y"}}))
            for key in keys:
                equal(store.get(bucket, key), pairs[key], f"the value under a key of {len(key)} bytes")
            equal(
                list(store.scan(bucket)) == sorted(pairs.items()),
                True,
                "whether the bucket is complete and in key order",
            )
            found, _ = content_of(store.snapshot())
            equal(found[bucket] == sorted(pairs.items()), True, "whether a snapshot has it complete and in key order")
            store.commit(batch_of(pairs={bucket: dict.fromkeys(keys[:-1])}))
            equal(
                list(store.scan(bucket)),
                [(keys[-1], pairs[keys[-1]])],
                "the bucket after all keys but one were deleted",
            )
            store.close()

    @promised(StateStore.revisions, "Up to `limit` revision records with (main, sub) >= start, ascending.")
    def test_revisions_are_paginated(self, tmp_path: Path) -> None:
        store = self._open_state(tmp_path)
        everything = [record(main, sub) for main in range(2, 60) for sub in range(main % 3 + 1)]
        store.commit(batch_of(everything[:50]))
        store.commit(batch_of(everything[50:]))
        for limit in (1, 7, len(everything) - 1, len(everything), 1000):
            found, start = [], (0, 0)
            while page := store.revisions(start, limit):
                if len(page) > limit:
                    fail(f"revisions(limit={limit}) gave {len(page)} records")
                found += page
                if len(page) < limit:
                    break
                start = (page[-1].main, page[-1].sub + 1)
            equal(found, everything, f"records in pages of {limit}")
        from_there = [each for each in everything if (each.main, each.sub) >= (30, 1)]
        equal(store.revisions((30, 1), 1000), from_there, "records from (30, 1) on")
        equal(store.revisions((30, 99), 1), [record(31, 0)], "the record after (30, 99)")
        equal(store.revisions((60, 0), 10), [], "records past the end")
        equal(store.revisions((1 << 62, 0), 10), [], "records far past the end")
        store.close()

    @promised(LargeState.index_records, "Like `revisions`, but `wire` may be empty.")
    def test_index_records_match_the_records(self, tmp_path: Path) -> None:
        with closing(self._open_state(tmp_path)) as store:
            equal(index_records(store, (0, 0), 10), [], "index records of a new store")
            store.commit(batch_of([record(2), record(3, 0), record(3, 1, lease=-5), tombstone(4), record(5)]))
            store.commit(batch_of([record(6, key=b"\0\xff", size=100_000)], dropped=[(5, 0)]))
            for start, limit in product([(0, 0), (3, 1), (3, 99), (7, 0), (1 << 62, 0)], [1, 2, 10]):
                found, expected = index_records(store, start, limit), store.revisions(start, limit)
                what = f"index_records({start}, {limit})"
                equal([each.fields()[:-1] for each in found], [each.fields()[:-1] for each in expected], what)
                if any(each.wire not in (b"", whole.wire) for each, whole in zip(found, expected, strict=True)):
                    fail(f"{what} gave a `wire` that is neither empty nor the record's")

    @promised(LargeState.read_revisions, "Like `revision` for each (main, sub).")
    def test_records_are_read_in_batches(self, tmp_path: Path) -> None:
        records = [record(main, sub, size=main * sub) for main in range(2, 152) for sub in (0, 1)]
        records += [record(152, size=200_000), Revision(153, 0, b"k", 153, 1, 0, False, bytes(range(256)))]
        positions = [(153, 0), (1, 0), (2, 2), (153, 0), (1 << 62, 0), *(each.position for each in records[::-1])]
        with closing(self._open_state(tmp_path)) as store:
            _expect_read(store, positions, [])
            store.commit(batch_of(records))
            for count in (0, 1, 2, 5, 100, len(positions)):
                _expect_read(store, positions[:count], records)
            store.commit(batch_of(dropped=[(153, 0)]))
            _expect_read(store, positions, records[:-1])
        with closing(self._open_state(tmp_path)) as store:
            _expect_read(store, positions, records[:-1])

    @promised(LargeState.read_revisions, "It is called on a thread of its own, during any other method but `close`")
    def test_records_are_read_in_batches_during_writes(self, tmp_path: Path) -> None:
        records = [record(main, size=2000) for main in range(2, 22)]
        positions = [each.position for each in records]
        with closing(self._open_state(tmp_path)) as store:
            store.commit(batch_of(records))

        def write() -> None:
            store.commit(batch_of([record(30)]))
            store.defragment()
            store.install({}, [*records, record(31)])
            store.sync()

        with closing(self._open_state(tmp_path)) as store, ThreadPoolExecutor(1) as thread:
            writing = thread.submit(write)
            while not wait([writing], timeout=0.001).done:
                _expect_read(store, positions, records)
            writing.result()
            _expect_read(store, [(30, 0), (31, 0)], [record(31)])

    @promised(WriteBatch, "(main, sub) of records that compaction removes")
    def test_only_dropped_records_are_removed(self, tmp_path: Path) -> None:
        store = self._open_state(tmp_path)
        store.commit(batch_of([record(main) for main in range(2, 100)]))
        store.commit(batch_of([record(100)], dropped=[(main, 0) for main in range(2, 90)]))
        store.commit(batch_of(dropped=[(5, 0), (7, 3)]))
        equal(store.revision(50, 0), None, "a dropped record")
        equal(store.revision(95, 0), record(95).wire, "a record that was not dropped")
        equal(store.revisions((0, 0), 1000), [record(main) for main in range(90, 101)], "the remaining records")
        store.close()
        store = self._open_state(tmp_path)
        equal(len(store.revisions((0, 0), 1000)), 11, "number of records after reopening")
        store.close()

    @promised(StateSnapshot, "A consistent, unchanging view of a state store after a committed batch.")
    def test_a_snapshot_does_not_change_while_batches_are_committed(self, tmp_path: Path) -> None:
        store = self._open_state(tmp_path)
        store.commit(
            batch_of([record(main) for main in range(2, 1500)], {"b": {b"%05d" % i: b"old" for i in range(1500)}})
        )
        before = content_of(store.snapshot())
        snapshot, untouched = store.snapshot(), store.snapshot()
        scan, revisions = iter(snapshot.scan("b")), iter(snapshot.revisions())
        pairs, records = [next(scan)], [next(revisions)]
        for step in range(40):
            changed: dict[bytes, bytes | None] = {b"%05d" % i: None if i % 3 else b"new" for i in range(step, 1500, 40)}
            changed[b"%05d and more" % step] = b"added"
            new = [record(1500 + step)]
            store.commit(
                batch_of(new, {"b": changed, "c": {b"k": b"v"}}, [(main, 0) for main in range(2 + step, 1500, 40)])
            )
            pairs += islice(scan, 30)
            records += islice(revisions, 30)
        pairs += scan
        records += revisions
        equal((pairs, records), (before[0]["b"], before[1]), "a snapshot read between forty commits")
        equal(list(snapshot.buckets()), ["b"], "buckets of the snapshot")
        snapshot.close()
        equal(content_of(untouched), before, "a snapshot read after forty commits")
        equal([each.main for each in store.revisions((0, 0), 2000)], list(range(1500, 1540)), "the live records")
        equal(store.get("b", b"00000"), b"new", "a live pair")
        store.close()

    @promised(StateSnapshot, "It stays valid during later batches, an install and a defragmentation.")
    def test_a_snapshot_outlives_an_install_and_a_defragmentation(self, tmp_path: Path) -> None:
        store = self._open_state(tmp_path)
        store.commit(batch_of([record(2), record(3)], {"b": {b"k": b"old"}}))
        snapshot = store.snapshot()
        store.install({"b": [(b"k", b"new")]}, [record(9)])
        store.defragment()
        store.commit(batch_of([record(10)]))
        equal(content_of(snapshot), ({"b": [(b"k", b"old")]}, [record(2), record(3)]), "the snapshot")
        equal(content_of(store.snapshot()), ({"b": [(b"k", b"new")]}, [record(9), record(10)]), "the store")
        store.close()

    @promised(StateSnapshot, "Used on one thread, then closed.")
    def test_a_snapshot_can_be_left_half_read(self, tmp_path: Path) -> None:
        store = self._open_state(tmp_path)
        store.commit(batch_of([record(main) for main in range(2, 3000)]))
        snapshot = store.snapshot()
        half_read = snapshot.revisions()
        next(half_read)
        snapshot.close()
        store.commit(batch_of([record(3000)]))
        equal(store.revision(3000, 0), record(3000).wire, "a record committed afterwards")
        store.close()

    @promised(StateStore.install, "Replace the whole content, atomically and durably.")
    def test_install_replaces_everything(self, tmp_path: Path) -> None:
        store = self._open_state(tmp_path)
        store.commit(batch_of([record(2), record(5)], {"old": {b"k": b"v"}, "both": {b"k": b"v", b"l": b"w"}}))
        installed = [record(4), record(5, 0, b"other"), *(record(main) for main in range(6, 2000))]
        store.install({"both": iter([(b"k", b"x")]), "new": [(b"a", b""), (b"b", b"y")]}, iter(installed))
        expected = ({"both": [(b"k", b"x")], "new": [(b"a", b""), (b"b", b"y")]}, installed)
        equal(content_of(store.snapshot()), expected, "content after an install")
        equal(store.get("old", b"k"), None, "a pair from before the install")
        store.close()
        store = self._open_state(tmp_path)
        equal(content_of(store.snapshot()), expected, "content after an install and reopening")
        store.close()

    @promised(
        StateStore.install, "After an error the old content remains. Exceptions of the iterables are raised unchanged."
    )
    def test_failed_install_keeps_the_old_content(self, tmp_path: Path) -> None:
        store = self._open_state(tmp_path)
        store.commit(batch_of([record(2), record(5)], {"b": {b"k": b"v"}}))
        before = content_of(store.snapshot())

        def broken() -> Iterator[Revision]:
            yield from (record(main) for main in range(10, 2000))
            raise _StreamBrokenError

        try:
            store.install({"b": [(b"k", b"new")]}, broken())
        except _StreamBrokenError:
            pass
        else:
            fail("install did not raise the error of the stream that it read")
        equal(content_of(store.snapshot()), before, "content after a failed install")
        store.commit(batch_of([record(6)]))
        store.close()
        store = self._open_state(tmp_path)
        equal(content_of(store.snapshot()), (before[0], [*before[1], record(6)]), "content after reopening")
        store.close()

    @promised(ReclaimingState.reclaim, "As in `defragment`, the content never changes")
    def test_reclaiming_ends_and_keeps_the_content(self, tmp_path: Path) -> None:
        store = self._open_state(tmp_path)
        store.commit(batch_of([record(main, size=100_000) for main in range(2, 50)], {"b": {b"k": b"v"}}))
        store.commit(batch_of(dropped=[(main, 0) for main in range(2, 45)]))
        before = content_of(store.snapshot())
        if all(reclaim(store) for _ in range(10_000)):
            fail("reclaim still returns True after 10,000 calls, for 5 MB of dropped records")
        equal(content_of(store.snapshot()), before, "content after reclaiming")
        store.close()

    @promised(StateStore.defragment, "Return unused space to the file system. The content does not change")
    def test_defragmentation_keeps_the_content_and_frees_space(self, tmp_path: Path) -> None:
        store = self._open_state(tmp_path)
        # Several MiB, because a store may count its space in blocks of 1 MiB.
        store.commit(batch_of([_incompressible(main, 5000) for main in range(2, 1000)], {"b": {b"k": b"v"}}))
        full = store.size()
        store.commit(batch_of(dropped=[(main, 0) for main in range(2, 950)]))
        before = content_of(store.snapshot())
        store.defragment()
        after = store.size()
        equal(content_of(store.snapshot()), before, "content after defragmentation")
        store.commit(batch_of([record(1000)]))
        store.close()
        store = self._open_state(tmp_path)
        equal(content_of(store.snapshot()), (before[0], [*before[1], record(1000)]), "content after reopening")
        store.close()
        if not after.total < full.total // 2:
            fail(f"defragment left {after} of {full}, although 95 % of the records were dropped")
        if not after.in_use < full.in_use // 2:
            fail(f"defragment left {after.in_use} of {full.in_use} bytes in use, so a member would stay over its quota")

    @promised(StoreSize, "all its files, and the part with live data")
    def test_sizes_reflect_the_stored_data(self, tmp_path: Path) -> None:
        store = self._open_state(tmp_path)
        empty = store.size()
        store.commit(batch_of([_incompressible(main, 1000) for main in range(2, 1002)]))
        full = store.size()
        store.close()
        for size in (empty, full):
            if not 0 <= size.in_use <= size.total:
                fail(f"{size} has more bytes in use than in total")
        if not 500_000 <= full.in_use - empty.in_use <= 8_000_000:
            fail(f"1,000 records of 1,000 bytes changed the bytes in use by {full.in_use - empty.in_use}")

    @promised(seam, "They must see the result of some number of whole batches, never part of a batch.")
    def test_a_read_sees_a_prefix_of_the_batches_while_another_thread_commits(self, tmp_path: Path) -> None:
        store = self._open_state(tmp_path)
        batches, keys = 200, [b"%d" % i for i in range(8)]
        failures: list[BaseException] = []

        def write() -> None:
            try:
                for number in range(1, batches + 1):
                    records = [record(number, sub) for sub in range(5)]
                    store.commit(batch_of(records, {"b": dict.fromkeys(keys, b"%d" % number)}))
            except BaseException as error:  # raised in the other thread
                failures.append(error)

        writer = threading.Thread(target=write)
        writer.start()
        seen = 0
        try:
            while writer.is_alive():
                seen = self._read_prefix(store, seen)
        finally:
            writer.join()
        equal((failures, self._read_prefix(store, seen)), ([], batches), "writer errors, and the last batch seen")
        store.close()

    def _read_prefix(self, store: StateStore, seen: int) -> int:
        """Read everything in several ways. Each read must be at least as new as the one before it."""
        values = {value for _, value in store.scan("b")}
        if len(values) > 1:
            fail(f"one scan saw parts of the batches {sorted(values)}")
        newest = max(map(int, values), default=0)
        count = len(store.revisions((0, 0), 1 << 20))
        if count % 5:
            fail(f"{count} records seen, but each batch has 5")
        if newest < seen or count // 5 < newest:
            fail(f"reads went backwards: batch {seen} was seen, then {newest}, then {count // 5}")
        got = store.get("b", b"0")
        if newest and (got is None or int(got) < newest):
            fail(f"a get saw {got!r} after a scan saw batch {newest}")
        if newest and store.revision(newest, 4) is None:
            fail(f"the last record of batch {newest} is missing after a scan saw the batch")
        pairs, records = content_of(store.snapshot())
        equal(len(records) // 5, int(pairs["b"][0][1]) if pairs else 0, "batches of records and of pairs in a snapshot")
        return max(newest, len(records) // 5)

    @promised(StateStore.snapshot, "May be called during a write on another thread.")
    def test_a_snapshot_can_be_taken_during_the_first_write(self, tmp_path: Path) -> None:
        """A store may create or reopen its files on the first write, and on the first snapshot too."""
        old: _Content = ({"b": [(b"k", b"old")]}, [record(2)])
        new: _Content = ({"b": [(b"k", b"new")]}, [record(2), record(3)])
        for attempt, (existing, method) in enumerate(3 * [*product((False, True), _WRITES)]):
            path = tmp_path / str(attempt)
            path.mkdir()
            if existing:
                with closing(self._open_state(path)) as store:
                    store.install(*old)
            before = old if existing else ({}, [])
            with closing(self._open_state(path)) as store:
                writes: dict[str, tuple[Callable[[], None], _Content]] = {
                    "commit": (partial(store.commit, batch_of(new[1][len(before[1]) :], {"b": {b"k": b"new"}})), new),
                    "install": (partial(store.install, *new), new),
                    "sync": (store.sync, before),
                    "defragment": (store.defragment, before),
                }
                write, after = writes[method]
                for seen in _snapshots_during(write, store):
                    if seen not in (before, after):
                        fail(f"a snapshot during the first {method} has neither the old nor the new content: {seen}")
                equal(content_of(store.snapshot()), after, f"content after a snapshot during the first {method}")

    @promised(StateStore.sync, "Make every committed batch durable, and the store ready for writes.")
    def test_sync_may_be_called_at_any_time(self, tmp_path: Path) -> None:
        store = self._open_state(tmp_path)
        store.sync()
        store.commit(batch_of([record(2)]))
        store.sync()
        store.sync()
        equal(store.revision(2, 0), record(2).wire, "a synced record")
        store.close()

    @promised(StateStore.commit, "after a crash no batch may be there without all earlier ones")
    def test_power_cut_leaves_a_prefix_of_the_batches(self, tmp_path: Path) -> None:
        """Synced batches must survive. Any page of the later ones may or may not have reached the disk."""
        live = tmp_path / "live"
        live.mkdir()
        power = PowerCut(live)
        with closing(self._open_state(live)) as store:
            store.sync()
            synced, chance = 0, random.Random(1)  # noqa: S311 -- replayable
            for number in range(1, 25):
                store.commit(
                    batch_of([record(number, sub, size=1500) for sub in range(3)], {"b": {b"n": b"%d" % number}})
                )
                if number % 6 == 0:
                    store.sync()
                    synced = number
                power.look()
                luck = (lambda: False) if number % 2 else (lambda: chance.random() < 0.5)
                left = self._open_state(power.leave(tmp_path / str(number), luck))
                found = int(left.get("b", b"n") or b"0")
                if not synced <= found <= number:
                    fail(
                        f"batch {found} is the last one after a power cut, but {synced} was synced, and {number} committed"
                    )
                expected = [record(each, sub, size=1500) for each in range(1, found + 1) for sub in range(3)]
                equal(content_of(left.snapshot())[1], expected, f"records after a power cut, up to batch {found}")
                left.close()

    @promised(StateStore.install, "Replace the whole content, atomically and durably.")
    def test_an_install_survives_a_power_cut(self, tmp_path: Path) -> None:
        live = tmp_path / "live"
        live.mkdir()
        power = PowerCut(live)
        with closing(self._open_state(live)) as store:
            store.commit(batch_of([record(main) for main in range(2, 50)], {"b": {b"k": b"old"}}))
            store.sync()
            power.look()
            installed = [record(main, size=500) for main in range(60, 400)]
            store.install({"b": [(b"k", b"new")]}, installed)
            power.look()
            left = self._open_state(power.leave(tmp_path / "left"))
            equal(
                content_of(left.snapshot()),
                ({"b": [(b"k", b"new")]}, installed),
                "content after an install and a power cut",
            )
            left.close()

    @promised(seam, "A store is opened on one thread and used on others.")
    def test_a_state_store_can_be_used_on_any_thread(self, tmp_path: Path) -> None:
        store = self._open_state(tmp_path)
        on_another_thread(store.sync)
        on_another_thread(lambda: store.commit(batch_of([record(2)], {"b": {b"k": b"v"}})))
        equal((store.get("b", b"k"), store.revision(2, 0)), (b"v", record(2).wire), "data committed by another thread")
        snapshot = store.snapshot()
        on_another_thread(lambda: equal(content_of(snapshot)[1], [record(2)], "a snapshot that another thread reads"))
        on_another_thread(store.close)

    @promised(Revision, "`lease` has 64 bits with a sign")
    def test_lease_ids_may_be_any_signed_64_bit_integer(self, tmp_path: Path) -> None:
        store = self._open_state(tmp_path)
        records = [record(main, lease=lease) for main, lease in enumerate((1, 2**63 - 1, -1, -(2**63)), 2)]
        store.commit(batch_of(records))
        equal(store.revisions((0, 0), 10), records, "records with large and negative leases")
        store.close()

    @promised(StateStore.close, "Release all files")
    def test_a_closed_state_store_has_no_file_open(self, tmp_path: Path) -> None:
        store = self._open_state(tmp_path)
        store.commit(batch_of([record(2)], {"b": {b"k": b"v"}}))
        content_of(store.snapshot())
        store.defragment()
        store.close()
        equal(files_open_below(tmp_path), [], "files left open after the state store was closed")

    @promised(StateStore.commit, "Apply the batch atomically.")
    def test_random_batches_match_a_dict_model(self, tmp_path: Path) -> None:
        for seed in range(6):
            path = tmp_path / str(seed)
            path.mkdir()
            self._random_run(path, random.Random(seed))  # noqa: S311 -- replayable choice

    def _random_run(self, path: Path, chance: random.Random) -> None:
        store = self._open_state(path)
        revisions: dict[tuple[int, int], Revision] = {}
        pairs: dict[str, dict[bytes, bytes]] = {"a": {}, "b": {}}
        main = 1
        for _ in range(40):
            batch = batch_of()
            batch.dropped.extend(chance.sample(sorted(revisions), min(len(revisions), chance.randrange(4))))
            for _ in range(chance.randrange(4)):
                main += 1
                batch.add([record(main, sub, size=chance.randrange(3000)) for sub in range(chance.randrange(1, 4))])
            for _ in range(chance.randrange(6)):
                bucket, key = chance.choice("ab"), bytes([chance.randrange(12)])
                if chance.random() < 0.3:
                    batch.delete(bucket, key)
                    pairs[bucket].pop(key, None)
                else:
                    batch.put(bucket, key, b"v%d" % main)
                    pairs[bucket][key] = b"v%d" % main
            for dropped in batch.dropped:
                del revisions[dropped]
            revisions.update({(each.main, each.sub): each for each in batch.revisions})
            store.commit(batch)
            if chance.random() < 0.1:
                store.close()
                store = self._open_state(path)
            elif chance.random() < 0.05:
                store.defragment()
            rows = {bucket: sorted(content.items()) for bucket, content in pairs.items() if content}
            expected = (rows, [revisions[position] for position in sorted(revisions)])
            equal(content_of(store.snapshot()), expected, "content after a batch")
        store.close()


def _expect_read(store: StateStore, positions: list[tuple[int, int]], records: list[Revision]) -> None:
    """Read as the kernel does: a store may decline any position."""
    found, wires = read_revisions(store, positions), {each.position: each.wire for each in records}
    equal(len(found), len(positions), "number of results of read_revisions")
    for position, wire in zip(positions, found, strict=True):
        if wire is not None:
            equal(wire, wires.get(position), f"the record at {position}")


def _snapshots_during(write: Callable[[], None], store: StateStore) -> list[_Content]:
    """Start `write` on another thread, and take snapshots until it returns. Propagates errors from both."""
    start = threading.Barrier(2)

    def run() -> None:
        start.wait()
        write()

    with ThreadPoolExecutor(1) as thread:
        writing = thread.submit(run)
        start.wait()
        seen = [content_of(store.snapshot())]
        while not writing.done() and len(seen) < _SNAPSHOTS_MAX:
            seen.append(content_of(store.snapshot()))
        writing.result()
    return seen


class _StreamBrokenError(OSError):
    """Raised by a stream that breaks midway, as when a connection is lost. Not a storage error."""
