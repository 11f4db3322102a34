"""The LMDB file of one store: finds, checks, opens, writes and replaces it, and makes it durable.

Owns the names (`state-1.mdb`; a file that replaces all earlier ones has the next number), the check before LMDB maps a
file (lmdb.verify, which reads it without LMDB), errors, and the rule that after a failed write all others are refused.
Knows nothing of what the tables mean.
Invariants: nothing on disk changes before the first write; a file with its final name is complete, because it is built
as `*.new`, synced and renamed; the newest of several files counts, the others are left from a crash; an environment is
only closed when it has no readers. A file is open only once in a process: LMDB forbids more.
Source: http://www.lmdb.tech/doc/ (mdb_env_open, caveats), lmdb.h of 0.9.
"""

from __future__ import annotations

import os
import re
import struct
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, cast

import lmdb
from lmdb.verify import VerifyError, verify

from trimaran.disk.fsync import fsync_data, fsync_dir, full_fsync
from trimaran.file_status import exists
from trimaran.hooks.storage import StorageCorruptError, StorageError, StorageForeignError, StorageUnrecognizedError

#: Default for the maximum size of a file. This is only address space: pages are loaded when they are read.
MAP_BYTES: Final = 256 << 30
#: Files up to this size are checked completely before use, which takes about ten seconds.
VERIFY_BYTES_MAX: Final = 1 << 30
#: Increased when older releases can no longer read the tables.
FORMAT_VERSION: Final = 1

#: Key in the unnamed table, next to the names of the other tables: identifies the file's owner.
_MARK: Final = b"trimaran"
_META_BYTES: Final = 8192
#: After the header of the first page, in this machine's byte order.
_MAGIC: Final = struct.pack("=I", 0xBEEFC0DE)
_MAGIC_AT: Final = 16
_MODE: Final = 0o600


@dataclass(frozen=True, slots=True)
class StoreKind:
    """The name of a store's file, and its tables."""

    name: str
    tables: tuple[str, ...]


class Opened:
    """An open file with the handles of its tables. `readers` are snapshots that must end before it is closed."""

    __slots__ = ("env", "path", "readers", "replaced", "tables", "writable")

    def __init__(self, path: Path, env: lmdb.Environment, tables: dict[str, Any], *, writable: bool) -> None:
        self.path, self.env, self.tables, self.writable = path, env, tables, writable
        self.readers = 0
        self.replaced = False


