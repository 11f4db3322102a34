"""The sample of a directory whose state is on `ordered_storage`. LMDB limits the length of keys, so some are shortened."""

import sys
from pathlib import Path

import trimaran
from tests.lib.support.ordered import on_lmdb

SAMPLE = "ordered"
#: A role's name is a key of the library, whereas the store's own keys are values there.
LONG_NAME = "r" * 1000


def opened(folder):
    return trimaran.open_node_blocking(data_dir=folder / "data", storage=on_lmdb.trimaran_storage())


def write(folder):
    with opened(folder) as node:
        node.put("k", b"old")
        node.auth.role_add(LONG_NAME)
        node.maintenance.defragment()  # switches to a second folder
        node.put("k", b"new", lease=node.lease_grant(10**9).id)


if __name__ == "__main__":
    write(Path(sys.argv[1]))
