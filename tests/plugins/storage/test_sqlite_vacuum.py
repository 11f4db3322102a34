"""Faults in SQLite's own system calls, while a vacuumed copy is written back."""

import signal
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest

from tests.servers import require_tool
from trimaran_sqlite import SqliteState
from trimaran_testing.storage import batch_of, content_of, record

VACUUM = """
import os, pathlib, sys
from trimaran.hooks.storage import StorageError
from trimaran_sqlite import SqliteState
store = SqliteState(pathlib.Path(sys.argv[1]))
store.sync()
for work in (store._writer.vacuum, store.sync):
    try:
        work()
    except StorageError as error:
        print(error, flush=True)
os._exit(0)
"""


@pytest.fixture
def path(tmp_path):
    """A file whose content the test must leave intact."""
    path = tmp_path / "state.db"
    with closing(SqliteState(path)) as store:
        store.commit(batch_of([record(main, size=20_000) for main in range(2, 102)]))
        store.commit(batch_of(dropped=[(main, 0) for main in range(2, 102, 2)]))
        before = content_of(store.snapshot())
    with closing(sqlite3.connect(path)) as connection:
        connection.executescript("PRAGMA auto_vacuum = NONE; VACUUM")
    yield path
    with closing(SqliteState(path)) as store:
        assert content_of(store.snapshot()) == before
        store.sync()
        assert store._writer.connection.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        assert not path.with_name("state.db.vacuum").exists()


def vacuum(path, suffix, *faults):
    strace = [require_tool("strace"), "-P", f"{path}{suffix}", *(f"--inject={fault}" for fault in faults)]
    return subprocess.run([*strace, sys.executable, "-c", VACUUM, path], capture_output=True, text=True, check=False)


@pytest.mark.parametrize("suffix", ["-wal", ""])
def test_kill_during_the_copy_or_its_checkpoint_keeps_the_content(path, suffix):
    assert vacuum(path, suffix, "pwrite64:signal=KILL:when=10").returncode == -signal.SIGKILL
    assert path.with_name("state.db.vacuum").exists() == (suffix == "-wal")


@pytest.mark.parametrize(
    ("suffix", "number", "doing"),
    [("-wal", 2, "defragmenting"), ("-wal", 3, "checkpointing"), ("", 1, "checkpointing")],
)
def test_failed_sync_is_final(path, suffix, number, doing):
    # Some builds of SQLite call fsync. strace counts that apart from the store's own first fdatasync of the WAL.
    fsync_number = number - 1 if suffix else number
    done = vacuum(path, suffix, f"fdatasync:error=EIO:when={number}", f"fsync:error=EIO:when={fsync_number}")
    assert doing in done.stdout, done.stderr
    assert "rejects further writes" in done.stdout


def test_full_disk_during_the_copy_is_not_final(path):
    [error] = vacuum(path, "-wal", "pwrite64:error=ENOSPC:when=10").stdout.splitlines()
    assert "full" in error
