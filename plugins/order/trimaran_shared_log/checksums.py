"""Detects damage in a cached state, in any storage backend.

A member saves its state as the snapshot of the whole cluster, so a flipped bit on its disk must not go unnoticed. Each
value ends with a CRC-32C that also covers its location. A record's key ends with another one for the fields of the index, which
are loaded without the values. A sum over the positions of all records, stored with each batch, reveals missing ones.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from struct import Struct
from typing import Final

import google_crc32c

from trimaran.hooks.storage import StateSnapshot, StateStore, StorageCorruptError, index_records, read_revisions
from trimaran.hooks.wrapper import ForwardingSnapshot, ForwardingState
from trimaran.mvcc.batch import WriteBatch
from trimaran.mvcc.revision import Revision

_BUCKET: Final = "stateCacheSum"
_KEY: Final = b"records"
_CRC_BYTES: Final = 4
_POSITION: Final = Struct(">qq")
_FIELDS: Final = Struct(">qqqqq?")

Pairs = Iterable[tuple[bytes, bytes]]


class ChecksummedState(ForwardingState):
    """Its reads raise StorageCorruptError."""

    def __init__(self, inner: StateStore) -> None:
        super().__init__(inner)
        stored = self.get(_BUCKET, _KEY)
        #: None while the store is new, or after an interrupted installation.
        self._sum = None if stored is None else int(stored)
        # The sum of the records that have been read so far, and the last of them.
        self._loaded_sum, self._loaded = 0, (0, 0)
        self._is_loading = True

    def check_loaded(self) -> None:
        """Call this after all records have been read in order, as a member does at startup. Raises StorageCorruptError."""
        self._is_loading = False
        if self._loaded_sum != self._sum:
            raise StorageCorruptError("the state cache does not have all of its records")

    def commit(self, batch: WriteBatch) -> None:
        total = (self._sum or 0) + sum([_weight(each.main, each.sub) for each in batch.revisions])
        total -= sum([_weight(main, sub) for main, sub in batch.dropped])
        sealed = WriteBatch()
        sealed.add([_seal_record(each) for each in batch.revisions])
        sealed.dropped = batch.dropped
        sealed.put(_BUCKET, _KEY, _seal(_place(_BUCKET, _KEY), b"%d" % total))
        for bucket, pairs in batch.pairs.items():
            sealed.pairs[bucket] = {
                key: None if value is None else _seal(_place(bucket, key), value) for key, value in pairs.items()
            }
        self.inner.commit(sealed)
        self._sum = total

    def install(self, buckets: Mapping[str, Pairs], revisions: Iterable[Revision]) -> None:
        weights = [0]

        def records() -> Iterator[Revision]:
            for each in revisions:
                weights[0] += _weight(each.main, each.sub)
                yield _seal_record(each)

        self.inner.install({bucket: _seal_pairs(bucket, pairs) for bucket, pairs in buckets.items()}, records())
        self._sum, self._is_loading = weights[0], False
        self.commit(WriteBatch())  # the sum is known only now
        self.inner.sync()

    def get(self, bucket: str, key: bytes) -> bytes | None:
        return _open_optional(_place(bucket, key), self.inner.get(bucket, key))

    def scan(self, bucket: str) -> Pairs:
        return list(_open_pairs(bucket, self.inner.scan(bucket)))

    def revision(self, main: int, sub: int) -> bytes | None:
        return _open_optional(_POSITION.pack(main, sub), self.inner.revision(main, sub))

    def read_revisions(self, positions: Sequence[tuple[int, int]]) -> Sequence[bytes | None]:
        found = read_revisions(self.inner, positions)
        return [_open_optional(_POSITION.pack(*at), wire) for at, wire in zip(positions, found, strict=True)]

    def revisions(self, start: tuple[int, int], limit: int) -> list[Revision]:
        return self._counted([_open_record(each) for each in self.inner.revisions(start, limit)])

    def index_records(self, start: tuple[int, int], limit: int) -> list[Revision]:
        found = index_records(self.inner, start, limit)
        return self._counted([_open_record(each, has_value=bool(each.wire)) for each in found])

    def _counted(self, records: list[Revision]) -> list[Revision]:
        if self._is_loading:
            self._loaded_sum += sum([_weight(each.main, each.sub) for each in records if each.position > self._loaded])
            self._loaded = max(self._loaded, records[-1].position) if records else self._loaded
        return records

    def snapshot(self) -> StateSnapshot:
        return _ChecksummedSnapshot(self.inner.snapshot())


class _ChecksummedSnapshot(ForwardingSnapshot):
    def buckets(self) -> Sequence[str]:
        return [bucket for bucket in self.inner.buckets() if bucket != _BUCKET]

    def scan(self, bucket: str) -> Iterator[tuple[bytes, bytes]]:
        return _open_pairs(bucket, self.inner.scan(bucket))

    def revisions(self) -> Iterator[Revision]:
        return map(_open_record, self.inner.revisions())


def _weight(main: int, sub: int) -> int:
    """Not linear, so that the errors of different records do not cancel out."""
    return ((main << 24) + sub) ** 2


def _place(bucket: str, key: bytes) -> bytes:
    return bucket.encode() + b"\0" + key


def _checksum(place: bytes, data: bytes) -> bytes:
    return int(google_crc32c.extend(google_crc32c.value(place), data)).to_bytes(_CRC_BYTES)


def _seal(place: bytes, data: bytes) -> bytes:
    return data + _checksum(place, data)


def _open(place: bytes, sealed: bytes) -> bytes:
    data = sealed[:-_CRC_BYTES]
    if sealed[-_CRC_BYTES:] != _checksum(place, data):
        raise StorageCorruptError("the state cache has data with a wrong checksum")
    return data


def _open_optional(place: bytes, sealed: bytes | None) -> bytes | None:
    return None if sealed is None else _open(place, sealed)


def _seal_pairs(bucket: str, pairs: Pairs) -> Iterator[tuple[bytes, bytes]]:
    return ((key, _seal(_place(bucket, key), value)) for key, value in pairs)


def _open_pairs(bucket: str, pairs: Pairs) -> Iterator[tuple[bytes, bytes]]:
    return ((key, _open(_place(bucket, key), value)) for key, value in pairs)


def _seal_record(record: Revision) -> Revision:
    main, sub, key, created, version, lease, tombstone, wire = record.fields()
    key = _seal(_FIELDS.pack(main, sub, created, version, lease, tombstone), key)
    return Revision(main, sub, key, created, version, lease, tombstone, _seal(_POSITION.pack(main, sub), wire))


def _open_record(record: Revision, *, has_value: bool = True) -> Revision:
    main, sub, key, created, version, lease, tombstone, wire = record.fields()
    key = _open(_FIELDS.pack(main, sub, created, version, lease, tombstone), key)
    wire = _open(_POSITION.pack(main, sub), wire) if has_value else b""
    return Revision(main, sub, key, created, version, lease, tombstone, wire)
