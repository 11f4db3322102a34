"""A state store on RocksDB. The log is left to the built-in `segments`.

A commit is one write batch. After a crash, RocksDB replays its write-ahead log up to the first incomplete batch.
The file `rocksdb.current` names the live database, so `install` can fill another one and then switch atomically.
rocksdict closes a database when its last reference is dropped, so readers keep a replaced one alive.
"""

import shutil
import struct
from collections.abc import Iterable, Iterator, Mapping
from contextlib import closing, contextmanager
from itertools import chain, islice
from pathlib import Path
from uuid import uuid4

import rocksdict

from trimaran.disk.fsync import fsync_dir, replace_file
from trimaran.hooks import hookimpl
from trimaran.hooks.storage import StorageCorruptError, StorageError, StorageOptions, StoragePlugin, StoreSize
from trimaran.mvcc.batch import WriteBatch
from trimaran.mvcc.revision import Revision

#: Big-endian, so that the order of the keys is that of (main, sub).
POSITION = struct.Struct(">cQQ")
#: Create revision, version, lease, tombstone and key length. The key and the wire form follow.
HEADER = struct.Struct(">qqq?I")


def pair_key(bucket: str, key: bytes = b"") -> bytes:
    return b"b" + bucket.encode() + b"\0" + key


def record_key(main: int, sub: int) -> bytes:
    return POSITION.pack(b"r", main, sub)


def encode(record: Revision) -> tuple[bytes, bytes]:
    main, sub, key, *numbers, wire = record.fields()
    return record_key(main, sub), HEADER.pack(*numbers, len(key)) + key + wire


def decode(key: bytes, value: bytes) -> Revision:
    _, main, sub = POSITION.unpack(key)
    created, version, lease, tombstone, key_bytes = HEADER.unpack_from(value)
    end = HEADER.size + key_bytes
    return Revision(main, sub, value[HEADER.size : end], created, version, lease, tombstone, value[end:])


@contextmanager
def storage_errors(folder: Path) -> Iterator[None]:
    try:
        yield
    except StorageError:
        raise
    except Exception as error:  # rocksdict raises plain exceptions
        kind = StorageCorruptError if str(error).startswith("Corruption") else StorageError
        raise kind(f"RocksDB in {folder}: {error}") from error


def open_database(path: Path, *, read_only: bool = False, create: bool = False) -> rocksdict.Rdict:
    options = rocksdict.Options(raw_mode=True)
    options.create_if_missing(create)
    options.set_wal_recovery_mode(rocksdict.DBRecoveryMode.point_in_time())
    options.set_max_open_files(-1)  # a snapshot must be able to read files that `install` has deleted
    options.set_compression_type(rocksdict.DBCompressionType.none())  # the member estimates its memory from `size`
    options.set_write_buffer_size(16 << 20)
    options.set_keep_log_file_num(2)
    access = rocksdict.AccessType.read_only(False) if read_only else rocksdict.AccessType.read_write()
    return rocksdict.Rdict(str(path), options, {"default": options}, access)


class Snapshot:
    """One iterator, which is a consistent view. In rocksdict 0.3.29, `snapshot().items()` also sees later writes."""

    def __init__(self, db: rocksdict.Rdict | None, folder: Path) -> None:
        self.cursor = None if db is None else db.iter()
        self.folder = folder

    def rows(self, prefix: bytes, start: bytes) -> Iterator[tuple[bytes, bytes]]:
        with storage_errors(self.folder):
            while self.cursor is not None:
                self.cursor.seek(start)  # another scan may have moved it
                self.cursor.status()  # otherwise an error would look like the end
                if not self.cursor.valid() or not (key := self.cursor.key()).startswith(prefix):
                    return
                yield key, self.cursor.value()
                start = key + b"\0"

    def buckets(self) -> list[str]:
        names, start = [], b"b"
        while row := next(self.rows(b"b", start), None):
            prefix = row[0].partition(b"\0")[0]
            names.append(prefix[1:].decode())
            start = prefix + b"\1"
        return names

    def scan(self, bucket: str) -> Iterator[tuple[bytes, bytes]]:
        prefix = pair_key(bucket)
        return ((key[len(prefix) :], value) for key, value in self.rows(prefix, prefix))

    def revisions(self, start: tuple[int, int] = (0, 0)) -> Iterator[Revision]:
        return (decode(*row) for row in self.rows(b"r", record_key(*start)))

    def close(self) -> None:
        self.cursor = None


