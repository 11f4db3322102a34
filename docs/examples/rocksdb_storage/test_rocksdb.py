from pathlib import Path

from trimaran.hooks.wrapper import Wrapper
from trimaran_testing import KernelContract, StorageContract, Stores, open_wrapped


class TestStorage(StorageContract):
    start_method = "spawn"  # RocksDB has background threads

    def open(self, path: Path) -> Stores:
        return open_wrapped(Wrapper(), path, "rocksdb")


class TestKernel(KernelContract):
    start_method = "spawn"
    storage = "rocksdb"
