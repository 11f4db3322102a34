"""One SQLite file: checks its owner and schema, opens it, writes to it and makes it durable.

Owns creation (a file is built under another name and then renamed, so a file with its final name is always complete),
the check that a file is ours and not newer than this code, migrations, the only writing connection with its
checkpoints, and a way to read a file and its WAL without changing them. Knows nothing of what the tables mean.
Invariants: nothing on disk changes before there is a `Writer`; while SQLite has a database file open in this process,
no other file descriptor for it is opened and closed, because that would release SQLite's POSIX locks (the -wal file has
no locks, so it is an exception); after a failed write the writer refuses all others (a failed fsync must not be
retried).
Source: https://www.sqlite.org/howtocorrupt.html (2.2), https://www.sqlite.org/wal.html (5, read-only databases).
"""

from __future__ import annotations

import os
import sqlite3
import struct
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from trimaran.disk.fsync import fsync_data, fsync_dir, full_fsync, rename_new
from trimaran.file_status import exists
from trimaran.hooks.storage import StorageCorruptError, StorageError, StorageForeignError, StorageUnrecognizedError

if TYPE_CHECKING:
    from sqlite_utils import Database

#: Without the GIL, a cached statement is freed only when the thread that prepared it runs again. Until then, it would keep a
#: connection open that another thread has closed, with its files and its read-only index of the WAL.
_CACHED_STATEMENTS = 0 if "t" in getattr(sys, "abiflags", "") else 128
#: The first version with generated columns, which the table of revisions needs. Debian 11 and RHEL 9 have 3.34, RHEL 8
#: 3.26.
SQLITE_OLDEST = (3, 31)
#: SQLite's default, which the log has, and a state that was created by release 0.2.0 or earlier.
PAGE_BYTES = 4096
_MAGIC = b"SQLite format 3\0"
#: Size of SQLite's header: https://www.sqlite.org/fileformat.html#the_database_header
_HEADER_BYTES = 100
_FORMAT_VERSIONS = slice(18, 20)
_USER_VERSION_AT = 60
_APPLICATION_ID_AT = 68
#: A higher schema version is damage, not that of a newer release.
_VERSION_MAX = 100
#: A checkpoint copies the WAL to the database file when it has about this size. A larger one would delay the syncs of
#: the log on the same disk. This also limits what must be read again after a crash.
_CHECKPOINT_BYTES = 4 << 20
#: The WAL is synced after about this much new data: a longer sync would delay those of the log on the same disk.
_SYNC_BYTES = 1 << 20
#: A WAL above this size (because a long snapshot delayed the checkpoint) is truncated when it restarts.
_WAL_BYTES_KEPT = 16 << 20
#: A WAL is written again in pieces of this size.
_REWRITTEN_BYTES = 1 << 20
#: What one transaction adds to the WAL besides its rows: the inner pages of the trees that it changes.
_TRANSACTION_PAGES = 5
#: The statements are constants, so a missing table or column (SQLITE_ERROR) and a violated constraint mean damage too.
_DAMAGE = (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB, sqlite3.SQLITE_ERROR, sqlite3.SQLITE_CONSTRAINT)


@dataclass(frozen=True, slots=True)
class Schema:
    """The expected schema of a file. Its version is the number of applied migrations, stored in `user_version`.

    `page_bytes` applies to new files. An existing file keeps its own.
    """

    name: str
    application_id: int
    migrations: tuple[Callable[[Database], None], ...]
    page_bytes: int = PAGE_BYTES


@contextmanager
def storage_errors(path: Path, doing: str) -> Iterator[None]:
    """Raise errors of SQLite and the system as those of the storage interface."""
    try:
        yield
    except sqlite3.DatabaseError as error:
        code = getattr(error, "sqlite_errorcode", None)
        # The low byte is the primary error code; the rest has more details.
        # Without a code, it is Python's own report of text that is not UTF-8, where this plugin has written none.
        if isinstance(error, sqlite3.OperationalError) if code is None else code & 0xFF in _DAMAGE:
            raise StorageCorruptError(f"{path}: {error} while {doing}") from error
        raise StorageError(f"{path}: {error} while {doing}") from error
    except UnicodeDecodeError as error:
        # Damaged text, either stored data or part of SQLite's own error message.
        raise StorageCorruptError(f"{path}: {error} while {doing}") from error
    except (sqlite3.Error, OSError, OverflowError) as error:
        raise StorageError(f"{path}: {error} while {doing}") from error


