"""The store: every key at every revision since the last compaction.

Owns the revision counter, the compaction revision, the key index, and the records that are not in the view yet. It
serves reads; writes use one WriteTxn at a time. Changes are recorded in `batch`, which the owner takes and commits at
any time: a transaction adds to it only when it ends. Knows nothing of users, watches or time, and of leases only that a KeyValue
names one.

Invariants: `revision` never decreases, even after restarts; `compact_revision` <= `revision`; no result depends on the
progress of a compaction or of a batch's commit.
Source: etcd server/storage/mvcc/kvstore.go, kvstore_txn.go (behaviour).
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator
from itertools import chain
from typing import Any, Final, NamedTuple

from trimaran.api.wire import lease_of, mod_revision
from trimaran.metrics.member import MemberMetrics
from trimaran.mvcc.batch import WriteBatch
from trimaran.mvcc.errors import ChecksumError, CompactedRevision, FutureRevision
from trimaran.mvcc.index import KeyIndex, Position
from trimaran.mvcc.pace import BYTES_PER_KEY, KEYS_PER_DISK_READ, Pace
from trimaran.mvcc.pace import SLICE_KEYS as SLICE_KEYS
from trimaran.mvcc.page_counts import PageCount, PageCounts
from trimaran.mvcc.pending import SLICE_BYTES, Pending
from trimaran.mvcc.read_ahead import ReadAhead
from trimaran.mvcc.revision import Revision, in_parts, revision_key
from trimaran.mvcc.txn import WriteTxn
from trimaran.mvcc.values import UNLIMITED, ValueRead, is_stub, key_of
from trimaran.mvcc.view import RevisionView

META_BUCKET: Final = "meta"
#: Values are revision_key(revision, 0). If the scheduled revision is above the finished one, a compaction must be
#: resumed.
SCHEDULED_COMPACT_KEY: Final[bytes] = b"scheduledCompactRev"
FINISHED_COMPACT_KEY: Final[bytes] = b"finishedCompactRev"

#: Records read per slice; this takes a few ms.
SLICE_RECORDS: Final = 2_000
#: Looking up one older record in the view, which may read from the disk, counts as visiting this many keys.
_KEYS_PER_FETCH: Final = 10
#: Records read at a time when loading. This many stay in the processor's cache until they are indexed; 2,000 take 20 %
#: longer.
_LOAD_RECORDS: Final = 500
#: For a store that may not fit in memory, the number grows from the first, as long as a read has at most these bytes.
_FIRST_LOAD_RECORDS: Final = 4
_LOAD_BYTES: Final = 8 * 1024 * 1024
#: The same for records that only pass: fewer, because old ones are in memory just for this.
_PASSING_RECORDS: Final = 100

#: Visiting one key of an older revision costs as much as this many entries of key_counts.
_CENSUS_ENTRIES_PER_KEY: Final = 8
#: The most evicted values that a range reads at a time. It reads fewer if the last ones were large.
_READ_VALUES_MAX: Final = 128


class RangeResult(NamedTuple):
    """`kvs` are wire KeyValues in key order; `count` is the number of keys in the range, regardless of the limit.

    `revision` is the store's (that of the transaction if it has written), not the one that was read.
    """

    revision: int
    kvs: list[bytes]
    count: int  # type: ignore[assignment]  # hides tuple.count, which is never used


class RangeSlice(NamedTuple):
    """Consecutive wire KeyValues or stubs, and the work that finding them took, in keys visited.

    `read` has the old versions that the next slice needs. The caller may fill it first, which is faster.
    """

    kvs: list[bytes]
    cost: int
    read: ValueRead | None = None


class KeyValueHash(NamedTuple):
    hash: int
    compact_revision: int
    revision: int


class HashBlock(NamedTuple):
    """Consecutive records: their exclusive end position, their number, and their `crc.summary`."""

    end: Position
    records: int
    summary: tuple[int, int]


class Store:
    """Call `load` (or run `load_slices` to its end) before anything else.

    Attributes:
        revision: that of the last committed transaction; 1 for an empty store.
        compact_revision: reads below it are refused; -1 for a store that was never compacted.
        finished_compact_revision: up to here, unreachable records are known to be removed; -1 for none.
        dropping_revision: up to here, a compaction has begun to remove records; -1 for none.
        batch: the recorded changes.
        hashes: those of finished compactions, newest last (see compaction.py).
        hash_blocks: those of the latest compaction, if it has finished with a hash (see hash_blocks.py).
        unhashed_revision: a compaction at this revision computes no hash.
        compacts_urgently: compactions take larger steps during a burst of writes.
        is_nearly_full: they do so too, and give up their hash, which would read all history before any space is freed.
        on_compaction: called when one has been scheduled.
        on_commit: called with the records of each transaction, in the step in which they become visible.
        leased: lease by key after `load`; the owner takes it and sets it to an empty dict.
        retired: see `retire`.
        is_hiding: the open transaction is paused, and has changed the index. Reads then find `revision` in the history.
        values: the cache of current values. Reads return whole KeyValues, unless they say that they may return stubs.
    """

    def __init__(
        self, view: RevisionView, batch: WriteBatch, value_cache_bytes: int = UNLIMITED, *, load_values: bool = True
    ) -> None:
        """Without `load_values`, which is for a start, loading takes longer steps, and skips the values if the view can."""
        self.view = view
        self.batch = batch
        self.index = KeyIndex(value_cache_bytes)
        self.values = self.index.values
        self._load_values = load_values
        self._read_values = 4
        self.pending = Pending(view)
        self.revision = 1
        self.compact_revision = -1
        self.finished_compact_revision = -1
        self.dropping_revision = -1
        self.hashes: list[KeyValueHash] = []
        self.hash_blocks: list[HashBlock] = []
        self.unhashed_revision = -1
        self.compacts_urgently = False
        self.is_nearly_full = False
        self.on_compaction: Callable[[], None] | None = None
        self.on_commit: Callable[[list[Revision]], None] | None = None
        self.leased: dict[bytes, int] = {}
        self.retired = False
        self.is_hiding = False
        self._has_records = False
        self._page_counts = PageCounts()
        #: Counts the store's operations.
        self.metrics = MemberMetrics()
        self._txn: WriteTxn | None = None

    # -- loading

    def load(self) -> None:
        for _ in self.load_slices():
            pass

    def load_passing(self, records: Iterable[Revision]) -> Iterator[Revision]:
        """Pass on all records that the view will have, and load them by the way: `load_slices` then reads none again."""
        return chain.from_iterable(self._load_parts(records))

    def _load_parts(self, records: Iterable[Revision]) -> Iterator[list[Revision]]:
        for part in in_parts(records, _PASSING_RECORDS, _LOAD_BYTES):
            self._load(part)
            yield part
        self._has_records = True

    def load_slices(self) -> Iterator[int]:
        """Rebuild the index from the view, yielding the number of records read so far.

        An unfinished compaction is not resumed here: see compaction.resume.
        """
        self.finished_compact_revision = self._meta(FINISHED_COMPACT_KEY)
        # The records alone are not enough: a compaction may have removed the newest one, a tombstone.
        self.compact_revision = max(self.finished_compact_revision, self._meta(SCHEDULED_COMPACT_KEY))
        self.revision = max(self.revision, self.compact_revision)
        done = 0
        if not self._has_records:
            for records in self.stored_records((0, 0)):
                self._load(records)
                done += len(records)
                yield done
        self.index.old_versions.compact(self.compact_revision)
        for _ in self.index.load_sorted(self.revision, in_steps=self._load_values):
            yield done

    def load_saved(
        self, revision: int, stubs: list[bytes], subs: dict[bytes, int], older: dict[bytes, bytearray]
    ) -> Iterator[None]:
        """Take the parts of a saved index, so that `load_slices` reads no records. Raises ChecksumError."""
        index = self.index
        index.subs, index.older = subs, older
        for number, stub in enumerate(stubs, 1):
            key = key_of(stub)
            wire = self.view.revision(mod_revision(stub), subs.get(key, 0)) if self._load_values else stub
            if wire is None:
                raise ChecksumError(f"revision {mod_revision(stub)}.{subs.get(key, 0)} is missing")
            index.live[key] = wire
            self.values.replaced(key, None, wire)
            if lease := lease_of(stub):
                self.leased[key] = lease
            if number % _LOAD_RECORDS == 0:
                yield
        self.values.trim()
        self.revision, self._has_records = revision, True

    def stored_records(self, start: tuple[int, int]) -> Iterator[list[Revision]]:
        """The view's records from `start` on, in parts, as loading reads them: perhaps without their values."""
        read = self._loader()
        limit = _LOAD_RECORDS if self._load_values else _FIRST_LOAD_RECORDS
        while records := read(start, limit):
            if not self._load_values:  # the view may return them all the same
                largest = max([len(each.wire) for each in records])
                limit = min(2 * limit, _LOAD_RECORDS, 1 + _LOAD_BYTES // (1 + largest))
            start = (records[-1].main, records[-1].sub + 1)
            yield records

    def _loader(self) -> Callable[[tuple[int, int], int], list[Revision]]:
        if self._load_values or not hasattr(type(self.view), "index_records"):
            return self.view.revisions
        view: Any = self.view
        read: Callable[[tuple[int, int], int], list[Revision]] = view.index_records
        return read

    def _meta(self, key: bytes) -> int:
        stored = self.view.get(META_BUCKET, key)
        return -1 if stored is None else int.from_bytes(stored[:8], "big")

    def _load(self, records: list[Revision]) -> None:
        self.index.load(records)
        self.revision = max(self.revision, records[-1].main)
        leased = self.leased
        for record in records:
            if record.lease:
                leased[record.key] = record.lease
            elif leased:
                leased.pop(record.key, None)

    # -- values

    def peek(self, key: bytes) -> bytes | None:
        """The current KeyValue or its stub; None for a missing key."""
        if self.is_hiding:
            seen = self.index.at(key, self.revision)
            return None if seen is None else self._fetch(seen)
        return self.index.live.get(key)

    def get(self, key: bytes) -> bytes | None:
        """The hot path of a Get: the current KeyValue; None for a missing key."""
        wire = self.peek(key) if self.is_hiding else self.index.live.get(key)
        if wire is None:
            return None
        if not is_stub(wire):
            self.metrics.value_hits += 1
            self.values.used(key)
            return wire
        return self.finish_read(self.begin_read([wire]), may_evict=True)[0]

    def whole(self, wire: bytes) -> bytes:
        """The KeyValue of a stub whose record is not compacted. Anything else is returned unchanged."""
        return self.finish_read(self.begin_read([wire]), may_evict=False)[0] if is_stub(wire) else wire

    def whole_slices(self, wires: list[bytes], pace: Pace) -> Generator[None, None, list[bytes]]:
        """`whole` for each of these. Their revision must stay readable."""
        if not self.values.has_stubs:
            return wires
        found: list[bytes] = []
        for wire in wires:
            whole = self.whole(wire)
            found.append(whole)
            if pace.ends_slice(1 if whole is wire else KEYS_PER_DISK_READ + len(whole) // BYTES_PER_KEY):
                yield
        return found

    def begin_read(self, stubs: list[bytes]) -> ValueRead:
        positions: list[Position] = []
        for stub in stubs:
            found = self.index.newest(key_of(stub), mod_revision(stub))
            assert found is not None, "the record of a stub is in the index while its revision is readable"
            positions.append((found[0], found[1]))
        return ValueRead(stubs, positions)

    def finish_read(self, read: ValueRead, *, may_evict: bool) -> list[bytes]:
        """The KeyValues, which must not have been compacted meanwhile. Raises StoreReplaced.

        Without `may_evict` they are cached only in free space, so that a list does not displace the keys in use.
        """
        found: list[bytes] = []
        for number, stub in enumerate(read.stubs):
            wire = self._wire_of(read, number)
            self.values.offer(stub, wire, may_evict=may_evict)
            found.append(wire)
            read.size_bytes += len(wire)
        self.metrics.value_misses += len(found)
        if may_evict and self._txn is None:
            self.values.trim()
        return found

    def with_values(self, wires: list[bytes], revision: int, *, may_evict: bool) -> Iterator[list[bytes] | ValueRead]:
        """The whole KeyValues of a read at `revision`, in parts. A part that needs the view follows its ValueRead.

        The store may change between items. Raises CompactedRevision, StoreReplaced.
        """
        at = 0
        while at < len(wires):
            places, end = self._next_stubs(wires, at)
            part = wires if end - at == len(wires) and not places else wires[at:end]
            self.metrics.value_hits += len(part) - len(places)
            if places:
                self._readable(revision, self.revision)
                read = self.begin_read([wires[place] for place in places])
                yield read
                self._readable(revision, self.revision)
                found = self.finish_read(read, may_evict=may_evict)
                for number, place in enumerate(places):
                    part[place - at] = found[number]
                self._adapt_reads(found)
            elif may_evict and self.values.has_stubs and self.peek(key := key_of(part[0])) is part[0]:
                self.values.used(key)
            yield part
            at = end

    def _adapt_reads(self, last_read: list[bytes]) -> None:
        fitting = 1 + SLICE_BYTES // max([len(wire) for wire in last_read])
        self._read_values = min(2 * self._read_values, fitting, _READ_VALUES_MAX)

    def _next_stubs(self, wires: list[bytes], at: int) -> tuple[list[int], int]:
        """The places of the stubs in the next part, and its end."""
        places: list[int] = []
        if self.values.has_stubs:
            for place in range(at, len(wires)):
                if is_stub(wires[place]):
                    if len(places) == self._read_values:
                        return places, place
                    places.append(place)
        return places, len(wires)

    def _wholes(self, wires: list[bytes]) -> list[bytes]:
        return [self.whole(wire) for wire in wires] if self.values.has_stubs else wires

    # -- reading

    def range(
        self,
        key: bytes,
        range_end: bytes,
        *,
        revision: int = 0,
        limit: int = 0,
        count_only: bool = False,
        stubs: bool = False,
    ) -> RangeResult:
        r"""Keys in [key, range_end): b"" means only the key, b"\0" no end. No limit if limit <= 0.

        Raises CompactedRevision or FutureRevision. At the current revision the count costs O(log n); at an older one it
        may have to visit all keys of the range. With `stubs`, it may return stubs.
        """
        return self.range_at(key, range_end, revision, limit, count_only, self.revision, stubs)

    def range_at(
        self,
        key: bytes,
        range_end: bytes,
        revision: int,
        limit: int,
        count_only: bool,
        current: int,
        stubs: bool = False,
    ) -> RangeResult:
        """Like `range`, for a store at revision `current` (after an open transaction has written, its revision)."""
        result = self._range(key, range_end, revision, limit, count_only, current)
        return result if stubs else RangeResult(current, self._wholes(result.kvs), result.count)

    def _range(
        self, key: bytes, range_end: bytes, revision: int, limit: int, count_only: bool, current: int
    ) -> RangeResult:
        revision = self._readable(revision, current)
        if not range_end:
            return self._single(key, revision, count_only, current)
        end = None if range_end == b"\0" else range_end
        first, last = self.index.bounds(key, end)
        if revision == current and not self.is_hiding:
            stop = min(last, first + limit) if limit > 0 else last
            return RangeResult(current, [] if count_only else self.index.current(first, stop), last - first)
        kvs: list[bytes] = []
        wanted = 0 if count_only else limit if limit > 0 else -1
        cursor: bytes | None = key
        while cursor is not None and len(kvs) != wanted:
            found, cursor = self._older(cursor, end, revision)
            missing = len(found) if wanted < 0 else wanted - len(kvs)
            kvs += map(self._fetch, found[:missing])
        if len(kvs) != wanted:  # so these are all
            return RangeResult(current, kvs, len(kvs))
        return RangeResult(current, kvs, sum([part for part, _ in self._count_older(key, end, revision)]))

    def _readable(self, revision: int, current: int) -> int:
        if revision > current:
            raise FutureRevision(revision, current)
        if revision <= 0:
            return current
        if revision < self.compact_revision:
            raise CompactedRevision(revision, self.compact_revision)
        return revision

    def live_count(self, key: bytes, range_end: bytes) -> int:
        """The number of live keys in a range with an end, for estimates: it includes a paused transaction. O(log n)."""
        first, last = self.index.bounds(key, None if range_end == b"\0" else range_end)
        return last - first

    def start_of_last(self, key: bytes, range_end: bytes, revision: int, count: int) -> bytes:
        """A key from which a range with an end still has its last `count` keys. O(log n), but `key` for an older revision."""
        if not self._is_live(revision):
            return key
        first, last = self.index.bounds(key, None if range_end == b"\0" else range_end)
        start: bytes = self.index.keys[last - count] if last - count > first else key
        return start

    def check_readable(self, revision: int) -> None:
        """Raises CompactedRevision or FutureRevision."""
        self._readable(revision, self.revision)

    def _is_live(self, revision: int) -> bool:
        """Whether nothing was written since, so that the live keys are the visible ones."""
        return revision == self.revision and (self._txn is None or not self._txn.changed)

    def _single(self, key: bytes, revision: int, count_only: bool, current: int) -> RangeResult:
        seen: bytes | Position | None = self.peek(key) if revision == current else self.index.at(key, revision)
        if seen is None:
            return RangeResult(current, [], 0)
        return RangeResult(current, [] if count_only else [self._fetch(seen)], 1)

    def at(self, key: bytes, revision: int) -> bytes | None:
        """The key's KeyValue at `revision`, which must be readable; None if the key did not exist."""
        seen = self.index.at(key, revision)
        return None if seen is None else self.whole(self._fetch(seen))

    def _count_older(self, key: bytes, end: bytes | None, revision: int) -> Iterator[tuple[int, bool]]:
        """`count_slices` by the cheapest of three ways: the census, the keys since the previous page, or all keys."""
        index = self.index
        to_visit = index.known_count(key, end)
        is_long = to_visit > SLICE_KEYS
        previous = self._page_counts.previous(key, end, revision) if is_long else None
        start, stop, count, sign = key, end, 0, 1
        if previous is not None and (since_previous := index.known_count(previous.key, key)) < to_visit:
            start, stop, count, sign, to_visit = previous.key, key, previous.keys, -1, since_previous
        census = index.key_counts
        if revision >= census.since and census.since_count(revision) <= _CENSUS_ENTRIES_PER_KEY * to_visit:
            first, last = index.bounds(key, end)
            count = last - first - census.gained(key, end, revision)
        else:
            cursor: bytes | None = start
            while cursor is not None:
                self._readable(revision, self.revision)
                found, cursor = self._older(cursor, stop, revision)
                count += sign * len(found)
                if cursor is not None:
                    yield 0, True
        if is_long:
            self._page_counts.add(PageCount(key, end, revision, count), previous)
        yield count, False

    def _newest(self, key: bytes, end: bytes | None, limit: int) -> tuple[list[bytes], bytes | None]:
        """The first `limit` live KeyValues in [key, end), and the key to continue from, if any."""
        index = self.index
        first, last = index.bounds(key, end)
        stop = min(last, first + limit)
        return index.current(first, stop), index.keys[stop] if stop < last else None

    def _older(self, key: bytes, end: bytes | None, revision: int) -> tuple[list[bytes | Position], bytes | None]:
        """The versions at `revision` of the next SLICE_KEYS known keys in [key, end), and the key to continue from, if
        any.
        """
        known = self.index.known(key, end, SLICE_KEYS)
        at = self.index.at
        found = [seen for seen in (at(candidate, revision) for candidate in known) if seen is not None]
        return found, known[-1] + b"\0" if len(known) == SLICE_KEYS else None

    def _fetch(self, seen: bytes | Position) -> bytes:
        return self.pending.wire(*seen) if isinstance(seen, tuple) else seen

    def range_slices(self, key: bytes, range_end: bytes, *, revision: int = 0, limit: int = 0) -> Iterator[list[bytes]]:
        """Like `range`, at a revision fixed now, as lists of up to SLICE_KEYS KeyValues (some may be empty).

        The store may change between slices. A later slice raises CompactedRevision if a compaction has passed the
        revision. An unreadable revision is refused immediately.
        """
        pinned = self._readable(revision, self.revision)
        return self._whole_slices(self.costed_slices(key, range_end, pinned, limit), pinned)

    def _whole_slices(self, slices: Iterator[RangeSlice], revision: int) -> Iterator[list[bytes]]:
        for each in slices:
            if not each.kvs:
                yield each.kvs
            for part in self.with_values(each.kvs, revision, may_evict=False):
                if isinstance(part, list):
                    yield part

    def costed_slices(
        self, key: bytes, range_end: bytes, revision: int, limit: int, *, reads_ahead: bool = False
    ) -> Iterator[RangeSlice]:
        """`range_slices`, with the cost of each slice, and with stubs.

        `reads_ahead` is faster for many old versions, but holds a batch of them (read_ahead.py). It is for a caller that
        keeps the values anyway.
        """
        pinned = self._readable(revision, self.revision)
        return self._range_slices(key, range_end, pinned, limit if limit > 0 else -1, reads_ahead)

    def _range_slices(
        self, key: bytes, range_end: bytes, revision: int, wanted: int, reads_ahead: bool
    ) -> Iterator[RangeSlice]:
        if not range_end:
            self._readable(revision, self.revision)
            seen = self.index.at(key, revision)
            yield from self._fetched([] if seen is None else [seen], revision, 1)
            return
        end = None if range_end == b"\0" else range_end
        cursor: bytes | None = key
        batch: ReadAhead | None = None
        while cursor is not None and wanted:
            self._readable(revision, self.revision)
            if batch is None and self._is_live(revision):  # it is live again after an aborted transaction
                kvs, cursor = self._newest(cursor, end, SLICE_KEYS if wanted < 0 else min(SLICE_KEYS, wanted))
                count = len(kvs)
                yield RangeSlice(kvs, count)
            else:
                found, cursor = self._older(cursor, end, revision)
                visited = len(found) if cursor is None else SLICE_KEYS
                found = found if wanted < 0 else found[:wanted]
                count = len(found)
                is_last = cursor is None or count == wanted
                if batch is None and reads_ahead and not is_last:
                    batch = ReadAhead()
                if batch is None:
                    yield from self._fetched(found, revision, visited)
                else:
                    batch.add(found)
                    yield RangeSlice([], visited)
                    if is_last or not batch.wants_keys:
                        yield from self._batch_slices(batch, revision)
            wanted = wanted - count if wanted > 0 else wanted

    def _batch_slices(self, batch: ReadAhead, revision: int) -> Iterator[RangeSlice]:
        yield from self._read_ahead(batch, revision)
        for found in batch.take():
            self._readable(revision, self.revision)
            yield from self._fetched(found, revision, len(found))

    def _read_ahead(self, batch: ReadAhead, revision: int) -> Iterator[RangeSlice]:
        """Its slices have no KeyValues."""
        for places in batch.places():
            self._readable(revision, self.revision)
            for part in self._fetched([batch.found[place] for place in places], revision, 0):
                batch.fill(places, part.kvs)
                del places[: len(part.kvs)]
                yield RangeSlice([], part.cost, part.read)
                if batch.is_full:
                    return

    def _fetched(self, found: list[bytes | Position], revision: int, visited: int) -> Iterator[RangeSlice]:
        """Read the older records among `found` from the view. A slice ends when it has read too many, or too much."""
        kvs: list[bytes] = []
        cost = 0
        read = ValueRead([], [])
        old: list[bytes] = []
        for place, seen in enumerate(found):
            if cost >= SLICE_KEYS:
                yield RangeSlice(kvs, cost)
                self._readable(revision, self.revision)
                kvs, cost = [], 0
            if not isinstance(seen, tuple):
                kvs.append(seen)
                continue
            if len(old) == len(read.positions):
                read, old = ValueRead([], self._next_positions(found, place)), []
                if len(read.positions) * _KEYS_PER_FETCH >= SLICE_KEYS:  # a shorter read is done within its slice
                    yield RangeSlice([], 0, read)
                    self._readable(revision, self.revision)
            wire = self._wire_of(read, len(old))
            kvs.append(wire)
            old.append(wire)
            cost += max(_KEYS_PER_FETCH, len(wire) * SLICE_KEYS // SLICE_BYTES)
            if len(old) == len(read.positions):
                self._adapt_reads(old)
        yield RangeSlice(kvs, max(cost, visited))

    def _next_positions(self, found: list[bytes | Position], at: int) -> list[Position]:
        """The old versions from `at` on that are read together."""
        positions: list[Position] = []
        while at < len(found) and len(positions) < self._read_values:
            seen = found[at]
            if isinstance(seen, tuple):
                positions.append(seen)
            at += 1
        return positions

    def _wire_of(self, read: ValueRead, number: int) -> bytes:
        """Reads it now, unless another thread has. Raises StoreReplaced."""
        wire = None if self.retired else read.wires[number]
        main, sub = read.positions[number]
        return self.pending.wire(main, sub) if wire is None else wire

    def count_slices(self, key: bytes, range_end: bytes, revision: int) -> Iterator[tuple[int, bool]]:
        """Count the keys of a range at a revision: yields parts of the sum, and whether more parts follow.

        The store may change between parts. Raises CompactedRevision or FutureRevision.
        """
        revision = self._readable(revision, self.revision)
        if not range_end:
            yield int(self.index.at(key, revision) is not None), False
            return
        end = None if range_end == b"\0" else range_end
        if self._is_live(revision):
            first, last = self.index.bounds(key, end)
            yield last - first, False
        else:
            yield from self._count_older(key, end, revision)

    # -- writing

    def write(self) -> WriteTxn:
        """Open the only write transaction."""
        assert self._txn is None, "a transaction is open"
        self._txn = WriteTxn(self)
        return self._txn

    def pause_txn(self) -> None:
        """Let others read until `resume_txn`. They do not see the open transaction, if there is one."""
        self.is_hiding = self._txn is not None and self._txn.changed

    def resume_txn(self) -> None:
        self.is_hiding = False

    def abort_txn(self) -> None:
        """Undo the open transaction, if there is one."""
        if self._txn is not None:
            self._txn.abort()

    def end_txn(self, txn: WriteTxn, records: list[Revision]) -> None:
        """Called by WriteTxn: it has ended and written these records."""
        assert self._txn is txn, "the transaction has ended"
        self._txn = None
        if records:
            self.revision = txn.main
            if self.on_commit is not None:
                self.on_commit(records)
            self.batch.add(records)
            self.pending.add(records)
            for number, prev in enumerate(txn.prevs):
                if prev is not None:
                    self.index.old_versions.add(records[number], prev)
        self.values.trim()

    def committed(self, batch: WriteBatch) -> None:
        """The view shows this batch and all earlier ones."""
        if batch.revisions:
            self.pending.stored(batch.revisions[-1])

    def retire(self) -> None:
        """A snapshot is about to replace the view's content. Reads from memory continue to work."""
        self.retired = True
        self.pending.detach()

    # -- compaction (driven by compaction.py)

    def schedule_compaction(self, revision: int) -> None:
        """Refuse reads below `revision` from now on. This is durable with the current batch.

        Raises CompactedRevision, also for the current compaction revision, or FutureRevision.
        """
        if revision <= self.compact_revision:
            raise CompactedRevision(revision, self.compact_revision)
        if revision > self.revision:
            raise FutureRevision(revision, self.revision)
        self.compact_revision = revision
        self.hash_blocks = []
        self.index.old_versions.compact(revision)
        self.batch.put(META_BUCKET, SCHEDULED_COMPACT_KEY, revision_key(revision, 0, False))
        if self.on_compaction is not None:
            self.on_compaction()

    def drop(self, positions: list[Position]) -> None:
        """Remove records from the view that the index has dropped."""
        self.metrics.compacted_records += len(positions)
        unwritten: set[Position] = set()
        if self.batch.revisions and positions:
            first = self.batch.revisions[0].position
            unwritten = {position for position in positions if position >= first}
        if unwritten:
            kept = [record for record in self.batch.revisions if record.position not in unwritten]
            self.batch.revisions[:] = kept
            self.pending.remove(unwritten)
            positions = [position for position in positions if position not in unwritten]
        self.batch.dropped += positions

    def finish_compaction(self, revision: int) -> None:
        """All unreachable records for a compaction at `revision` are removed with the current batch."""
        if revision > self.finished_compact_revision:
            self.finished_compact_revision = revision
            self.batch.put(META_BUCKET, FINISHED_COMPACT_KEY, revision_key(revision, 0, False))
