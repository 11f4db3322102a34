"""The replicated state in LMDB: one transaction per batch, with concurrent reads.

A commit syncs its data, but the page that refers to it only with the next commit or `sync` (MDB_NOMETASYNC). So a power
failure undoes at most the last batch, together with its applied index, and never damages the file. Pages that a reader
may use cannot be reused, so the file grows while a reader is open. Short reads take microseconds. A snapshot that has
made the file grow beyond a limit is ended, and its reader gets an error. `install` and `defragment` write a new file,
which replaces the old one.
"""

from __future__ import annotations

import mmap
import os
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import islice
from pathlib import Path
from struct import error
from typing import Any, Final, TypeVar

import lmdb

from trimaran.disk.space import check_space_to_defragment
from trimaran.hooks.storage import StorageCorruptError, StorageError, StoreSize
from trimaran.mvcc.batch import WriteBatch
from trimaran.mvcc.revision import Revision
from trimaran_lmdb.file import MAP_BYTES, VERIFY_BYTES_MAX, LmdbFile, Opened, StoreKind, rows_of
from trimaran_lmdb.records import (
    Row,
    index_record_of,
    pair_key,
    pair_of,
    pair_row,
    pairs_of,
    position,
    prefix_of,
    revision_of,
    revision_row,
)
from trimaran_support.page_count import PageCount

_T = TypeVar("_T")

#: What a revision takes in its leaf page besides its value: a header, its position and a page number.
_NODE_BYTES: Final = 34
#: How much a snapshot may make the file grow; the size of the state, if that is larger.
SNAPSHOT_GROWTH_BYTES: Final = 1 << 30
_STATE: Final = StoreKind("state", ("revisions", "pairs"))
#: Number of rows that are read, or written to a new file, at a time.
_PAGE_ROWS: Final = 1000
#: Fewer rows are taken once they have this size.
_PAGE_BYTES: Final = 4 << 20