def check_file(path: Path, schema: Schema) -> None:
    """Check the owner of a file without SQLite, which might already change it. The file may be missing.

    Raises StorageForeignError, StorageCorruptError, and StorageError if this Python's SQLite is too old. Do not call
    this while this process has the file open.
    """
    if sqlite3.sqlite_version_info < SQLITE_OLDEST:
        raise StorageError(
            f"{path}: this Python has SQLite {sqlite3.sqlite_version}, but {'.'.join(map(str, SQLITE_OLDEST))} "
            "or newer is required: install a Python that bundles SQLite (`uv python install`), or change --storage"
        )
    with storage_errors(path, "opening it"):
        if exists(path):
            _check_header(path, schema)
        elif exists(_wal(path)):
            # SQLite would apply it to any file with the matching name.
            raise StorageCorruptError(f"{path} is missing, but its -wal exists: restore both, or remove both")


class ReadOnlyDatabase:
    """Reads a file and its WAL without changing them: no recovery, no checkpoint, no new files.

    If there is no file, it behaves like an empty one. Nothing may write to the file meanwhile, in this or another
    process: close this object before creating a `Writer`.
    """

    __slots__ = ("_made_shm", "connection")

    def __init__(self, path: Path, schema: Schema) -> None:
        self._made_shm: Path | None = None
        with storage_errors(path, "opening it"):
            check_file(path, schema)
            try:
                self.connection = self._connect(path, schema)
            except BaseException:
                self._remove_shm()
                raise

    def _connect(self, path: Path, schema: Schema) -> sqlite3.Connection:
        if not exists(path):
            connection = _connect(":memory:")
            _migrate(connection, schema)
            return connection
        connection = self._connect_found(path)
        try:
            _check_version(path, schema, connection.execute("PRAGMA user_version").fetchone()[0])
        except BaseException:
            connection.close()
            raise
        return connection

    def _connect_found(self, path: Path) -> sqlite3.Connection:
        wal, shm = _wal(path), path.with_name(f"{path.name}-shm")
        uri = f"{path.absolute().as_uri()}?mode=ro"
        if not exists(wal) or wal.stat().st_size <= _WAL_HEADER_BYTES:
            return _connect(f"{uri}&immutable=1")
        _check_wal_header(wal)
        if not exists(shm):
            # SQLite requires this file to exist before it can work without it; it never reads it.
            os.close(os.open(shm, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600))
            self._made_shm = shm
        # SQLite builds the index of the WAL in memory, because the one on disk may not be written.
        connection = _connect(f"{uri}&readonly_shm=1")
        try:
            connection.execute("SELECT count(*) FROM sqlite_master").fetchone()
        except sqlite3.OperationalError as error:
            connection.close()
            if error.sqlite_errorcode & 0xFF != sqlite3.SQLITE_READONLY:
                raise
            # Another process is reading the file, so the index belongs to it and needs a recovery.
            connection = _connect(uri)
        except BaseException:
            connection.close()
            raise
        return connection

    def _remove_shm(self) -> None:
        if self._made_shm is not None:
            self._made_shm.unlink(missing_ok=True)
            self._made_shm = None

    def close(self) -> None:
        self.connection.close()
        self._remove_shm()


#: The size of a WAL without content. From a read-only index, SQLite 3.40 retries such a WAL for ten seconds, and fails.
_WAL_HEADER_BYTES = 32
#: The magic number, whose last bit gives the byte order of checksums, and the two halves of the header's checksum.
_WAL_HEADER = struct.Struct(">I20xII")
_WAL_MAGIC = 0x377F0682
#: On macOS, makes syncs flush the disk's cache too, as in disk/fsync.py; no effect elsewhere. Apple's build of SQLite
#: only orders the writes (F_BARRIERFSYNC), so durability needs a sync of our own. That of the WAL is enough, because
#: F_FULLFSYNC also persists all that was synced earlier on the same device (fcntl(2) there).
_FULL_FSYNC = "PRAGMA fullfsync = ON"
#: SQLite's directory for them is the whole process's, and may be missing or full. They hold a statement's journal, one
#: step of a defragmentation, or the sorted keys of an index, all of which are smaller than the member's own index.
_NO_TEMPORARY_FILES = "PRAGMA temp_store = MEMORY"
_SYNC_ERRORS = (sqlite3.SQLITE_IOERR_FSYNC, sqlite3.SQLITE_IOERR_DIR_FSYNC)
#: Allows `PRAGMA incremental_vacuum`. It takes effect only before the first table is created, or with a VACUUM.
_SHRINKABLE = "PRAGMA auto_vacuum = INCREMENTAL"


