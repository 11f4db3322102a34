"""The replicated state in memory: a table of revision records, and one of pairs for each bucket.

A snapshot has copies of the tables, which share their rows (table.py). Commits cost the same while it is open.
Invariant: the lock is held for a whole batch and for each read, so no read sees part of a batch.
"""

from __future__ import annotations

import threading
from collections.abc import Iterable, Iterator, Mapping, Sequence

from trimaran.hooks.storage import StoreSize
from trimaran.mvcc.batch import WriteBatch
from trimaran.mvcc.revision import Revision
from trimaran_memory.table import Row, Table


class _Data:
    """Rows are `Revision.fields()`, and (key, value). `bytes` is the size of all keys and values."""

    __slots__ = ("buckets", "bytes", "records")

    def __init__(self) -> None:
        self.records = Table()
        self.buckets: dict[str, Table] = {}
        self.bytes = 0

    def add(self, revisions: Iterable[Revision]) -> None:
        """Add ascending records."""
        rows: list[Row] = [revision.fields() for revision in revisions]
        for row in rows:
            self.bytes += _record_bytes(row)
        if rows and self.records.ends_before(rows[0][:2]):
            self.records.extend(rows)
        else:
            for row in rows:
                self.bytes -= _record_bytes(self.records.set(row[:2], row))

    def drop(self, position: tuple[int, int]) -> None:
        self.bytes -= _record_bytes(self.records.set(position, None))

    def set(self, bucket: str, key: bytes, value: bytes | None) -> None:
        """Set one pair, or delete it (None)."""
        if bucket not in self.buckets:
            self.buckets[bucket] = Table()
        row = None if value is None else (key, value)
        self.bytes += _pair_bytes(row) - _pair_bytes(self.buckets[bucket].set((key,), row))


class StateImage:
    """The contents of a state store, independent of the store that has it open."""

    __slots__ = ("data", "lock")

    def __init__(self) -> None:
        self.data = _Data()
        self.lock = threading.Lock()


class MemoryState:
    __slots__ = ("_image",)

    def __init__(self, image: StateImage | None = None) -> None:
        self._image = image or StateImage()

    def commit(self, batch: WriteBatch) -> None:
        with self._image.lock:
            data = self._image.data
            data.add(batch.revisions)
            for position in batch.dropped:
                data.drop(position)
            for bucket, pairs in batch.pairs.items():
                for key, value in pairs.items():
                    data.set(bucket, key, value)

    def sync(self) -> None:
        """Nothing to do in memory."""

    def get(self, bucket: str, key: bytes) -> bytes | None:
        with self._image.lock:
            row = self._image.data.buckets.get(bucket, Table()).get((key,))
        return None if row is None else row[-1]

    def scan(self, bucket: str) -> list[tuple[bytes, bytes]]:
        with self._image.lock:
            return list(self._image.data.buckets.get(bucket, Table()).rows())

    def revision(self, main: int, sub: int) -> bytes | None:
        with self._image.lock:
            row = self._image.data.records.get((main, sub))
        return None if row is None else row[-1]

    def revisions(self, start: tuple[int, int], limit: int) -> list[Revision]:
        with self._image.lock:
            rows = self._image.data.records.rows_from(start, limit)
        return [_revision(row) for row in rows]

    def size(self) -> StoreSize:
        with self._image.lock:
            return StoreSize(self._image.data.bytes, self._image.data.bytes)

    def snapshot(self) -> MemorySnapshot:
        with self._image.lock:
            return MemorySnapshot(self._image)

    def install(self, buckets: Mapping[str, Iterable[tuple[bytes, bytes]]], revisions: Iterable[Revision]) -> None:
        data = _Data()
        data.add(revisions)
        for bucket, pairs in buckets.items():
            for key, value in pairs:
                data.set(bucket, key, value)
        with self._image.lock:
            self._image.data = data

    def defragment(self) -> None:
        """Nothing to do: deleted data is released immediately."""

    def close(self) -> None:
        """Nothing to release; the owner of the image keeps it."""


class MemorySnapshot:
    """The content at the time when the snapshot was taken."""

    __slots__ = ("_buckets", "_records")

    def __init__(self, image: StateImage) -> None:
        self._records = image.data.records.copy()
        self._buckets = {name: table.copy() for name, table in image.data.buckets.items() if table.pages}

    def buckets(self) -> Sequence[str]:
        return sorted(self._buckets)

    def scan(self, bucket: str) -> Iterator[tuple[bytes, bytes]]:
        return self._buckets.get(bucket, Table()).rows()

    def revisions(self) -> Iterator[Revision]:
        return map(_revision, self._records.rows())

    def close(self) -> None:
        self._records, self._buckets = Table(), {}


def _revision(row: Row) -> Revision:
    # Compiled, this is several times as fast as Revision(*row).
    return Revision(row[0], row[1], row[2], row[3], row[4], row[5], row[6], row[7])


def _record_bytes(row: Row | None) -> int:
    """The size of a record's key and wire form."""
    return 0 if row is None else len(row[2]) + len(row[-1])


def _pair_bytes(row: Row | None) -> int:
    return 0 if row is None else len(row[0]) + len(row[1])
