"""The state's file shrinks in small transactions, and its content stays the same."""

import signal
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest

from trimaran.hooks.storage import StorageError
from trimaran_sqlite import SqliteState, space
from trimaran_testing.storage import batch_of, content_of, record

MB = 1_000_000
#: Defragments a file, and kills itself before the given number of statements has run.
KILLED = """
import itertools, os, pathlib, sys
from trimaran_sqlite import SqliteState
store, seen = SqliteState(pathlib.Path(sys.argv[1])), itertools.count(1)
store.sync()
store._writer.connection.set_trace_callback(lambda _: next(seen) == int(sys.argv[2]) and os.kill(os.getpid(), 9))
store.defragment()
"""


@pytest.fixture
def path(tmp_path):
    return tmp_path / "state.db"


def filled(path, count, size):
    store = SqliteState(path)
    for first in range(2, count + 2, 10):
        store.commit(batch_of([record(main, size=size) for main in range(first, first + 10)], {"b": {b"k": b"v"}}))
    return store


def drop(store, mains):
    store.commit(batch_of(dropped=[(main, 0) for main in mains]))


def reclaim_all(store):
    steps = 0
    while store.reclaim():
        steps += 1
    return steps


def test_large_records_are_reclaimed_in_steps_and_the_size_never_grows(path):
    store = filled(path, 60, 500_000)
    full = store.size().total
    drop(store, range(2, 58))
    assert store.size().total <= full
    before = content_of(store.snapshot())
    assert reclaim_all(store) >= 20
    assert store.size().total < 4 * MB
    assert content_of(store.snapshot()) == before
    store.close()


def test_commits_keep_pace_with_a_compaction_of_small_records(path):
    store = filled(path, 4000, 3000)
    for first in range(2, 3602, 600):
        drop(store, range(first, first + 600))
    assert reclaim_all(store) == 0
    assert store.size().total < 3 * MB
    store.close()


def test_nothing_is_moved_while_a_snapshot_is_open(path):
    store = filled(path, 20, 500_000)
    snapshot = store.snapshot()
    drop(store, range(2, 20))
    assert not store.reclaim()
    assert len(content_of(snapshot)[1]) == 20
    reclaim_all(store)
    assert store.size().total < 3 * MB
    store.close()


def test_defragmentation_packs_pages_with_a_bounded_wal(path, monkeypatch):
    store = filled(path, 40_000, 600)
    drop(store, range(2, 40_002, 2))
    before, sparse = content_of(store.snapshot()), store.size().in_use
    store._writer.checkpoint("TRUNCATE")
    wal_sizes, rewrite = [], space._rewrite

    def measured(*arguments):
        rewrite(*arguments)
        wal_sizes.append(path.with_name("state.db-wal").stat().st_size)

    monkeypatch.setattr(space, "_rewrite", measured)
    store.defragment()
    assert store.size().total < 0.7 * sparse
    assert max(wal_sizes) < store.size().total * 0.7
    assert content_of(store.snapshot()) == before
    store.close()


def test_full_disk_fails_a_defragmentation_but_not_the_store(path):
    store = filled(path, 1000, 600)
    before = content_of(store.snapshot())
    store._writer.connection.execute("PRAGMA temp.max_page_count = 8")
    with pytest.raises(StorageError, match="full"):
        store.defragment()
    assert content_of(store.snapshot()) == before
    store._writer.connection.execute("PRAGMA temp.max_page_count = 100000")
    store.commit(batch_of([record(2000)]))
    store.defragment()
    store.close()


def test_file_of_an_earlier_release_shrinks_in_steps_after_one_defragmentation(path):
    filled(path, 40, 500_000).close()
    with closing(sqlite3.connect(path)) as connection:
        connection.executescript("PRAGMA auto_vacuum = NONE; VACUUM")
    store = SqliteState(path)
    drop(store, range(2, 22))
    reclaim_all(store)
    assert store.size().total > 20 * MB
    store.defragment()
    drop(store, range(22, 40))
    assert reclaim_all(store) > 0
    assert store.size().total < 3 * MB
    assert [each.main for each in store.revisions((0, 0), 10)] == [40, 41]
    store.close()


def test_vacuum_keeps_an_open_snapshot_and_leaves_no_copy(path):
    filled(path, 10, 500_000).close()
    (copy := path.with_name(f"{path.name}.vacuum")).write_bytes(b"left by a crash")
    with closing(SqliteState(path)) as store, closing(store.snapshot()) as snapshot:
        drop(store, range(2, 11))
        store._writer.vacuum()
        assert not copy.exists()
        assert len(list(snapshot.revisions())) == 10
        store.commit(batch_of([record(20)]))
    with closing(SqliteState(path)) as store:
        assert [each.main for each in store.revisions((0, 0), 10)] == [11, 20]


class FailingScripts:
    """A connection whose scripts fail with an error code of SQLite."""

    def __init__(self, connection, code):
        self._connection, self._code = connection, code

    def __getattr__(self, name):
        return getattr(self._connection, name)

    def executescript(self, script):
        error = sqlite3.OperationalError("injected")
        error.sqlite_errorcode = self._code
        raise error


def test_commit_succeeds_if_the_disk_is_too_full_to_shrink_the_file(path):
    store = filled(path, 10, 500_000)
    store._writer.connection = FailingScripts(store._writer.connection, sqlite3.SQLITE_FULL)
    drop(store, range(2, 11))
    with pytest.raises(StorageError, match="injected while returning free space"):
        store.reclaim()
    store.commit(batch_of([record(20)]))
    assert [each.main for each in store.revisions((0, 0), 10)] == [11, 20]
    store.close()


@pytest.mark.parametrize(
    "work", [lambda store: drop(store, range(2, 11)), SqliteState.defragment, lambda store: store._writer.vacuum()]
)
def test_failed_sync_while_shrinking_is_final(path, work):
    store = filled(path, 10, 500_000)
    store._writer.connection = FailingScripts(store._writer.connection, sqlite3.SQLITE_IOERR_FSYNC)
    with pytest.raises(StorageError, match="injected"):
        work(store)
    with pytest.raises(StorageError, match="rejects further writes"):
        store.commit(batch_of([record(20)]))
    store.close()


def test_kill_during_a_defragmentation_keeps_the_content(path):
    store = filled(path, 6000, 600)
    drop(store, range(2, 6002, 2))
    before = content_of(store.snapshot())
    store.close()
    for statements in (3, 14, 25):
        done = subprocess.run([sys.executable, "-c", KILLED, str(path), str(statements)], check=False)
        assert done.returncode == -signal.SIGKILL
        store = SqliteState(path)
        assert content_of(store.snapshot()) == before
        assert store._writer.connection.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        store.close()
