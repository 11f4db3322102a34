"""The layer between the kernel and a state store on disk, above its wrappers: it verifies everything that is read.

It stores checksums in a bucket of its own, in the same batch as the data, so it works with any storage plugin. A state
without them (state/checksum_summary.py) is trusted once: its first complete read computes them.

Threads. The checksums in memory change before a commit, so a concurrent read finds those of whatever it sees. A read
that fails is repeated while no write is in progress; only then is the state damaged.
Invariants: no read returns data that differs from what was written; no snapshot of a damaged state is read to its end.
"""

from __future__ import annotations

import struct
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from functools import partial
from typing import Final, TypeVar

from trimaran.hooks.storage import (
    StateSnapshot,
    StateStore,
    StorageCorruptError,
    StoreSize,
    index_records,
    install_bytes,
    read_revisions,
    reclaim,
)
from trimaran.mvcc.batch import WriteBatch
from trimaran.mvcc.checksums import BucketChecksums, RecordChecksums
from trimaran.mvcc.errors import ChecksumError
from trimaran.mvcc.pending import Pending
from trimaran.mvcc.revision import Revision, in_parts
from trimaran.mvcc.values import key_of
from trimaran.state import meta
from trimaran.state.checksum_summary import BUCKET, INSTALLING, KEY, Summary, needs_checksums, read_checksums
from trimaran.state.cluster_version import VERSION_KEY

T = TypeVar("T")
Pairs = Iterable[tuple[bytes, bytes]]

#: Records per call of the compiled code, which does not let other threads run.
_PART_RECORDS: Final = 1_000
#: The same for records that are read only to be verified. They may be large.
_PASSING_RECORDS: Final = 128
_PASSING_BYTES: Final = 1024 * 1024
#: A damaged store may return values of any type and size.
_INVALID: Final = (ChecksumError, TypeError, OverflowError, UnicodeDecodeError, struct.error)
_BUCKET_NAME_BYTES_MAX: Final = 255


