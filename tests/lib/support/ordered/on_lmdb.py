"""A backend on LMDB, whose keys have a limit. It is also a plugin file for `--storage`."""

from contextlib import contextmanager
from itertools import islice, takewhile

import lmdb

from trimaran.hooks import hookimpl
from trimaran_support.ordered import ordered_storage


class Lmdb:
    damage = "CorruptedError|InvalidError|PageNotFoundError"
    key_bytes_max = 511

    def __init__(self, folder):
        # Without `metasync`, a crash can undo the last write, but cannot damage the file.
        self.env = lmdb.open(str(folder), map_size=1 << 36, metasync=False, mode=0o600)

    def write(self, changes):
        with self.env.begin(write=True) as txn:
            for key, value in changes.items():
                if value is None:
                    txn.delete(key)
                else:
                    txn.put(key, value)

    def sync(self):
        self.env.sync(True)

    @contextmanager
    def view(self):
        def read(start, end, limit):
            cursor = txn.cursor()
            rows = cursor.iternext() if cursor.set_range(start) else ()
            return list(islice(takewhile(lambda row: row[0] < end, rows), limit))

        with self.env.begin() as txn:
            yield read

    def close(self):
        self.env.close()


@hookimpl
def trimaran_storage():
    return ordered_storage("kvlmdb", "one B+tree in LMDB", Lmdb)