def _wal(path: Path) -> Path:
    return path.with_name(f"{path.name}-wal")


def _connect(name: str) -> sqlite3.Connection:
    connection = sqlite3.connect(
        name, uri=True, isolation_level=None, check_same_thread=False, cached_statements=_CACHED_STATEMENTS
    )
    connection.execute(_NO_TEMPORARY_FILES)
    return connection


def _vacuumed(path: Path) -> Path:
    return path.with_name(f"{path.name}.vacuum")


def rewrite_wal(path: Path) -> None:
    """Make durable what a reader of the WAL has seen, without changing a byte.

    The previous process may have been killed before a sync, or its sync may have failed. In the second case the kernel
    has marked the pages as clean, and another sync would do nothing. Raises StorageError.
    """
    with storage_errors(path, "syncing the WAL"):
        try:
            fd = os.open(_wal(path), os.O_RDWR | os.O_CLOEXEC)
        except FileNotFoundError:
            return
        try:
            offset = 0
            while piece := os.pread(fd, _REWRITTEN_BYTES, offset):
                offset += os.pwrite(fd, piece, offset)
            fsync_data(fd)
        finally:
            os.close(fd)
        fsync_dir(path.parent)


def connect_reader(path: Path) -> sqlite3.Connection:
    """Open a connection that cannot write. The caller must use it on one thread at a time."""
    connection = _connect(f"{path.absolute().as_uri()}?mode=rw")  # the default mode would recreate a deleted file
    connection.execute("PRAGMA query_only = ON")
    return connection