class CheckedState:
    """A StateStore. Its methods raise StorageCorruptError. `always`: store checksums at any cluster version.

    Attributes:
        damage: the first such error, or another reason not to trust this state. May be set on any thread.
    """

    def __init__(self, inner: StateStore, *, always: bool = False) -> None:
        self.inner = inner
        self.damage: Exception | None = None
        self._always = always
        self._writing = threading.RLock()
        #: Held briefly, to use `_records`.
        self._lock = threading.Lock()
        self._is_open = False
        self._reset(Summary(), RecordChecksums((), 0))

    def _reset(self, summary: Summary, records: RecordChecksums) -> None:
        self._summary, self._records = summary, records
        self._buckets: dict[str, BucketChecksums] = {}
        #: The newest record that reads must see.
        self._stored = records.last
        #: Where the first pass over the records continues; None after its end.
        self._unread: tuple[int, int] | None = (0, 0)
        #: Whether the store has the checksums, and whether its cluster version needs them.
        self._has_checksums = self._needs_checksums = False
        #: The encoded summary that the store must have; None if it has none, or after a failed write.
        self._written: bytes | None = None

    def _open(self) -> None:
        if not self._is_open:
            found = read_checksums(self.inner.scan, always=self._always)
            self._reset(*(found or (Summary(), RecordChecksums((), 0))))
            self._has_checksums = found is not None
            self._written = None if found is None else self._summary.encode()
            self._note_version(dict(self._scan(meta.BUCKET)).get(VERSION_KEY))
            self._is_open = True

    def _note_version(self, stored_version: bytes | None) -> None:
        self._needs_checksums = self._always or needs_checksums(stored_version)

    @contextmanager
    def noting_damage(self) -> Iterator[None]:
        try:
            yield
        except StorageCorruptError as error:
            self.damage = self.damage or error
            raise
        except ChecksumError as error:
            damage = StorageCorruptError(f"the state is damaged: {error}")
            self.damage = self.damage or damage
            raise damage from error

    def _exclusively(self, read: Callable[[], T]) -> T:
        with self._writing, self.noting_damage(), _validating():
            self._open()
            return read()

    def _concurrently(self, read: Callable[[], T]) -> T:
        if self._unread is None:
            try:
                return read()
            except (*_INVALID, StorageCorruptError):
                pass  # a write may have overtaken it
        return self._exclusively(read)

    # Pairs.

    def get(self, bucket: str, key: bytes) -> bytes | None:
        return dict(self.scan(bucket)).get(key)

    def scan(self, bucket: str) -> list[tuple[bytes, bytes]]:
        return self._exclusively(partial(self._scan, bucket))

    def _scan(self, bucket: str) -> list[tuple[bytes, bytes]]:
        pairs = list(self.inner.scan(bucket))
        checksums = BucketChecksums(pairs)
        if not self._has_checksums and bucket not in self._buckets:
            self._summary.set_bucket(bucket, checksums.total)
        self._summary.check_bucket(bucket, checksums.total)
        self._buckets[bucket] = checksums
        return pairs

    # Records.

    def revision(self, main: int, sub: int) -> bytes | None:
        return self._concurrently(lambda: self._verified([(main, sub)], [self.inner.revision(main, sub)]))[0]

    def read_revisions(self, positions: Sequence[tuple[int, int]]) -> Sequence[bytes | None]:
        return self._concurrently(lambda: self._verified(positions, read_revisions(self.inner, positions)))

    def _verified(self, positions: Sequence[tuple[int, int]], wires: Sequence[bytes | None]) -> Sequence[bytes | None]:
        self._finish_first_pass()
        with self._lock:
            for (main, sub), wire in zip(positions, wires, strict=True):
                if wire is not None:
                    self._records.verify_value(main, sub, wire)
        return wires

    def revisions(self, start: tuple[int, int], limit: int) -> list[Revision]:
        return self._concurrently(partial(self._page, start, limit, has_values=True))

    def index_records(self, start: tuple[int, int], limit: int) -> list[Revision]:
        return self._concurrently(partial(self._page, start, limit, has_values=False))

    def _page(self, start: tuple[int, int], limit: int, *, has_values: bool) -> list[Revision]:
        if start != self._unread:
            self._finish_first_pass()
        stored, is_first = self._stored, self._unread is not None
        has_values = has_values or (is_first and not self._has_checksums)
        records = self.inner.revisions(start, limit) if has_values else index_records(self.inner, start, limit)
        is_end = len(records) < limit
        with self._lock:
            if not is_first:
                self._records.verify(start, records, stored, is_end=is_end, has_values=has_values)
            elif not self._has_checksums:
                _adopt(self._records, records)
                self._stored = self._records.last
            else:
                self._records.load(start, records, is_end=is_end, has_values=has_values)
        if is_first:
            self._unread = None if is_end else _after(records, start)
        return records

    def _finish_first_pass(self) -> None:
        while self._unread is not None:
            self._page(self._unread, _PASSING_RECORDS, has_values=False)

    def first_pass(self) -> tuple[bytes, bytes] | None:
        """The arguments of `skip_first_pass` for the next run; None if there are none. No write may be in progress."""
        with self._lock:
            if self._written is None or self._unread is not None or self.damage is not None:
                return None
            return self._written + self._records.layout(), self._records.stale_entries()

    def skip_first_pass(self, fingerprint: bytes, stale_entries: bytes) -> bool:
        """False if the state has changed since `first_pass`. Otherwise only reading all records shows a missing one."""

        def skip() -> bool:
            if self._written is None or self._unread != (0, 0) or fingerprint != self._written + self._records.layout():
                return False
            self._records.restore(stale_entries)
            self._unread = None
            return True

        return self._exclusively(skip)

    # Writing.

    def commit(self, batch: WriteBatch) -> None:
        with self._writing, self.noting_damage():
            self._exclusively(partial(self._prepare, batch))
            self._follow(batch)
            checked = WriteBatch()
            checked.revisions, checked.dropped = batch.revisions, batch.dropped
            checked.record_bytes = batch.record_bytes
            checked.pairs = {**batch.pairs, **({BUCKET: changes} if (changes := self._changes()) else {})}
            self._written = None
            self.inner.commit(checked)
            self._written = changes.get(KEY)
            self._stored, self._has_checksums = self._records.last, self._needs_checksums

    def _prepare(self, batch: WriteBatch) -> None:
        """Read what the batch's checksums depend on."""
        self._finish_first_pass()
        if VERSION_KEY in batch.pairs.get(meta.BUCKET, ()):
            self._note_version(batch.pairs[meta.BUCKET][VERSION_KEY])
        buckets = list(batch.pairs)
        if self._needs_checksums and not self._has_checksums:
            with closing(self.inner.snapshot()) as snapshot:
                buckets += _bucket_names(snapshot)
        for bucket in buckets:
            if bucket not in self._buckets and bucket != BUCKET:
                self._scan(bucket)

    def _changes(self) -> dict[bytes, bytes | None]:
        """The changes to the bucket that has the checksums."""
        if self._needs_checksums:
            blocks = self._records.take_changes() if self._has_checksums else self._records.take_all()
            return {KEY: self._summary.encode(), **blocks}
        self._records.forget_changes()
        return {key: None for key, _ in self.inner.scan(BUCKET)} if self._has_checksums else {}

    def _follow(self, batch: WriteBatch) -> None:
        summary, records = self._summary, self._records
        for bucket, pairs in batch.pairs.items():
            self._buckets[bucket].change(pairs)
            summary.set_bucket(bucket, self._buckets[bucket].total)
        with self._lock:
            records.tidy()
        for at in range(0, max(len(batch.revisions), len(batch.dropped)), _PART_RECORDS):
            with self._lock:
                records.add(batch.revisions[at : at + _PART_RECORDS])
                records.drop(batch.dropped[at : at + _PART_RECORDS])
        summary.records = records.total

    def sync(self) -> None:
        with self._writing, self.noting_damage():
            self.inner.sync()
            if self._exclusively(lambda: self._needs_checksums and not self._has_checksums):
                self.commit(WriteBatch())
                self.inner.sync()

    def install(self, buckets: Mapping[str, Pairs], revisions: Iterable[Revision]) -> None:
        content = _Installation({name: list(pairs) for name, pairs in buckets.items() if name != BUCKET})
        version = dict(content.pairs.get(meta.BUCKET, ())).get(VERSION_KEY)
        checksums = {BUCKET: content.checksums()} if self._always or needs_checksums(version) else {}
        with self._writing, self.noting_damage():
            self._written = None
            self.inner.install({**content.pairs, **checksums}, content.passing(revisions))
            with self._lock:
                self._reset(content.summary, content.records)
            self._buckets, self._unread, self._is_open = content.buckets, None, True
            self._has_checksums = content.has_checksums
            self._written = content.summary.encode() if content.has_checksums else None
            self._note_version(version)
            if checksums and not content.has_checksums:
                self.sync()

    # The whole state.

    def verify(self) -> None:
        """Read everything that has a checksum. Unlike a snapshot, this changes nothing on disk."""
        for bucket in self._exclusively(lambda: sorted(self._summary.buckets)):
            self.scan(bucket)
        start, more = (0, 0), self._has_checksums
        while more:
            records, more = Pending(self).page(start, _PART_RECORDS)
            start = _after(records, start)

    @property
    def has_checksums(self) -> bool:
        """Valid after any read."""
        return self._has_checksums

    def snapshot(self) -> StateSnapshot:
        with self._writing, self.noting_damage():
            return _CheckedSnapshot(self.inner.snapshot(), self, self._written, always=self._always)

    def size(self) -> StoreSize:
        with self.noting_damage():
            return self.inner.size()

    def defragment(self) -> None:
        with self.noting_damage():
            self.inner.defragment()

    def install_bytes(self, buckets: Mapping[str, Pairs], revisions: Iterable[Revision]) -> int | None:
        with self.noting_damage():
            return install_bytes(self.inner, buckets, revisions)

    def reclaim(self) -> bool:
        with self.noting_damage():
            return reclaim(self.inner)

    def close(self) -> None:
        self.inner.close()