class LmdbFile:
    """The file of a store, including its replacements. Call writing methods on one thread at a time; `reading`,
    `hold` and `release` on any.

    Attributes:
        lock: held during each short read, and while a file replaces another.
        opened: the current file for reading; None before the first write.
    """

    def __init__(self, folder: Path, kind: StoreKind, map_bytes: int, verify_bytes_max: int, *, metasync: bool) -> None:
        """Check an existing file and open it for reading. Raises StorageForeignError, StorageCorruptError.

        `metasync` False: a commit syncs its data, but not yet the page that refers to it. A power failure may undo the
        whole commit.
        """
        self.lock = threading.Lock()
        self._turning = threading.RLock()
        self._folder, self._kind, self._map_bytes, self._metasync = folder, kind, map_bytes, metasync
        self._failure: str | None = None
        self._closed = False
        found = self._found()
        if found:
            path = self._path(max(found))
            with self.errors(path, "verifying it"):
                _check_whole(path, verify_bytes_max)
        self.opened = self._open(max(found), writable=False) if found else None

    # -- existing files

    def _path(self, number: int) -> Path:
        return self._folder / f"{self._kind.name}-{number}.mdb"

    def _found(self) -> list[int]:
        pattern = re.compile(rf"{self._kind.name}-([1-9]\d*)\.mdb")
        with self.errors(self._folder, "looking for its files"):
            names = os.listdir(self._folder) if exists(self._folder) else []
        return [int(match[1]) for name in names if (match := pattern.fullmatch(name))]

    def _open(self, number: int, *, writable: bool) -> Opened:
        path = self._path(number)
        with self.errors(path, "opening it"):
            env = self._environment(path, writable=writable)
            try:
                tables = self._check_tables(path, env)
                if writable:
                    env.reader_check()  # reader slots of a killed process would prevent the reuse of pages
            except BaseException:
                env.close()
                raise
        return Opened(path, env, tables, writable=writable)

    def _environment(self, path: Path, *, writable: bool, sync: bool = True) -> lmdb.Environment:
        return lmdb.open(
            str(path),
            subdir=False,
            map_size=self._map_bytes,
            max_dbs=len(self._kind.tables),
            mode=_MODE,
            readonly=not writable,
            # Without a lock file nothing is written; the data directory's lock excludes other processes.
            lock=writable,
            sync=sync,
            metasync=self._metasync,
        )

    def _check_tables(self, path: Path, env: lmdb.Environment) -> dict[str, Any]:
        with env.begin() as txn:
            mark = txn.get(_MARK)
        name, _, version = bytes(mark or b"").partition(b" ")
        if name != self._kind.name.encode() or not version.isdigit():
            raise StorageUnrecognizedError(f"{path} is not a trimaran {self._kind.name}: move it elsewhere")
        if int(version) > FORMAT_VERSION:
            raise StorageForeignError(
                f"{path} has format {int(version)}; this plugin supports up to {FORMAT_VERSION}: use the newer release"
            )
        try:
            return {table: env.open_db(table.encode(), create=False) for table in self._kind.tables}
        except lmdb.NotFoundError as error:
            raise StorageCorruptError(f"{path}: a table is missing ({error})") from error

    # -- reading

    @contextmanager
    def reading(self) -> Iterator[tuple[Opened, lmdb.Transaction] | None]:
        """The committed data for the duration of the block; None if there is none. Never waits for a writer's
        transaction.
        """
        with self.lock:
            opened = self.opened
            if opened is None:
                yield None
                return
            with self.errors(opened.path, "reading"), opened.env.begin() as txn:
                yield opened, txn

    @contextmanager
    def reading_unlocked(self) -> Iterator[tuple[Opened, lmdb.Transaction] | None]:
        """Like `reading`, but other reads do not wait for it, once the file is open for writing."""
        with self.lock:
            opened = self.opened if self.opened is not None and self.opened.writable else None
            if opened is not None:
                opened.readers += 1
        if opened is None:  # the first write closes a read-only file, even with open readers
            with self.reading() as found:
                yield found
            return
        try:
            with self.errors(opened.path, "reading"), opened.env.begin() as txn:
                yield opened, txn
        finally:
            self.release(opened)

    def hold(self) -> Opened:
        """The current file. It stays open until `release`, even if it is replaced."""
        self.writable()
        with self.lock:
            # Read it under the lock: another thread may have replaced and closed the file that `writable` returned.
            opened = self.opened
            assert opened is not None
            opened.readers += 1
        return opened

    def release(self, opened: Opened) -> None:
        with self.lock:
            opened.readers -= 1
            if not opened.readers and (opened.replaced or self._closed):
                opened.env.close()

    # -- writing

    def writable(self) -> Opened:
        """The file, open for writing. The first call creates or reopens it; before that it is only read."""
        self.check()
        if self.opened is not None and self.opened.writable:
            return self.opened
        with self._turning:  # the first snapshot may be taken during the first write
            try:
                if self.opened is None:
                    return self.replace(lambda _env, _tables: None)
                if not self.opened.writable:
                    number = _number(self.opened.path)
                    with self.errors(self._folder, "syncing it"):  # the last process may have ended after a rename
                        fsync_dir(self._folder)
                    with self.lock:
                        self.opened.env.close()
                        self.opened = self._open(number, writable=True)
                    self._remove_others(number)
            except StorageError as error:
                self._failure = str(error)
                raise
            return self.opened

    @contextmanager
    def transaction(self, doing: str) -> Iterator[tuple[Opened, lmdb.Transaction]]:
        """A write transaction: all or nothing, durable as described for `metasync`. An error is final."""
        opened = self.writable()
        try:
            with self.errors(opened.path, doing), opened.env.begin(write=True) as txn:
                yield opened, txn
        except StorageError as error:
            self._failure = str(error)
            raise
        if self._metasync and full_fsync() is not None:
            self.sync()  # LMDB writes a commit's last page with O_DSYNC, which leaves it in the disk's cache on macOS

    def sync(self) -> None:
        opened = self.writable()
        try:
            with self.errors(opened.path, "syncing"):
                opened.env.sync(True)
        except StorageError as error:
            self._failure = str(error)
            raise

    def replace(self, fill: Callable[[lmdb.Environment, dict[str, Any]], None]) -> Opened:
        """Build a new file that replaces the current one, atomically and durably.

        After an error before the rename, in the source of `fill` or on disk, the current file stays in use.
        """
        with self._turning:  # the first snapshot creates or reopens the file, and removes all others
            return self._replace(fill)

    def _replace(self, fill: Callable[[lmdb.Environment, dict[str, Any]], None]) -> Opened:
        self.check()
        number = max(self._found(), default=0) + 1
        path = self._path(number)
        fresh = path.with_name(f"{path.name}.new")
        with self.errors(fresh, "removing a leftover copy"):
            _remove(fresh)
        try:
            self._build(fresh, fill)
            with self.errors(fresh, "renaming it into place"):
                os.rename(fresh, path)
        except BaseException:
            with suppress(OSError):
                _remove(fresh)
            raise
        self._switch_to(number)
        self._remove_others(number)
        assert self.opened is not None
        return self.opened

    def _build(self, fresh: Path, fill: Callable[[lmdb.Environment, dict[str, Any]], None]) -> None:
        with self.errors(fresh, "creating it"):
            env = self._environment(fresh, writable=True, sync=False)
        try:
            with self.errors(fresh, "creating it"):
                tables = {table: env.open_db(table.encode()) for table in self._kind.tables}
                with env.begin(write=True) as txn:
                    txn.put(_MARK, b"%s %d" % (self._kind.name.encode(), FORMAT_VERSION))
            fill(env, tables)
            with self.errors(fresh, "syncing it"):
                env.sync(True)
        finally:
            env.close()
            with suppress(FileNotFoundError):
                os.unlink(_lock_of(fresh))

    def _switch_to(self, number: int) -> None:
        """Use only the new file from now on. An error is final, because the next start may use either file."""
        try:
            with self.errors(self._path(number), "syncing its directory"):
                fsync_dir(self._folder)
            opened = self._open(number, writable=True)
        except StorageError as error:
            self._failure = str(error)
            raise
        with self.lock:
            before, self.opened = self.opened, opened
            if before is not None:
                before.replaced = True
                if not before.readers:
                    before.env.close()

    def _remove_others(self, number: int) -> None:
        with self.errors(self._folder, "removing replaced files"):
            for name in os.listdir(self._folder):
                if re.fullmatch(rf"{self._kind.name}-\d+\.mdb(-lock|\.new|\.new-lock)?", name):
                    path = self._folder / name
                    if not name.startswith(f"{self._path(number).name}"):
                        path.unlink()

    def check(self) -> None:
        if self._failure is not None:
            raise StorageError(
                f"{self._failure} (an earlier failure; the store rejects further writes: restart the member)"
            )

    def close(self) -> None:
        with self.lock:
            if not self._closed and self.opened is not None and not self.opened.readers:
                self.opened.env.close()
            self._closed = True
        self._failure = self._failure or f"{self._folder}: the {self._kind.name} is closed"

    # -- errors

    @contextmanager
    def errors(self, path: Path, doing: str) -> Iterator[None]:
        """Raise errors of LMDB and the system as those of the storage interface."""
        try:
            yield
        except lmdb.MapFullError as error:
            raise StorageError(
                f"{path} has reached its maximum of {self._map_bytes} bytes while {doing}: raise map_bytes in "
                "[plugins.storage.lmdb] and restart; then compact and defragment"
            ) from error
        except lmdb.VersionMismatchError as error:
            raise StorageForeignError(
                f"{path}: {error} while {doing}: use the version of LMDB that wrote it"
            ) from error
        except (lmdb.CorruptedError, lmdb.PageNotFoundError, lmdb.InvalidError) as error:
            raise StorageCorruptError(f"{path}: {error} while {doing}") from error
        except lmdb.MemoryError as error:
            raise StorageError(
                f"{path}: {error} while {doing}: {self._map_bytes} bytes of address space needed; lower map_bytes in "
                "[plugins.storage.lmdb], or raise the limit (ulimit -v)"
            ) from error
        except (lmdb.Error, OSError, OverflowError) as error:
            raise StorageError(f"{path}: {error} while {doing}") from error