class Writer:
    """The only connection that writes to a file. Use it on one thread at a time."""

    __slots__ = (
        "_failure",
        "_syncs_commits",
        "_unsynced_bytes",
        "_wal_bytes",
        "_wal_fd",
        "connection",
        "page_bytes",
        "path",
    )

    def __init__(self, path: Path, schema: Schema, synchronous: str) -> None:
        """Create the file, or check and migrate it. `synchronous` is SQLite's setting: NORMAL or FULL."""
        self.path = path
        self._failure: str | None = None
        self._syncs_commits = synchronous == "FULL" and full_fsync() is not None  # see _FULL_FSYNC
        self._wal_fd: int | None = None
        self._wal_bytes = self._unsynced_bytes = 0
        with storage_errors(path, "opening it"):
            check_file(path, schema)
            _fresh(path).unlink(missing_ok=True)  # left by a crash in `_create`, perhaps as a second name of `path`
            if not exists(path):
                _create(path, schema)
            self.connection = _connect(path.absolute().as_uri())
            try:
                self._set_up(schema, "NORMAL" if self._syncs_commits else synchronous)
            except BaseException:
                self.connection.close()
                raise

    def _set_up(self, schema: Schema, synchronous: str) -> None:
        connection = self.connection
        _check_version(self.path, schema, connection.execute("PRAGMA user_version").fetchone()[0])
        mode = connection.execute("PRAGMA journal_mode = WAL").fetchone()[0]
        if mode != "wal":
            raise StorageError(
                f"{self.path}: WAL mode is not supported here (journal mode {mode}): use a local file system"
            )
        connection.execute(f"PRAGMA synchronous = {synchronous}")
        connection.execute(_FULL_FSYNC)
        # Checkpoints are started here, because SQLite ignores errors of its automatic ones, even a failed fsync.
        connection.execute("PRAGMA wal_autocheckpoint = 0")
        # Some builds overwrite every freed page by default, so a compaction would write all that it removes to the WAL.
        connection.execute("PRAGMA secure_delete = FAST")
        connection.execute(f"PRAGMA journal_size_limit = {_WAL_BYTES_KEPT}")
        _migrate(connection, schema)
        self.page_bytes: int = connection.execute("PRAGMA page_size").fetchone()[0]
        # Any read creates the -wal file; then its name must be durable too.
        connection.execute("SELECT count(*) FROM sqlite_master").fetchone()
        _vacuumed(self.path).unlink(missing_ok=True)
        self._wal_fd = os.open(_wal(self.path), os.O_RDONLY | os.O_CLOEXEC)
        fsync_dir(self.path.parent)

    def check(self) -> None:
        if self._failure is not None:
            raise StorageError(
                f"{self._failure} (an earlier failure; the store rejects further writes: restart the member)"
            )

    def fail(self, error: BaseException) -> None:
        self._failure = str(error)

    @contextmanager
    def transaction(self, doing: str, wal_bytes: int) -> Iterator[sqlite3.Connection]:
        """A transaction: all or nothing; then a checkpoint if one is due. `wal_bytes` estimates how much the caller
        writes.

        An error of SQLite is final. An exception raised by the caller inside the block is raised again after a
        rollback.
        """
        self.check()
        connection = self.connection
        try:
            with storage_errors(self.path, doing):
                connection.execute("BEGIN IMMEDIATE")
                try:
                    yield connection
                    connection.execute("COMMIT")
                except BaseException:
                    if connection.in_transaction:
                        connection.execute("ROLLBACK")
                    raise
                self._wrote(wal_bytes)
        except StorageError as error:
            self.fail(error)
            raise

    def rearrange(self, doing: str, script: str, wal_bytes: int) -> None:
        """Run statements that leave the content unchanged, in one transaction. Only a failed sync is final."""
        with self._rearranging(doing):
            self.connection.executescript(f"BEGIN IMMEDIATE; {script}; COMMIT")
        self._wrote(wal_bytes)

    @contextmanager
    def _rearranging(self, doing: str) -> Iterator[None]:
        self.check()
        with storage_errors(self.path, doing):
            try:
                yield
            except sqlite3.Error as error:
                if getattr(error, "sqlite_errorcode", None) in _SYNC_ERRORS:
                    self.fail(StorageError(f"{self.path}: {error} while {doing}"))
                if self.connection.in_transaction:
                    self.connection.execute("ROLLBACK")
                raise

    def _wrote(self, wal_bytes: int) -> None:
        wal_bytes += _TRANSACTION_PAGES * self.page_bytes
        self._wal_bytes += wal_bytes
        self._unsynced_bytes += wal_bytes
        if self._syncs_commits:
            self.sync()
        if self._wal_bytes >= _CHECKPOINT_BYTES:
            self.checkpoint("PASSIVE")
        elif self._unsynced_bytes >= _SYNC_BYTES:
            self.sync()

    def numbers(self, query: str, *parameters: int) -> tuple[int, ...]:
        """The first row of a query for integers; empty if there is none."""
        self.check()
        with storage_errors(self.path, "reading"):
            rows = self.connection.execute(query, parameters).fetchall()
        return tuple(rows[0]) if rows else ()

    def used_bytes(self) -> int:
        """The size of the pages that are not free."""
        return (self.numbers("PRAGMA page_count")[0] - self.numbers("PRAGMA freelist_count")[0]) * self.page_bytes

    def checkpoint(self, mode: str) -> bool:
        """Copy the WAL to the database file, as far as readers allow, and sync both. Never waits for a reader.

        Returns False if a reader has prevented a TRUNCATE.
        """
        self.check()
        try:
            with storage_errors(self.path, "checkpointing"):
                self.connection.execute("PRAGMA busy_timeout = 0")
                busy = self.connection.execute(f"PRAGMA wal_checkpoint({mode})").fetchone()[0]
                self.connection.execute("PRAGMA busy_timeout = 5000")
        except StorageError as error:
            self.fail(error)
            raise
        self._wal_bytes = self._unsynced_bytes = 0
        return not busy

    def sync(self) -> None:
        """Make all previous transactions durable: their data is in the synced database file or in the WAL."""
        self.check()
        assert self._wal_fd is not None, "sync of a closed writer"
        try:
            with storage_errors(self.path, "syncing the WAL"):
                fsync_data(self._wal_fd)
        except StorageError as error:
            self.fail(error)
            raise
        self._unsynced_bytes = 0

    def vacuum(self) -> None:
        """Rewrite the file without its free pages, and so that it can shrink in steps from now on.

        A failure (such as a full disk) leaves it unchanged. Only a failed sync is final.
        These are the two steps of a plain VACUUM, but with the copy beside the file.
        """
        copy = _vacuumed(self.path).absolute()
        with self._rearranging("defragmenting"):
            try:
                copy.touch(0o600)
                self.connection.executescript(_SHRINKABLE)
                self.connection.execute("VACUUM INTO CAST(? AS TEXT)", (bytes(copy),))
                with closing(connect_reader(copy)) as source:
                    source.backup(self.connection)
            finally:
                copy.unlink(missing_ok=True)
        self.checkpoint("TRUNCATE")

    def close(self) -> None:
        if self._wal_fd is not None:
            os.close(self._wal_fd)
            self._wal_fd = None
        self.connection.close()


