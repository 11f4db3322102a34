"""The replicated state in SQLite: one transaction per batch, and separate connections for reading.

The writer syncs at checkpoints and on request, not at each commit (synchronous = NORMAL). This is safe because the log
is durable, and a batch that is lost in a power failure contained its applied index. Before the first write (or `sync`,
or snapshot) the file is only read, and nothing on disk changes. Threads: one writer at a time. Short reads share a
connection behind a lock. Each is one complete statement, so it sees one committed state, never waits for the writer and
never delays a checkpoint. Each snapshot has its own connection, with a read transaction while it is open.
`read_revisions` has another one, once there is a writer.
"""

from __future__ import annotations

import os
import sqlite3
import threading
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, TypeVar

from trimaran.hooks.storage import StorageError, StoreSize
from trimaran.mvcc.batch import WriteBatch
from trimaran.mvcc.revision import Revision, in_parts
from trimaran_sqlite import covering, installation, space
from trimaran_sqlite.database import ReadOnlyDatabase, Writer, connect_reader, storage_errors
from trimaran_sqlite.record_reader import NOWHERE, RecordReader, read_records
from trimaran_sqlite.rows import COLUMNS, INDEX_COLUMNS, check_positions, index_records, parameters, records
from trimaran_sqlite.schema import MAIN_MAX, STATE, SUB_BITS, SUB_MAX

#: Rows per statement. Python's sqlite3 releases the interpreter's lock twice per step, and a busy thread returns it 5
#: ms later: row by row, a thousand records took 9 s alongside such a thread. 100 x 7 parameters are below every
#: SQLite's limit of 999.
_ROWS = (100, 10, 1)
#: Records are inserted in parts of as many records as one statement takes, or of this size.
_PART_BYTES = 1024 * 1024
#: The size of a row besides its record, for a key of typical length.
_ROW_BYTES = 96
#: What a dropped record adds to the WAL: at most its page, but neighbours are usually dropped together.
_DROP_BYTES = 1024
#: A commit shrinks the file by a step for so many dropped records, which keeps pace with a compaction of records of up
#: to 4 KB. `reclaim` does the rest.
_DROPS_PER_STEP = 128
_ROW = "(?, ?, ?, ?, ?, ?, ?)"
_INSERTS = {
    rows: f"INSERT INTO revisions ({COLUMNS}) VALUES {', '.join([_ROW] * rows)}"  # noqa: S608 -- own constants
    for rows in _ROWS
}
_DROPS = {rows: f"DELETE FROM revisions WHERE position IN ({', '.join('?' * rows)})" for rows in _ROWS}  # noqa: S608
#: Rows that a snapshot reads at a time; few, because each may have megabytes.
_SNAPSHOT_ROWS = 8
_PUT = "INSERT INTO pairs VALUES (?, ?, ?) ON CONFLICT (bucket, key) DO UPDATE SET value = excluded.value"
_DELETE = "DELETE FROM pairs WHERE bucket = ? AND key = ?"
_SCAN = "SELECT key, value FROM pairs WHERE bucket = ? ORDER BY key"
_PAGE = f"SELECT {COLUMNS} FROM revisions WHERE position >= ? ORDER BY position LIMIT ?"  # noqa: S608
_INDEX_PAGE = f"SELECT {INDEX_COLUMNS} FROM revisions {{}} WHERE position >= ? ORDER BY position LIMIT ?"  # noqa: S608
_UNCOVERED_PAGE = _INDEX_PAGE.format("")
_COVERED_PAGE = _INDEX_PAGE.format(f"INDEXED BY {covering.NAME}")
_ALL = f"SELECT {COLUMNS} FROM revisions ORDER BY position"  # noqa: S608

T = TypeVar("T")