class State:
    def __init__(self, options: StorageOptions) -> None:
        self.folder = options.data_dir
        self.pointer = self.folder / "rocksdb.current"
        self.db: rocksdict.Rdict | None = None
        self.is_writable = self.has_failed = False
        with storage_errors(self.folder):
            if self.pointer.exists():
                self.db = open_database(self.current(), read_only=True)  # opening for writes changes files

    def current(self) -> Path:
        path = self.folder / self.pointer.read_text(errors="replace")
        if not (path / "CURRENT").is_file():
            raise StorageCorruptError(f"{self.pointer} does not name a database")
        return path

    def writable(self) -> rocksdict.Rdict:
        if self.has_failed:
            raise StorageError(f"{self.pointer} could not be replaced; check the disk and restart the member")
        if self.db is None:
            self.install({}, [])
        elif not self.is_writable:
            self.switch_to(open_database(self.current()))
        assert self.db is not None
        return self.db

    def switch_to(self, db: rocksdict.Rdict) -> None:
        path = Path(db.path())
        self.has_failed = True  # after an error here, a restart may find either database
        fsync_dir(path)
        fsync_dir(self.folder)
        replace_file(self.pointer, path.name.encode())
        self.db, self.is_writable, self.has_failed = db, True, False
        for other in set(self.folder.glob("rocksdb-*")) - {path}:
            shutil.rmtree(other, ignore_errors=True)

    def commit(self, batch: WriteBatch) -> None:
        changes = rocksdict.WriteBatch(raw_mode=True)
        for record in batch.revisions:
            changes.put(*encode(record))
        for position in batch.dropped:
            changes.delete(record_key(*position))
        for bucket, pairs in batch.pairs.items():
            for key, value in pairs.items():
                if value is None:
                    changes.delete(pair_key(bucket, key))
                else:
                    changes.put(pair_key(bucket, key), value)
        with storage_errors(self.folder):
            self.writable().write(changes)

    def sync(self) -> None:
        with storage_errors(self.folder):
            self.writable().flush_wal(sync=True)

    def install(self, buckets: Mapping[str, Iterable[tuple[bytes, bytes]]], revisions: Iterable[Revision]) -> None:
        path = self.folder / f"rocksdb-{uuid4().hex}"
        pairs = ((pair_key(bucket, key), value) for bucket, rows in buckets.items() for key, value in rows)
        try:
            with storage_errors(self.folder):
                db = open_database(path, create=True)
            for row in chain(pairs, map(encode, revisions)):  # their exceptions must pass unchanged
                with storage_errors(self.folder):
                    db.put(*row)
            with storage_errors(self.folder):
                db.flush_wal(sync=True)
        except BaseException:
            shutil.rmtree(path, ignore_errors=True)
            raise
        with storage_errors(self.folder):
            self.switch_to(db)

    def defragment(self) -> None:
        """Copies row by row, so that no long call into the library holds the GIL."""
        with closing(self.snapshot()) as view:
            self.install({bucket: view.scan(bucket) for bucket in view.buckets()}, view.revisions())

    def read(self, key: bytes) -> bytes | None:
        with storage_errors(self.folder):
            return None if self.db is None else self.db.get(key)

    def get(self, bucket: str, key: bytes) -> bytes | None:
        return self.read(pair_key(bucket, key))

    def revision(self, main: int, sub: int) -> bytes | None:
        value = self.read(key := record_key(main, sub))
        return None if value is None else decode(key, value).wire

    def scan(self, bucket: str) -> Iterator[tuple[bytes, bytes]]:
        return self.snapshot().scan(bucket)

    def revisions(self, start: tuple[int, int], limit: int) -> list[Revision]:
        return list(islice(self.snapshot().revisions(start), limit))

    def snapshot(self) -> Snapshot:
        return Snapshot(self.db, self.folder)

    def size(self) -> StoreSize:
        """The memtables stand for the write-ahead log. Dropped records count until RocksDB compacts their files."""
        if (db := self.db) is None:
            return StoreSize(0, 0)
        names = "cur-size-all-mem-tables", "live-sst-files-size", "total-sst-files-size"
        recent, live, total = (db.property_int_value(f"rocksdb.{name}") or 0 for name in names)
        return StoreSize(recent + max(live, total), recent + live)

    def close(self) -> None:
        self.db = None  # Rdict.close would flush the memtable, and so write files


@hookimpl
def trimaran_storage() -> StoragePlugin:
    files = ("rocksdb.current", "rocksdb-*/*")
    return StoragePlugin(
        "rocksdb", "an LSM tree", open_log=None, open_state=State, default_log="segments", state_files=files
    )
