"""Storage backends and shared logs still meet their contracts when they are encrypted."""

from hashlib import sha256

import pytest

from tests.plugins.storage.encrypted.keys import encrypted
from trimaran.hooks.order import SharedLogOptions
from trimaran_encrypted import Encryption, Keyring
from trimaran_postgresql import PostgresqlOptions, open_log
from trimaran_testing import KernelContract, SharedLogContract, StorageContract, open_wrapped
from trimaran_testing.recording import KeptLog


class WithKey:
    @pytest.fixture(autouse=True)
    def _key(self, key_file):
        self.key_file = key_file


class TestSqlite(WithKey, StorageContract):
    storage = "sqlite"
    kills = 2

    def open(self, path):
        return open_wrapped(Encryption(Keyring(self.key_file)), path, self.storage)


@pytest.mark.long
class TestLmdb(TestSqlite):
    storage = "lmdb"


@pytest.mark.long
class TestKernel(WithKey, KernelContract):
    def settings(self, folder):
        return {"data_dir": folder, **encrypted(self.key_file)}


@pytest.mark.long
class TestPostgresql(WithKey, SharedLogContract):
    kills = 1
    retained_batches = 100

    @pytest.fixture(autouse=True)
    def _server(self, postgres):
        self.dsn = postgres.dsn()

    def open(self, path):
        options = PostgresqlOptions(self.dsn, sha256(str(path).encode()).hexdigest()[:16])
        return Encryption(Keyring(self.key_file)).wrap_shared_log(open_log(SharedLogOptions(KeptLog(), options)))