class SqliteState:
    __slots__ = (
        "_appendable",
        "_covering",
        "_lock",
        "_path",
        "_read_only",
        "_reader",
        "_record_reader",
        "_snapshots",
        "_truncation_due",
        "_writer",
    )

    def __init__(self, path: Path) -> None:
        self._path = path
        self._lock = threading.Lock()
        self._writer: Writer | None = None
        self._snapshots: set[SqliteSnapshot] = set()
        #: Whether the files may have shrunk, or the WAL grown unusually, since the last truncating checkpoint.
        self._truncation_due = True
        self._read_only: ReadOnlyDatabase | None = ReadOnlyDatabase(path, STATE)
        self._reader = self._read_only.connection
        self._record_reader = RecordReader(path)
        self._covering = covering.CoveringIndex()
        #: The snapshot for which `install_bytes` has assumed that the stored records are kept. For any other, deleting
        #: some of them could write much more than deleting all. No compaction drops them: see installation.py.
        self._appendable: bytes | None = None

    def _writing(self) -> Writer:
        """The writer. The first call creates the file, or recovers and migrates it; before that it is only read."""
        if self._writer is not None:
            return self._writer
        with self._lock:
            if self._writer is not None:  # a snapshot and the first write may get here together
                return self._writer
            if self._read_only is None:
                raise StorageError(f"{self._path} could not be opened for writing earlier: restart the member")
            # Otherwise SQLite would share the read-only index of the WAL with the writer.
            self._read_only.close()
            self._read_only = None
            self._writer = writer = Writer(self._path, STATE, synchronous="NORMAL")
            with storage_errors(self._path, "opening it"):
                self._reader = connect_reader(self._path)
            return writer

    def commit(self, batch: WriteBatch) -> None:
        writer = self._writing()
        writer.check()
        check_positions(batch.revisions)
        with writer.transaction("committing", _wal_bytes(batch, writer.page_bytes)) as connection:
            _insert(connection, batch.revisions)
            _execute(connection, _DROPS, [main << SUB_BITS | sub for main, sub in batch.dropped])
            for bucket, pairs in batch.pairs.items():
                connection.executemany(_PUT, [(bucket, k, v) for k, v in pairs.items() if v is not None])
                connection.executemany(_DELETE, [(bucket, k) for k, v in pairs.items() if v is None])

        try:
            if batch.dropped:
                self._truncation_due = True
                self._shrink(1 + len(batch.dropped) // _DROPS_PER_STEP)
            self._covering.after_commit(writer, batch.record_bytes)
        except StorageError:
            writer.check()  # the batch is committed; `reclaim` or `defragment` reports an error that is not final

    def reclaim(self) -> bool:
        if self._shrink(1):
            self._truncation_due = True
            return True
        if self._truncation_due and not self._snapshots:  # the file itself shrinks only at a checkpoint
            self._truncation_due = not self._writing().checkpoint("TRUNCATE")
        return False

    def _shrink(self, steps: int) -> bool:
        """Does nothing during a snapshot, which would make the WAL keep every moved page."""
        return not self._snapshots and space.shrink(self._writing(), steps)

    def sync(self) -> None:
        self._writing().sync()

    def get(self, bucket: str, key: bytes) -> bytes | None:
        rows = self._read("SELECT value FROM pairs WHERE bucket = ? AND key = ?", (bucket, key))
        return rows[0][0] if rows else None

    def scan(self, bucket: str) -> list[tuple[bytes, bytes]]:
        return self._read(_SCAN, (bucket,))

    def revision(self, main: int, sub: int) -> bytes | None:
        if not (0 <= main <= MAIN_MAX and 0 <= sub <= SUB_MAX):
            return None
        rows = self._read("SELECT record FROM revisions WHERE position = ?", (main << SUB_BITS | sub,))
        return rows[0][0] if rows else None

    def revisions(self, start: tuple[int, int], limit: int) -> list[Revision]:
        return records(self._path, self._page(_PAGE, start, limit))

    def index_records(self, start: tuple[int, int], limit: int) -> list[Revision]:
        sql = _COVERED_PAGE if self._read(covering.EXISTS, ()) else _UNCOVERED_PAGE
        return index_records(self._path, self._page(sql, start, limit))

    def _page(self, sql: str, start: tuple[int, int], limit: int) -> list[Any]:
        main, sub = start
        if sub > SUB_MAX:
            main, sub = main + 1, 0
        return [] if main > MAIN_MAX else self._read(sql, (main << SUB_BITS | sub, limit))

    def read_revisions(self, positions: Sequence[tuple[int, int]]) -> list[bytes | None]:
        numbers = [
            main << SUB_BITS | sub if 0 <= main <= MAIN_MAX and 0 <= sub <= SUB_MAX else NOWHERE
            for main, sub in positions
        ]
        if self._writer is None:
            # A second connection would create files. A member syncs, and so has a writer, before it serves.
            with storage_errors(self._path, "reading"), self._lock:
                return read_records(self._path, self._reader, numbers)
        return self._record_reader.read(numbers)

    def size(self) -> StoreSize:
        total = 0
        for suffix in ("", "-wal", "-shm"):
            with storage_errors(self._path, "measuring it"), suppress(FileNotFoundError):
                total += os.stat(f"{self._path}{suffix}").st_size
        page_bytes, pages, free = (
            self._read(f"PRAGMA {name}", ())[0][0] for name in ("page_size", "page_count", "freelist_count")
        )
        # Pages that are only in the WAL already belong to the database.
        return StoreSize(max(total, pages * page_bytes), (pages - free) * page_bytes)

    def _read(self, sql: str, parameters: tuple[object, ...]) -> list[Any]:
        try:
            with self._lock:
                return self._reader.execute(sql, parameters).fetchall()
        except (sqlite3.Error, UnicodeDecodeError):
            # Repeat it with error translation, which is too slow for the normal path.
            with storage_errors(self._path, "reading"), self._lock:
                return self._reader.execute(sql, parameters).fetchall()

    def snapshot(self) -> SqliteSnapshot:
        self._truncation_due = True
        return SqliteSnapshot(self._writing().path, self._snapshots)

    def install_bytes(self, buckets: Mapping[str, Iterable[tuple[bytes, bytes]]], revisions: Iterable[Revision]) -> int:
        applied, buckets = installation.identify(buckets)
        with storage_errors(self._path, "estimating the size of a snapshot"):
            peak_bytes, appends = installation.estimate(self._writing(), buckets, revisions)
        self._appendable = applied if appends else None
        return peak_bytes

    def install(self, buckets: Mapping[str, Iterable[tuple[bytes, bytes]]], revisions: Iterable[Revision]) -> None:
        writer = self._writing()
        applied, buckets = installation.identify(buckets)
        appends, self._appendable = applied == self._appendable, None
        rest = _sourced(revisions)
        try:
            with writer.transaction("installing a snapshot", 0) as connection:
                if appends:
                    differing, rest = installation.skip_stored(writer, rest)
                    if differing is not None:
                        connection.execute("DELETE FROM revisions WHERE position >= ?", (differing,))
                else:
                    connection.execute("DELETE FROM revisions")
                connection.execute("DELETE FROM pairs")
                _insert(connection, rest)
                for bucket, pairs in buckets.items():
                    connection.executemany(_PUT, _sourced((bucket, key, value) for key, value in pairs))
        except _SourceError as carrier:
            raise carrier.error from None
        writer.sync()
        writer.checkpoint("PASSIVE")
        try:
            self._covering.create_if_useful(writer)
        except StorageError:
            writer.check()  # the content is installed; `defragment` reports an error that is not final
        self._truncation_due = True

    def defragment(self) -> None:
        writer = self._writing()
        space.defragment(writer, has_readers=bool(self._snapshots))
        if self._covering.create_if_useful(writer):
            writer.checkpoint("TRUNCATE")

    def close(self) -> None:
        self._record_reader.close()
        self._reader.close()
        if self._read_only is not None:
            self._read_only.close()
        if self._writer is not None:
            self._writer.close()


class SqliteSnapshot:
    """One read transaction. The WAL cannot restart while it is open, so it should not stay open for hours."""

    __slots__ = ("_connection", "_open_ones", "_path")

    def __init__(self, path: Path, open_ones: set[SqliteSnapshot] | None = None) -> None:
        """The snapshot is in `open_ones` until it is closed."""
        self._path = path
        self._open_ones = set() if open_ones is None else open_ones
        with storage_errors(path, "taking a snapshot"):
            self._connection = connect_reader(path)
            try:
                self._connection.execute("BEGIN")
                # The transaction sees the state committed at its first read, not at BEGIN.
                self._connection.execute("SELECT count(*) FROM sqlite_master").fetchone()
            except BaseException:
                self._connection.close()
                raise
        self._open_ones.add(self)

    def buckets(self) -> Sequence[str]:
        with storage_errors(self._path, "reading a snapshot"):
            rows = self._connection.execute("SELECT DISTINCT bucket FROM pairs ORDER BY bucket")
            return [bucket for (bucket,) in rows]

    def scan(self, bucket: str) -> Iterator[tuple[bytes, bytes]]:
        with storage_errors(self._path, "reading a snapshot"):
            yield from self._connection.execute(_SCAN, (bucket,))

    def revisions(self) -> Iterator[Revision]:
        with storage_errors(self._path, "reading a snapshot"):
            cursor = self._connection.execute(_ALL)
            while rows := cursor.fetchmany(_SNAPSHOT_ROWS):
                yield from records(self._path, rows)

    def close(self) -> None:
        self._connection.close()
        self._open_ones.discard(self)


class _SourceError(Exception):
    """Wraps an exception of the rows' source, so that it is not treated as a disk error."""

    def __init__(self, error: Exception) -> None:
        super().__init__(error)
        self.error = error


def _sourced(rows: Iterable[T]) -> Iterator[T]:
    try:
        yield from rows
    except Exception as error:
        raise _SourceError(error) from error


def _wal_bytes(batch: WriteBatch, page_bytes: int) -> int:
    """About how much a batch adds to the WAL. Records do not share a page unless they fit into it completely."""
    count = len(batch.revisions)
    size = batch.record_bytes + _ROW_BYTES * count
    per_page = page_bytes * count // size if count else 0
    return (count * page_bytes // per_page if per_page else size) + _DROP_BYTES * len(batch.dropped)


def _insert(connection: sqlite3.Connection, revisions: Iterable[Revision]) -> None:
    """Converts the records part by part: all at once would copy them all, and hold the interpreter's lock meanwhile."""
    for part in in_parts(revisions, _ROWS[0], _PART_BYTES):
        _execute(connection, _INSERTS, parameters(part))


def _execute(connection: sqlite3.Connection, statements: Mapping[int, str], values: list[Any]) -> None:
    """Execute statements for all rows with these values.

    Each statement takes a fixed number of rows; the largest comes first.
    """
    done = 0
    for statement in statements.values():
        size = statement.count("?")
        while len(values) - done >= size:
            connection.execute(statement, values[done : done + size])
            done += size