class LmdbState:
    """See trimaran.hooks.storage.StateStore."""

    __slots__ = ("_file", "_growth_bytes", "_snapshots")

    def __init__(
        self,
        folder: Path,
        *,
        map_bytes: int = MAP_BYTES,
        verify_bytes_max: int = VERIFY_BYTES_MAX,
        snapshot_growth_bytes: int = SNAPSHOT_GROWTH_BYTES,
    ) -> None:
        self._file = LmdbFile(folder, _STATE, map_bytes, verify_bytes_max, metasync=False)
        self._growth_bytes = snapshot_growth_bytes
        self._snapshots: list[LmdbSnapshot] = []

    def commit(self, batch: WriteBatch) -> None:
        rows = [revision_row(revision) for revision in batch.revisions]
        with self._file.transaction("committing") as (opened, txn):
            if rows:
                _append(txn, opened.tables["revisions"], rows)
            for main, sub in batch.dropped:
                txn.delete(position(main, sub), db=opened.tables["revisions"])
            for bucket, pairs in batch.pairs.items():
                prefix = prefix_of(bucket)
                for key, value in pairs.items():
                    if value is None:
                        txn.delete(pair_key(prefix, key), db=opened.tables["pairs"])
                    else:
                        txn.put(*pair_row(prefix, key, value), db=opened.tables["pairs"])
        if self._snapshots:
            self._end_snapshots()

    def _end_snapshots(self) -> None:
        for snapshot in list(self._snapshots):
            snapshot.end_if_grown()

    def sync(self) -> None:
        self._file.sync()

    def get(self, bucket: str, key: bytes) -> bytes | None:
        prefix = prefix_of(bucket)
        stored = pair_key(prefix, key)
        with self._file.reading() as found:
            if found is None:
                return None
            opened, txn = found
            value = txn.get(stored, db=opened.tables["pairs"])
            return None if value is None else _read(opened, lambda: pair_of(prefix, stored, bytes(value))[1])

    def scan(self, bucket: str) -> list[tuple[bytes, bytes]]:
        prefix = prefix_of(bucket)
        with self._file.reading() as found:
            if found is None:
                return []
            opened, txn = found
            cursor = txn.cursor(opened.tables["pairs"])
            return _read(opened, lambda: list(pairs_of(prefix, _rows_under(cursor, prefix))))

    def revision(self, main: int, sub: int) -> bytes | None:
        stored = position(main, sub)
        with self._file.reading() as found:
            if found is None:
                return None
            opened, txn = found
            value = txn.get(stored, db=opened.tables["revisions"])
            return None if value is None else _read(opened, lambda: revision_of(stored, bytes(value)).wire)

    def revisions(self, start: tuple[int, int], limit: int) -> list[Revision]:
        return self._records(start, limit, revision_of)

    def index_records(self, start: tuple[int, int], limit: int) -> list[Revision]:
        """The values are still read, one at a time: the checksum of a row covers its key and numbers with them."""
        return self._records(start, limit, index_record_of)

    def read_revisions(self, positions: Sequence[tuple[int, int]]) -> list[bytes | None]:
        keys = [position(main, sub) for main, sub in positions]
        with self._file.reading_unlocked() as found:
            if found is None:
                return [None] * len(keys)
            opened, txn = found
            rows = txn.cursor(opened.tables["revisions"]).getmulti(keys)
            wires = _read(opened, lambda: {key: revision_of(bytes(key), bytes(value)).wire for key, value in rows})
        return [wires.get(key) for key in keys]

    def _records(
        self, start: tuple[int, int], limit: int, decode: Callable[[bytes, bytes], Revision]
    ) -> list[Revision]:
        with self._file.reading() as found:
            if found is None:
                return []
            opened, txn = found
            cursor = txn.cursor(opened.tables["revisions"])
            if not cursor.set_range(position(*start)):
                return []
            return _read(opened, lambda: [decode(*row) for row in islice(rows_of(cursor), limit)])

    def size(self) -> StoreSize:
        with self._file.reading() as found:
            return StoreSize(0, 0) if found is None else _size(*found)

    def snapshot(self) -> LmdbSnapshot:
        return LmdbSnapshot(self._file, self._snapshots, self._growth_bytes)

    def install_bytes(self, buckets: Mapping[str, Iterable[tuple[bytes, bytes]]], revisions: Iterable[Revision]) -> int:
        """The size of the new file. A row that does not fit into a page twice has its own pages."""
        pages = PageCount(mmap.PAGESIZE)
        for _, value in map(revision_row, revisions):
            size = len(value) + _NODE_BYTES
            if 2 * size + _NODE_BYTES < mmap.PAGESIZE:
                pages.add(size)
            else:
                pages.add(_NODE_BYTES, size // mmap.PAGESIZE + 1)
        pages.add_buckets(buckets)
        return pages.size_bytes

    def install(self, buckets: Mapping[str, Iterable[tuple[bytes, bytes]]], revisions: Iterable[Revision]) -> None:
        def fill(env: lmdb.Environment, tables: dict[str, Any]) -> None:
            self._copy_rows(env, tables["revisions"], map(revision_row, revisions), in_order=True)
            for bucket, pairs in buckets.items():
                prefix = prefix_of(bucket)
                # Sorted except for long keys, whose digests may be out of order: appending them would fail.
                self._copy_rows(env, tables["pairs"], (pair_row(prefix, *pair) for pair in pairs), in_order=False)

        self._file.replace(fill)

    def defragment(self) -> None:
        held = self._file.hold()

        def fill(env: lmdb.Environment, tables: dict[str, Any]) -> None:
            with self._file.errors(held.path, "defragmenting"), held.env.begin() as txn:
                check_space_to_defragment(held.path.parent, _size(held, txn).in_use)
                for name, table in held.tables.items():
                    self._copy_rows(env, tables[name], rows_of(txn.cursor(table)), in_order=True)

        try:
            self._file.replace(fill)
        finally:
            self._file.release(held)

    def _copy_rows(self, env: lmdb.Environment, table: Any, rows: Iterator[Row], *, in_order: bool) -> None:
        """Write the rows. Exceptions of their source are raised unchanged."""
        while page := _take(rows, _PAGE_ROWS):
            with self._file.errors(Path(env.path()), "writing"), env.begin(write=True) as txn:
                if in_order:
                    _append(txn, table, page)
                else:
                    txn.cursor(table).putmulti(page)

    def close(self) -> None:
        self._file.close()


class LmdbSnapshot:
    """One read transaction. It is ended by `close`, or by the store if it has made the file grow too much."""

    def __init__(self, file: LmdbFile, open_ones: list[LmdbSnapshot], growth_bytes: int) -> None:
        self._file, self._open_snapshots = file, open_ones
        self._lock = threading.Lock()
        self._ended = ""
        self._opened = opened = file.hold()
        try:
            with file.errors(opened.path, "taking a snapshot"), file.lock:
                self._txn = opened.env.begin()
                # A replaced file may already be deleted, and does not grow any more.
                size = StoreSize(0, 0) if opened.replaced else _size(opened, self._txn)
        except StorageError:
            file.release(opened)
            raise
        self._bytes_max = size.total + max(growth_bytes, size.in_use)
        open_ones.append(self)

    def buckets(self) -> Sequence[str]:
        found: list[str] = []
        at = b""
        while rows := self._page("pairs", at, 1):
            name = rows[0][0].partition(b"\0")[0]
            found.append(name.decode())
            at = name + b"\1"
        return found

    def scan(self, bucket: str) -> Iterator[tuple[bytes, bytes]]:
        prefix = prefix_of(bucket)
        return self._read(lambda: pairs_of(prefix, self._rows("pairs", prefix, prefix)))

    def revisions(self) -> Iterator[Revision]:
        return self._read(lambda: (revision_of(*row) for row in self._rows("revisions", b"", b"")))

    def _read(self, rows: Callable[[], Iterator[Any]]) -> Iterator[Any]:
        try:
            yield from rows()
        except (ValueError, error) as reason:
            raise _corrupt(self._opened, reason) from reason

    def _rows(self, table: str, start: bytes, prefix: bytes) -> Iterator[Row]:
        while rows := self._page(table, start, _PAGE_ROWS):
            for row in rows:
                if not row[0].startswith(prefix):
                    return
                yield row
            start = rows[-1][0] + b"\0"  # the smallest key after it

    def _page(self, table: str, start: bytes, limit: int) -> list[Row]:
        with self._lock:
            if self._ended:
                raise StorageError(self._ended)
            with self._file.errors(self._opened.path, "reading a snapshot"):
                cursor = self._txn.cursor(self._opened.tables[table])
                found = cursor.set_range(start) if start else cursor.first()
                rows = _take(rows_of(cursor), limit) if found else []
        if rows and rows[-1][0] < start:  # the next page would begin before this one, without end
            raise StorageCorruptError(f"{self._opened.path}: the keys of its {table} are out of order")
        return rows

    def end_if_grown(self) -> None:
        """Called by the writer after a commit.

        Snapshots of replaced files are ignored, as they do not make the new one grow.
        """
        size = self._opened.path.stat().st_size if not self._opened.replaced else 0
        if size > self._bytes_max:
            self._end(
                f"{self._opened.path}: a snapshot was aborted because the file grew to {size} bytes while it was open "
                f"(the limit is {self._bytes_max}): take another, or raise snapshot_growth_bytes in [plugins.storage.lmdb]"
            )

    def _end(self, why: str) -> None:
        with self._lock:
            if self._ended:
                return
            self._ended = why
            self._txn.abort()
        if self in self._open_snapshots:
            self._open_snapshots.remove(self)
        self._file.release(self._opened)

    def close(self) -> None:
        self._end(f"{self._opened.path}: this snapshot was closed")


def _take(rows: Iterator[Row], limit: int) -> list[Row]:
    """The next rows: at most `limit`, and no more once they have _PAGE_BYTES."""
    page: list[Row] = []
    size = 0
    for row in islice(rows, limit):
        page.append(row)
        size += len(row[1])
        if size >= _PAGE_BYTES:
            break
    return page


def _append(txn: lmdb.Transaction, table: Any, rows: list[Row]) -> None:
    """Rows after all existing ones fill their pages completely; other rows would split pages in halves."""
    cursor = txn.cursor(table)
    append = not cursor.last() or bytes(cursor.key()) < rows[0][0]
    _, added = cursor.putmulti(rows, append=append)
    if append and added != len(rows):
        raise ValueError(f"{len(rows) - added} of {len(rows)} rows are not in ascending order")


def _rows_under(cursor: lmdb.Cursor, prefix: bytes) -> Iterator[Row]:
    if cursor.set_range(prefix):
        for row in rows_of(cursor):
            if not row[0].startswith(prefix):
                return
            yield row


def _read(opened: Opened, read: Callable[[], _T]) -> _T:
    try:
        return read()
    except (ValueError, error) as reason:
        raise _corrupt(opened, reason) from reason


def _corrupt(opened: Opened, reason: Exception) -> StorageCorruptError:
    return StorageCorruptError(f"{opened.path}: {reason}")


def _size(opened: Opened, txn: lmdb.Transaction) -> StoreSize:
    """The pages of the tables, without LMDB's list of free pages."""
    page_bytes = opened.env.stat()["psize"]
    pages = 3  # two meta pages, and the table of tables
    for table in opened.tables.values():
        stat = txn.stat(table)
        pages += stat["branch_pages"] + stat["leaf_pages"] + stat["overflow_pages"]
    return StoreSize(max(os.stat(opened.path).st_size, pages * page_bytes), pages * page_bytes)
