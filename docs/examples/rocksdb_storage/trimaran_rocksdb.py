"""A state store on RocksDB. The log is left to the built-in `segments`."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

import rocksdict

from trimaran.hooks import hookimpl
from trimaran.hooks.storage import StoragePlugin
from trimaran_support.ordered import ReadRange, ordered_storage


class RocksDB:
    damage = "Corruption|does not exist"

    def __init__(self, folder: Path) -> None:
        options = rocksdict.Options(raw_mode=True)
        # Otherwise RocksDB would replace a lost file CURRENT, and then delete the data.
        options.create_if_missing(not any(folder.iterdir()))
        # After a crash, replay the write-ahead log up to its first incomplete batch.
        options.set_wal_recovery_mode(rocksdict.DBRecoveryMode.point_in_time())
        options.set_write_buffer_size(16 << 20)
        options.set_keep_log_file_num(2)
        self.db = rocksdict.Rdict(str(folder), options, {"default": options})

    def write(self, changes: Mapping[bytes, bytes | None]) -> None:
        batch = rocksdict.WriteBatch(raw_mode=True)
        for key, value in changes.items():
            if value is None:
                batch.delete(key)
            else:
                batch.put(key, value)
        self.db.write(batch)

    def sync(self) -> None:
        self.db.flush_wal(sync=True)

    @contextmanager
    def view(self) -> Iterator[ReadRange]:
        def read(start: bytes, end: bytes, limit: int) -> list[tuple[bytes, bytes]]:
            rows = []
            cursor.seek(start)
            while cursor.valid() and (key := cursor.key()) < end:
                rows.append((key, cursor.value()))
                if len(rows) == limit:  # the next step may have to skip many deleted keys
                    break
                cursor.next()
            cursor.status()  # otherwise an error would look like the end
            return rows

        cursor = self.db.iter()  # in rocksdict 0.3.29, the iterators of `snapshot()` see later writes
        try:
            yield read
        finally:
            cursor = None  # a traceback that refers to it would keep the database locked

    def close(self) -> None:
        del self.db  # `Rdict.close` would flush the memtable, which fails on a full disk


@hookimpl
def trimaran_storage() -> StoragePlugin:
    return ordered_storage("rocksdb", "an LSM tree", RocksDB)
