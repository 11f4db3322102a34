"""What the built-in state stores do for values that do not fit in memory, beyond the contract."""

import sqlite3
import tracemalloc
from contextlib import closing
from dataclasses import replace

import pytest

from tests.plugins.storage.batches import record as key_value
from trimaran.disk import space
from trimaran.hooks.storage import StorageCorruptError, StorageError
from trimaran_cipher.cipher import new_key
from trimaran_cipher.key_file import KeyFile, write_key_file
from trimaran_encrypted import Encryption, Keyring
from trimaran_lmdb.state import LmdbState
from trimaran_sqlite import SqliteState, covering
from trimaran_sqlite import state as sqlite_state
from trimaran_testing.storage import batch_of, content_of, record

MIB = 1 << 20


@pytest.fixture
def path(tmp_path):
    return tmp_path / "state.db"


@pytest.fixture
def low_thresholds(monkeypatch):
    monkeypatch.setattr(covering, "STATE_BYTES_MIN", 2 * MIB)
    monkeypatch.setattr(covering, "COMMIT_STATE_BYTES_MAX", 8 * MIB)


def encrypted(inner, folder):
    if not (folder / "keys").exists():
        key = new_key()
        write_key_file(folder / "keys", KeyFile(key, (key,)))
    return Encryption(Keyring(folder / "keys")).wrap_state(inner)


OPENERS = {
    "sqlite": lambda folder: SqliteState(folder / "state.db"),
    "lmdb": LmdbState,
    "encrypted": lambda folder: encrypted(SqliteState(folder / "state.db"), folder),
}


def fill(store, count, size, first=2):
    for start in range(first, first + count, 100):
        store.commit(batch_of([record(main, size=size) for main in range(start, start + 100)]))


def has_index(path):
    with closing(sqlite3.connect(path)) as connection:
        return bool(connection.execute(covering.EXISTS).fetchall())


def index_matches(store):
    records = store.revisions((0, 0), 100_000)
    return [each.fields() for each in store.index_records((0, 0), 100_000)] == [
        (*each.fields()[:-1], b"") for each in records
    ]


@pytest.mark.parametrize("name", OPENERS)
def test_batched_read_declines_only_missing_records(tmp_path, name):
    records = [record(main, size=main**2) for main in range(2, 302)]
    positions = [(1, 0), *(each.position for each in records)]
    with closing(OPENERS[name](tmp_path)) as store:
        store.commit(batch_of(records))
        assert store.read_revisions(positions) == [None, *(each.wire for each in records)]
    with closing(OPENERS[name](tmp_path)) as store:
        assert store.read_revisions(positions) == [None, *(each.wire for each in records)]


def test_batched_read_does_not_need_the_lock_of_the_short_reads(path):
    with closing(SqliteState(path)) as store:
        store.commit(batch_of([record(2)]))
        store._lock = None
        assert store.read_revisions([(2, 0)]) == [record(2).wire]


def test_batched_read_reports_damage_and_a_closed_store(path):
    with closing(SqliteState(path)) as store:
        store.commit(batch_of([record(2)]))
        store._writer.connection.execute("UPDATE revisions SET record = 7")
        with pytest.raises(StorageCorruptError, match="invalid record"):
            store.read_revisions([(2, 0)])
    with pytest.raises(StorageError, match="closed"):
        store.read_revisions([(2, 0)])


def test_first_batched_read_does_not_recreate_a_deleted_file(path):
    with closing(SqliteState(path)) as store:
        store.commit(batch_of([record(2)]))
        path.unlink()
        with pytest.raises(StorageError):
            store.read_revisions([(2, 0)])
        assert not path.exists()


def test_loading_the_index_of_an_encrypted_state_finds_the_keys_in_use(tmp_path):
    with closing(OPENERS["encrypted"](tmp_path)) as store:
        store.commit(batch_of([record(2)]))
        used = store.used
    with closing(OPENERS["encrypted"](tmp_path)) as store:
        assert not store.used
        assert store.index_records((0, 0), 10) == [record(2)]
        assert store.used == used


@pytest.mark.usefixtures("low_thresholds")
class TestCoveringIndex:
    def test_commit_creates_it_once_the_state_is_large(self, path):
        with closing(SqliteState(path)) as store:
            fill(store, 800, 2000)
            assert not has_index(path)
            fill(store, 1200, 2000, first=802)
            assert has_index(path)
            store.commit(batch_of(dropped=[(main, 0) for main in range(2, 2000, 3)]))
            store.defragment()
            assert index_matches(store)
            [(*_, plan)] = store._read(f"EXPLAIN QUERY PLAN {sqlite_state._COVERED_PAGE}", (0, 1))
            assert "USING COVERING INDEX" in plan

    def test_small_records_do_not_get_it(self, path):
        with closing(SqliteState(path)) as store:
            fill(store, 20_000, 150)
            store.defragment()
            assert store.size().in_use > covering.STATE_BYTES_MIN
            assert not has_index(path)

    def test_encrypted_records_do_not_get_it(self, path):
        with closing(OPENERS["encrypted"](path.parent)) as store:
            fill(store, 2000, 2000)
            assert not has_index(path)

    def test_install_creates_it(self, path):
        with closing(SqliteState(path)) as store:
            store.install({}, (record(main, size=20_000) for main in range(2, 502)))
            assert has_index(path)
            assert index_matches(store)

    def test_file_that_is_too_large_for_a_commit_gets_it_when_defragmented(self, path):
        with closing(SqliteState(path)) as store:
            fill(store, 100, 100_000)
            fill(store, 100, 20_000, first=102)
            assert not has_index(path)
            store.defragment()
            assert has_index(path)

    def test_full_disk_fails_only_a_defragmentation(self, path, monkeypatch):
        monkeypatch.setattr(space, "free_bytes", lambda _: 0)
        with closing(SqliteState(path)) as store:
            fill(store, 2000, 2000)
            store.install({}, store.revisions((0, 0), 2000))
            with pytest.raises(space.NoSpaceError):
                store.defragment()
            store.commit(batch_of([record(5000)]))
            assert not has_index(path)


def test_values_of_2_kb_share_pages(path):
    with closing(SqliteState(path)) as store:
        store.install({}, (key_value(main, 0, b"/registry/pods/%040d" % main, bytes(2048)) for main in range(2, 2002)))
        assert store.size().in_use < 1.3 * 2000 * 2048


def test_existing_file_keeps_its_page_size_and_shrinks(path, monkeypatch):
    with monkeypatch.context() as earlier:
        earlier.setattr(sqlite_state, "STATE", replace(sqlite_state.STATE, page_bytes=4096))
        with closing(SqliteState(path)) as store:
            fill(store, 2000, 3000)
    with closing(SqliteState(path)) as store:
        store.commit(batch_of(dropped=[(main, 0) for main in range(2, 1902)]))
        while store.reclaim():
            pass
        assert store.size().total < 2 * MIB
        store.defragment()
        assert store._writer.page_bytes == 4096
        assert content_of(store.snapshot())[1] == [record(main, size=3000) for main in range(1902, 2002)]


@pytest.mark.parametrize("name", OPENERS)
def test_install_snapshot_and_defragmentation_hold_few_large_records(tmp_path, name):
    count, size = 64, MIB
    with closing(OPENERS[name](tmp_path)) as store:
        tracemalloc.start()
        try:
            store.install({}, (record(main, size=size) for main in range(2, count + 2)))
            store.defragment()
            with closing(store.snapshot()) as snapshot:
                assert sum(1 for _ in snapshot.revisions()) == count
            peak = tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()
    assert peak < count * size / 3