@contextmanager
def _validating() -> Iterator[None]:
    try:
        yield
    except ChecksumError:
        raise
    except _INVALID as error:
        raise ChecksumError(f"the store returned invalid data ({error})") from error


def _bucket_names(snapshot: StateSnapshot) -> Sequence[str]:
    """A damaged store may list a name that it would reject as an argument."""
    names = snapshot.buckets()
    for name in names:
        if not 0 < len(bytes(name, "utf-8")) <= _BUCKET_NAME_BYTES_MAX:
            raise ChecksumError(f"invalid bucket name {name!r}")
    return names


def _after(records: list[Revision], start: tuple[int, int]) -> tuple[int, int]:
    return (records[-1].main, records[-1].sub + 1) if records else start


def _adopt(checksums: RecordChecksums, records: list[Revision]) -> None:
    """Without checksums, damage can still show as a difference between the two copies of a key."""
    try:
        for record in records:
            if key_of(record.wire) != record.key:
                raise ValueError(f"revision {record.main}.{record.sub} has two different keys")
        checksums.add(records)
    except (ValueError, IndexError) as error:
        raise ChecksumError(str(error)) from error


class _Installation:
    """The checksums of new content. They are installed with it if the store reads the records first."""

    def __init__(self, pairs: dict[str, list[tuple[bytes, bytes]]]) -> None:
        self.pairs = pairs
        self.buckets = {name: BucketChecksums(each) for name, each in pairs.items()}
        self.records = RecordChecksums((), 0)
        self.summary = Summary()
        for name, checksums in self.buckets.items():
            self.summary.set_bucket(name, checksums.total)
        self.has_checksums = self._has_passed = False

    def passing(self, revisions: Iterable[Revision]) -> Iterator[Revision]:
        for part in in_parts(revisions, _PASSING_RECORDS, _PASSING_BYTES):
            self.records.add(part)
            yield from part
        self.summary.records, self._has_passed = self.records.total, True

    def checksums(self) -> Iterator[tuple[bytes, bytes]]:
        self.has_checksums = self._has_passed
        yield KEY, self.summary.encode() if self.has_checksums else INSTALLING
        if self.has_checksums:
            yield from self.records.take_all().items()