def rows_of(cursor: lmdb.Cursor) -> Iterator[tuple[bytes, bytes]]:
    """The rows from the cursor to the end. They are bytes, because transactions do not use buffers."""
    return cast("Iterator[tuple[bytes, bytes]]", iter(cursor))


def rewrite_metas(path: Path) -> None:
    """Make durable what a reader has seen, without changing a byte.

    The data of a transaction is synced before the page that refers to it is written. If the process was killed just
    before or after that, this page may only be in the page cache. Raises OSError.
    """
    fd = os.open(path, os.O_RDWR | os.O_CLOEXEC)
    try:
        os.pwrite(fd, os.pread(fd, _META_BYTES, 0), 0)
        fsync_data(fd)
    finally:
        os.close(fd)


def _number(path: Path) -> int:
    return int(path.stem.rpartition("-")[2])


def _lock_of(path: Path) -> Path:
    return path.with_name(f"{path.name}-lock")


def _remove(path: Path) -> None:
    for each in (path, _lock_of(path)):
        each.unlink(missing_ok=True)


def _check_whole(path: Path, verify_bytes_max: int) -> None:
    """Check a file before LMDB maps it. LMDB trusts its contents, and an invalid page would crash the process.

    Reads everything, at about 100 MB a second, unless the file is larger than `verify_bytes_max`.
    """
    with path.open("rb") as file:
        head = file.read(_MAGIC_AT + len(_MAGIC))
        size = file.seek(0, os.SEEK_END)
    if size and head[_MAGIC_AT:] != _MAGIC:
        raise StorageUnrecognizedError(
            f"{path} is not an LMDB file: move it elsewhere, or choose another data directory"
        )
    if size > verify_bytes_max:
        return
    try:
        problems = verify(str(path), subdir=False)  # type: ignore[no-untyped-call]
    except VerifyError as error:
        problems = [str(error)]
    if problems:
        raise StorageCorruptError(f"{path} has {len(problems)} errors, the first is: {problems[0]}")
