"""Storage backends and shared logs still meet their contracts when they are encrypted."""

from contextlib import closing
from hashlib import sha256

import pytest

from tests.plugins.storage.batches import batch, record
from tests.plugins.storage.encrypted.keys import encrypted
from trimaran.hooks.order import SharedLogOptions
from trimaran_encrypted import Encryption, Keyring, state
from trimaran_postgresql import PostgresqlOptions, open_log
from trimaran_testing import KernelContract, SharedLogContract, StorageContract, open_wrapped
from trimaran_testing.recording import KeptLog


def test_large_commit_is_encrypted_in_parts_so_that_the_loop_gets_the_gil(key_file, tmp_path, monkeypatch):
    sizes, seal = [], state.seal_revisions
    monkeypatch.setattr(state, "seal_revisions", lambda key, part: sizes.append(len(part)) or seal(key, part))
    records, pairs = [record(2, sub) for sub in range(1_000)], {f"p{n:03}": b"%d" % n for n in range(100)}
    stores = open_wrapped(Encryption(Keyring(key_file)), tmp_path, "sqlite")
    with closing(stores.log), closing(stores.state):
        written = batch(*records)
        for name, value in pairs.items():
            written.put("leases", name.encode(), value)
        stores.state.commit(written)
        assert (stores.state.revisions((0, 0), 2_000), max(sizes) <= 100) == (records, True)
        assert {name.decode(): value for name, value in stores.state.scan("leases")} == pairs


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