class _CheckedSnapshot:
    """Uses the checksums in the snapshot itself, whose summary must be `written` if that is known.

    Missing data shows only at the end of an iteration.
    """

    def __init__(self, inner: StateSnapshot, state: CheckedState, written: bytes | None, *, always: bool) -> None:
        self._inner = inner
        self._state = state
        self._written = written
        self._always = always
        self._summaries: list[Summary | None] = []

    def _read(self) -> tuple[Summary, RecordChecksums] | None:
        found = read_checksums(self._inner.scan, always=self._always)
        if self._written is not None and (found is None or found[0].encode() != self._written):
            raise ChecksumError("the stored checksums are not those that were last written")
        return found

    @contextmanager
    def _reading(self) -> Iterator[Summary | None]:
        self._check_trusted()
        with self._state.noting_damage(), _validating():
            if not self._summaries:
                found = self._read()
                self._summaries.append(None if found is None else found[0])
            yield self._summaries[0]

    def _check_trusted(self) -> None:
        if self._state.damage is not None:
            raise StorageCorruptError(str(self._state.damage))

    def buckets(self) -> Sequence[str]:
        with self._reading() as summary:
            listed = {*_bucket_names(self._inner)} - {BUCKET}
            if summary is None:
                return sorted(listed)
            # The store's list is not verified: it may have empty buckets, and names from a damaged index.
            for bucket in sorted(listed - summary.buckets.keys()):
                summary.check_bucket(bucket, BucketChecksums(self._inner.scan(bucket)).total)
            return sorted(summary.buckets)

    def scan(self, bucket: str) -> Iterator[tuple[bytes, bytes]]:
        with self._reading() as summary:
            pairs = list(self._inner.scan(bucket))
            if summary is not None:
                summary.check_bucket(bucket, BucketChecksums(pairs).total)
        return iter(pairs)

    def revisions(self) -> Iterator[Revision]:
        with self._reading():
            found, start = self._read(), (0, 0)
            for part in in_parts(self._inner.revisions(), _PASSING_RECORDS, _PASSING_BYTES):
                self._check_trusted()
                if found is not None:
                    found[1].load(start, part, is_end=False, has_values=True)
                    start = _after(part, start)
                yield from part
            self._check_trusted()
            if found is not None:
                found[1].load(start, [], is_end=True, has_values=True)

    def close(self) -> None:
        self._inner.close()
