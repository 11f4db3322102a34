"""The state store of `ordered_storage`, and its snapshots. Implements trimaran.hooks.storage.StateStore."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing
from itertools import chain, islice
from typing import Final

from trimaran.hooks.storage import StorageCorruptError, StorageError, StoreSize
from trimaran.mvcc.batch import WriteBatch
from trimaran.mvcc.revision import Revision
from trimaran_support.ordered.folders import Folders
from trimaran_support.ordered.rows import (
    PAIRS,
    RECORDS,
    Encoding,
    Row,
    bucket_of,
    bucket_range,
    record_key,
    record_of,
    record_row,
)

#: A scan reads pages of up to this many rows. After large rows it asks for fewer, to stay near the number of bytes.
_FIRST_PAGE_ROWS, _PAGE_ROWS = 4, 64
_PAGE_BYTES: Final = 4 << 20


class Snapshot:
    """One view of the database. Implements trimaran.hooks.storage.StateSnapshot."""

    def __init__(self, folders: Folders, encoding: Encoding) -> None:
        self._encoding, self._opened = encoding, ExitStack()
        self._read = self._opened.enter_context(folders.view())

    def rows(self, start: bytes, end: bytes) -> Iterator[Row]:
        limit = _FIRST_PAGE_ROWS
        while len(page := self._read(start, end, limit)) == limit:
            yield from page
            start, largest = self._encoding.after(page[-1][0]), max(len(value) for _, value in page)
            limit = min(4 * limit, _PAGE_ROWS, _PAGE_BYTES // (largest + 1) + 1)
        yield from page

    def row(self, key: bytes) -> Row | None:
        return next(iter(self._read(key, self._encoding.after(key), 1)), None)

    def wire(self, main: int, sub: int) -> bytes | None:
        row = self.row(record_key(main, sub))
        return None if row is None else record_of(row).wire

    def buckets(self) -> list[str]:
        names, start = [], PAIRS[0]
        while page := self._read(start, PAIRS[1], 1):
            names.append(bucket_of(page[0][0]))
            start = bucket_range(names[-1])[1]
        return names

    def scan(self, bucket: str) -> Iterator[Row]:
        return self._encoding.pairs_of(self.rows(*bucket_range(bucket)))

    def revisions(self, start: tuple[int, int] = (0, 0)) -> Iterator[Revision]:
        return map(record_of, self.rows(record_key(*start), RECORDS[1]))

    def close(self) -> None:
        self._read = _closed  # a library may close a cursor only when nothing refers to it
        self._opened.close()


def _closed(_start: bytes, _end: bytes, _limit: int) -> Sequence[Row]:
    raise StorageError("the snapshot is closed")


class _Usage:
    """Counts the bytes of the live rows, so that a compaction frees quota whatever the library does with its files.

    The count is not stored, so it is also right for a folder that another program has written.
    """

    def __init__(self) -> None:
        self.in_use = 0
        #: Pairs are few, and each commit replaces some. This saves reading them.
        self._pair_bytes: dict[bytes, int] = {}

    def add(self, row: Row) -> Row:
        key, size = row[0], len(row[0]) + len(row[1])
        if key < RECORDS[0]:
            self.remove_pair(key)
            self._pair_bytes[key] = size
        self.in_use += size
        return row

    def remove_pair(self, key: bytes) -> None:
        self.in_use -= self._pair_bytes.pop(key, 0)


class OrderedState:
    def __init__(self, folders: Folders, encoding: Encoding) -> None:
        self._folders, self._encoding, self._usage = folders, encoding, _Usage()
        try:
            self._count()
        except BaseException:
            self.close()
            raise

    def _count(self) -> None:
        try:
            with closing(self.snapshot()) as view:
                for row in chain(view.rows(*PAIRS), view.rows(*RECORDS)):
                    self._usage.add(row)
        except StorageCorruptError:  # the reader of that row gets the error; a salvage can still read the others
            self._usage.in_use = self._folders.file_bytes()

    def commit(self, batch: WriteBatch) -> None:
        added = [record_row(record) for record in batch.revisions]
        deleted_pairs = []
        for bucket, pairs in batch.pairs.items():
            added += [self._encoding.pair_row(bucket, key, value) for key, value in pairs.items() if value is not None]
            deleted_pairs += [self._encoding.pair_key(bucket, key) for key, value in pairs.items() if value is None]
        dropped = {record_key(*position) for position in batch.dropped}
        dropped_bytes = self._bytes_of(dropped)
        self._folders.write({**dict(added), **dict.fromkeys(chain(deleted_pairs, dropped))})
        for row in added:
            self._usage.add(row)
        for key in deleted_pairs:
            self._usage.remove_pair(key)
        self._usage.in_use -= dropped_bytes

    def _bytes_of(self, keys: set[bytes]) -> int:
        if not keys:
            return 0
        with closing(self.snapshot()) as view:
            return sum(len(key) + len(value) for key, value in filter(None, map(view.row, sorted(keys))))

    def sync(self) -> None:
        self._folders.sync()

    def install(self, buckets: Mapping[str, Iterable[Row]], revisions: Iterable[Revision]) -> None:
        pairs = (self._encoding.pair_row(bucket, *pair) for bucket, pairs in buckets.items() for pair in pairs)
        self._replace(chain(pairs, map(record_row, revisions)))

    def defragment(self) -> None:
        self._folders.check_space_to_copy(self._usage.in_use)
        with closing(self.snapshot()) as view:
            self._replace(chain(view.rows(*PAIRS), view.rows(*RECORDS)))

    def _replace(self, rows: Iterable[Row]) -> None:
        usage = _Usage()
        self._folders.replace(map(usage.add, rows))
        self._usage = usage

    def snapshot(self) -> Snapshot:
        return Snapshot(self._folders, self._encoding)

    def get(self, bucket: str, key: bytes) -> bytes | None:
        with closing(self.snapshot()) as view:
            row = view.row(self._encoding.pair_key(bucket, key))
        return None if row is None else self._encoding.pair_of(row)[1]

    def scan(self, bucket: str) -> list[Row]:
        with closing(self.snapshot()) as view:
            return list(view.scan(bucket))

    def revision(self, main: int, sub: int) -> bytes | None:
        return self.read_revisions([(main, sub)])[0]

    def read_revisions(self, positions: Sequence[tuple[int, int]]) -> list[bytes | None]:
        with closing(self.snapshot()) as view:
            return [view.wire(*position) for position in positions]

    def revisions(self, start: tuple[int, int], limit: int) -> list[Revision]:
        with closing(self.snapshot()) as view:
            return list(islice(view.revisions(start), limit))

    def size(self) -> StoreSize:
        in_use = self._usage.in_use
        return StoreSize(max(self._folders.file_bytes(), in_use), in_use)

    def close(self) -> None:
        self._folders.close()
