"""Upgrades of `state.db`: complete or not at all, whatever happens in between; the content stays the same."""

from __future__ import annotations

import hashlib
import os
import resource
import shutil
import sqlite3
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import pytest
import trio

from tests.servers import running, trimaran
from tests.system.durability.nodes import LEASE, QUIET, call, everything, filled, settings
from tests.system.durability.workload import Client, hash_kv
from trimaran.api import messages as pb
from trimaran.hooks.storage import StorageError
from trimaran_server.lifecycle import open_node
from trimaran_sqlite import SqliteState
from trimaran_sqlite.database import Schema
from trimaran_sqlite.schema import STATE

VERSION_1 = Schema(STATE.name, STATE.application_id, STATE.migrations[:1])
#: For each released schema version, the SHA-256 of the SQL of all its tables, views and indexes.
RELEASED = {1: "4a5bc28111819670873a50cd39dc338c5ab18d6c09315a37b0d69c4e1508c9d4"}
NOBODY = 65534


@pytest.fixture(scope="module")
def filled_once(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A data directory filled by a member with schema version 1 that then stopped normally. Tests use copies of it."""
    path = tmp_path_factory.mktemp("version-1") / "data"
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("trimaran_sqlite.state.STATE", VERSION_1)
        filled(path)
    assert version_of(path / "state.db") == 1
    return path


@pytest.fixture
def version_1(filled_once: Path, tmp_path: Path) -> Path:
    return Path(shutil.copytree(filled_once, tmp_path / "member" / "data"))


def asked(path: Path, sql: str) -> list[Any]:
    with closing(sqlite3.connect(f"{path.as_uri()}?mode=ro", uri=True)) as reader:
        return reader.execute(sql).fetchall()


def version_of(path: Path) -> int:
    return int(asked(path, "PRAGMA user_version")[0][0])


def schema_of(path: Path) -> str:
    rows = asked(path, "SELECT type, name, sql FROM sqlite_master ORDER BY name")
    # Versions of sqlite-utils differ in how they quote a name. Not repr(): it escapes apostrophes only next to double quotes.
    text = "\n".join(str(value) for row in rows for value in row).translate(str.maketrans("", "", '[]"'))
    return hashlib.sha256(text.encode()).hexdigest()


def content_of(path: Path) -> str:
    rows = [asked(path, f"SELECT * FROM {table} ORDER BY 1, 2") for table in ("revisions", "pairs")]
    return hashlib.sha256(repr(rows).encode()).hexdigest()


@contextmanager
def opened(path: Path) -> Iterator[SqliteState]:
    with closing(SqliteState(path)) as store:
        yield store


def test_a_released_migration_is_unchanged(version_1: Path) -> None:
    """schema.py: a released migration is never edited, because files exist that were upgraded by it."""
    assert {1: schema_of(version_1 / "state.db")} == RELEASED


def test_an_upgrade_keeps_the_content_and_shows_more_of_it(version_1: Path) -> None:
    path = version_1 / "state.db"
    content, shown = content_of(path), "main, sub, change, key, value, create_revision, version, lease"
    history, current = asked(path, f"SELECT {shown} FROM history"), asked(path, "SELECT * FROM current ORDER BY key")
    assert len(current) == 8
    with opened(path) as store:
        store.sync()
    assert version_of(path) == len(STATE.migrations)
    assert content_of(path) == content
    assert asked(path, f"SELECT {shown} FROM history") == history
    assert asked(path, "SELECT * FROM current ORDER BY key") == current
    ((lease, granted, held),) = asked(path, "SELECT lease, granted_ttl_s, keys FROM leases")
    assert (int(lease, 16), granted) == (LEASE, 3600)
    assert held == sum(row[-1] is not None for row in current) > 0
    assert asked(path, "SELECT revision, compact_revision FROM meta") == [(84, 40)]
    assert asked(path, "SELECT name, peer_urls FROM members") == [("default", "http://localhost:2380")]
    assert asked(path, "PRAGMA integrity_check") == [("ok",)]


def test_reading_a_file_does_not_upgrade_it(version_1: Path) -> None:
    path = version_1 / "state.db"
    before = path.read_bytes()
    with opened(path) as store:
        assert store.revisions((0, 0), 1000)[-1].main == 84
        assert list(store.scan("leases"))
    assert path.read_bytes() == before


def test_a_member_continues_with_a_file_of_version_1(version_1: Path) -> None:
    """Opened as by `trimaran serve`; the hash of the history is the same as before the upgrade."""

    async def look() -> tuple[int, dict[bytes, bytes]]:
        async with open_node(settings(version_1), log=QUIET) as node:
            response = (await call(node, "/etcdserverpb.Maintenance/HashKV", pb.HashKVRequest(revision=80))).answer
            return response.hash, await everything(node)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("trimaran_sqlite.state.STATE", VERSION_1)
        hashed, keys = trio.run(look)
    assert version_of(version_1 / "state.db") == 1
    with running(trimaran(version_1.parent)) as server:
        client = Client(server.address)
        assert hash_kv(client, 80)[2] == hashed
        assert {kv.key: kv.value for kv in client.range(b"\0", b"\0").kvs} == keys
        client.call("KV/Put", pb.PutRequest(key=b"new", value=b"1"), pb.PutResponse)
        client.close()
    assert version_of(version_1 / "state.db") == len(STATE.migrations)
    assert asked(version_1 / "state.db", "SELECT value FROM current WHERE key = 'new'") == [("1",)]


#: Upgrades copies of a file, each in its own process; each process is killed one SQL statement later than the last.
KILLED = """if True:
    import os, shutil, signal, sqlite3, sys
    from pathlib import Path
    import trimaran_sqlite.database as database
    from trimaran_sqlite import SqliteState

    def killing(statements):
        def connect(*arguments, **keywords):
            connection = sqlite3.connect(*arguments, **keywords)
            left = [statements]
            def trace(statement):
                left[0] -= 1
                if left[0] < 0:
                    os.kill(os.getpid(), signal.SIGKILL)
            connection.set_trace_callback(trace)
            return connection
        return connect

    class Killing:
        def __getattr__(self, name):
            return getattr(sqlite3, name)

    status, number = -signal.SIGKILL, 0
    while status:
        copy = Path(sys.argv[2]) / str(number) / "state.db"
        copy.parent.mkdir()
        shutil.copy(sys.argv[1], copy)
        store = SqliteState(copy)
        child = os.fork()
        if not child:
            database.sqlite3 = Killing()
            database.sqlite3.connect = killing(number)
            store.sync()
            os._exit(0)
        status = os.waitpid(child, 0)[1]
        number += 1
"""


@pytest.mark.long
def test_an_upgrade_killed_at_any_point_is_atomic(version_1: Path, tmp_path: Path) -> None:
    (tmp_path / "copies").mkdir()
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)}
    arguments = [sys.executable, "-c", KILLED, str(version_1 / "state.db"), str(tmp_path / "copies")]
    subprocess.run(arguments, env=environment, check=True, timeout=60)
    content = content_of(version_1 / "state.db")
    schemas = {1: schema_of(version_1 / "state.db")}
    versions = []
    for copy in sorted((tmp_path / "copies").iterdir(), key=lambda path: int(path.name)):
        path = copy / "state.db"
        versions.append(version_of(path))
        assert schemas.setdefault(versions[-1], schema_of(path)) == schema_of(path)
        with opened(path) as store:
            store.sync()
        assert version_of(path) == len(STATE.migrations)
        assert content_of(path) == content
    assert versions == sorted(versions), "killed later, it had come less far"
    assert len(versions) > 10
    assert set(versions) == {1, 2}


@pytest.mark.parametrize("room_bytes", [0, 4096])
def test_an_upgrade_on_a_full_disk_fails_and_leaves_the_file_unchanged(version_1: Path, room_bytes: int) -> None:
    path = version_1 / "state.db"
    before, content = schema_of(path), content_of(path)
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    with opened(path) as store:
        # No file may grow beyond this size; Python ignores the signal that the system sends then.
        resource.setrlimit(resource.RLIMIT_FSIZE, (room_bytes, limits[1]))
        try:
            with pytest.raises(StorageError, match=r"state\.db: .* while opening it"):
                store.sync()
        finally:
            resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    assert version_of(path) == 1
    assert (schema_of(path), content_of(path)) == (before, content)
    with opened(path) as store:
        store.sync()
    assert version_of(path) == 2


@contextmanager
def unprivileged() -> Iterator[None]:
    """Run as an ordinary user, because root can write to read-only files."""
    if os.geteuid():
        yield
        return
    os.seteuid(NOBODY)
    try:
        yield
    finally:
        os.seteuid(0)


def test_an_upgrade_of_a_read_only_file_fails_and_leaves_it_unchanged(version_1: Path) -> None:
    directory = Path(tempfile.mkdtemp(dir="/tmp"))
    try:
        path = Path(shutil.copy(version_1 / "state.db", directory))
        path.chmod(0o444)
        directory.chmod(0o555)
        before = path.read_bytes()
        with unprivileged(), opened(path) as store:
            assert store.revisions((0, 0), 1000)
            with pytest.raises(StorageError, match=r"state\.db: .*(readonly|unable to open).* while opening it"):
                store.sync()
        assert path.read_bytes() == before
        assert os.listdir(directory) == ["state.db"]
    finally:
        directory.chmod(0o700)
        shutil.rmtree(directory)