def _fresh(path: Path) -> Path:
    return path.with_name(f"{path.name}.new")


def _create(path: Path, schema: Schema) -> None:
    """Raises FileExistsError rather than replace a database."""
    fresh = _fresh(path)
    # SQLite gives its additional files the same mode as the database file.
    os.close(os.open(fresh, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600))
    connection = _connect(fresh.absolute().as_uri())
    try:
        connection.execute(f"PRAGMA page_size = {schema.page_bytes}")
        connection.execute(_SHRINKABLE)
        connection.execute("PRAGMA journal_mode = MEMORY")
        connection.execute("PRAGMA synchronous = FULL")
        connection.execute(_FULL_FSYNC)
        connection.execute(f"PRAGMA application_id = {schema.application_id}")
        _migrate(connection, schema)
    finally:
        connection.close()
    rename_new(fresh, path)
    fsync_dir(path.parent)


def _check_header(path: Path, schema: Schema) -> None:
    """Check the owner of a file without SQLite, which might already change it (recovery of a WAL)."""
    with path.open("rb") as file:
        header = file.read(_HEADER_BYTES)
    application_id = int.from_bytes(header[_APPLICATION_ID_AT : _APPLICATION_ID_AT + 4], "big")
    is_writable = set(header[_FORMAT_VERSIONS]) <= {1, 2}
    if not header.startswith(_MAGIC) or not is_writable or application_id != schema.application_id:
        raise StorageUnrecognizedError(
            f"{path} is not a trimaran {schema.name} file: move it elsewhere or choose another directory"
        )
    _check_version(path, schema, int.from_bytes(header[_USER_VERSION_AT : _USER_VERSION_AT + 4], "big"))


def _check_wal_header(path: Path) -> None:
    """A read-only connection would retry a damaged header for ten seconds, and then report a locking problem.

    The header is synced before the first frame is written. Source: https://www.sqlite.org/fileformat.html (4.1, 4.2).
    """
    with storage_errors(path, "opening it"):
        if not exists(path) or path.stat().st_size <= _WAL_HEADER.size:
            return
        with path.open("rb") as file:
            header = file.read(_WAL_HEADER.size)
    magic, *stored = _WAL_HEADER.unpack(header)
    first = second = 0
    for one, other in struct.iter_unpack(">II" if magic & 1 else "<II", header[:-8]):
        first = (first + one + second) & 0xFFFFFFFF
        second = (second + other + first) & 0xFFFFFFFF
    if magic & ~1 != _WAL_MAGIC or stored != [first, second]:
        raise StorageCorruptError(f"{path}: its header is damaged")


def _check_version(path: Path, schema: Schema, version: int) -> None:
    known = len(schema.migrations)
    if not 0 <= version <= _VERSION_MAX:
        raise StorageUnrecognizedError(f"{path} has the invalid schema version {version}")
    if version > known:
        raise StorageForeignError(
            f"{path} has schema version {version}; this plugin supports up to {known}: use the newer release"
        )


def _migrate(connection: sqlite3.Connection, schema: Schema) -> None:
    """Apply the missing migrations, each in one transaction together with its number."""
    version: int = connection.execute("PRAGMA user_version").fetchone()[0]
    for number, migration in enumerate(schema.migrations[version:], start=version + 1):
        connection.execute("BEGIN IMMEDIATE")
        try:
            from sqlite_utils import Database  # only for a new or older file, because it loads click and dateutil

            migration(Database(connection))
            connection.execute(f"PRAGMA user_version = {number}")
            connection.execute("COMMIT")
        except BaseException:
            if connection.in_transaction:
                connection.execute("ROLLBACK")
            raise


def run_all(database: Database, statements: Sequence[str]) -> None:
    for statement in statements:
        database.execute(statement)
