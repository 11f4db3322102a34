"""A cluster moves between Raft and PostgreSQL, and is restored from a backup of the database."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.plugins.frontend.etcd.gateway.postgres import postgres_programs
from tests.plugins.order.server import Postgres
from tests.servers import Server, child_environment, running, trimaran
from tests.system.cluster.client import Client
from tests.system.cluster.harness import wait_for
from trimaran import connect_blocking

pytestmark = [pytest.mark.long, pytest.mark.cluster]


def order(postgres: Postgres, schema: str) -> list[str]:
    return ["--order", "postgresql", "--order-option", f"dsn={postgres.dsn()}", "--order-option", f"schema={schema}"]


def command(*words: str | Path) -> str:
    done = subprocess.run(
        [sys.executable, "-m", "trimaran", *map(str, words)],
        env=child_environment(),
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


def fill(server: Server) -> int:
    with Client(server.address) as client:
        client.grant(600, id=77)
        for number in range(300):
            client.put(b"k%d" % (number % 40), b"%d" % number, lease=77 if number % 40 == 0 else 0)
        client.delete(b"k7")
        return int(client.range(b"k1").header.revision)


def state(server: Server, revision: int) -> tuple[object, ...]:
    """Everything that must not change, and that writes continue from there."""
    with Client(server.address) as client:
        found = client.range(b"\0", b"\0")
        kvs = [(kv.key, kv.value, kv.version, kv.create_revision, kv.mod_revision, kv.lease) for kv in found.kvs]
        old = client.range(b"k7", revision=revision - 1).kvs[0].value
        # The old leader may seem to live for a moment, as the backup says so.
        assert wait_for("somebody leads", lambda: client.time_to_live(77)).grantedTTL == 600
        return client.hash_kv(revision), kvs, old


def test_a_cluster_moves_from_raft_to_postgresql_and_back(postgres: Postgres, tmp_path: Path) -> None:
    there, back = order(postgres, "moved"), tmp_path / "back"
    with running(trimaran(tmp_path / "raft")) as raft:
        revision = fill(raft)
        before = state(raft, revision)
        reported = command("migrate", "--endpoints", raft.url, "--quiet", "100ms", *there)
        assert f"moved to postgresql: revision {revision}, 39 keys, 1 leases" in reported
    with running(trimaran(tmp_path / "shared", *there)) as shared:
        assert state(shared, revision) == before
        command("migrate", "--endpoints", shared.url, "--quiet", "100ms", "--data-dir", back)
    with running(trimaran(tmp_path, "--data-dir", str(back))) as raft:
        assert state(raft, revision) == before


def test_a_snapshot_is_restored_into_a_new_schema_only(postgres: Postgres, tmp_path: Path) -> None:
    file = tmp_path / "snapshot.db"
    with running(trimaran(tmp_path / "one", *order(postgres, "one"))) as one:
        revision = fill(one)
        before = state(one, revision)
        command("snapshot", "save", file, "--endpoints", one.url)
    assert f"restored into postgresql: revision {revision}" in command(
        "snapshot", "restore", file, *order(postgres, "another")
    )
    with running(trimaran(tmp_path / "another", *order(postgres, "another"))) as another:
        assert state(another, revision) == before
        with connect_blocking(another.url) as client, client.lock("lock") as lock:
            assert lock.fencing_token > 1 << 50
    with pytest.raises(AssertionError, match="a cluster already exists there: choose another location"):
        command("snapshot", "restore", file, *order(postgres, "one"))
    with pytest.raises(AssertionError, match="does not use a data directory: remove --data-dir"):
        command("snapshot", "restore", file, "--data-dir", tmp_path / "both", *order(postgres, "two"))


def test_no_member_starts_empty_in_the_schema_of_a_failed_restore(postgres, tmp_path):
    file, target = tmp_path / "snapshot.db", order(postgres, "failed")
    with pytest.raises(AssertionError, match="does not exist"):
        command("snapshot", "restore", file, *target)
    with pytest.raises(AssertionError, match="a restore into the shared log has not finished"):
        command("serve", "--listen-client-urls", f"unix://{tmp_path}/s", *target)
    with running(trimaran(tmp_path / "one")) as one:
        before = state(one, revision := fill(one))
        command("snapshot", "save", file, "--endpoints", one.url)
    command("snapshot", "restore", file, *target)
    with running(trimaran(tmp_path / "another", *target)) as another:
        assert state(another, revision) == before


def test_a_pg_dump_is_a_full_backup(postgres: Postgres, tmp_path: Path) -> None:
    """Taken while members write; restored into another database."""
    backup = tmp_path / "backup.sql"
    with running(trimaran(tmp_path / "one", *order(postgres, "dumped"))) as one:
        revision = fill(one)
        before = state(one, revision)
        subprocess.run(
            [str(postgres_programs() / "pg_dump"), "-d", postgres.dsn(), "-n", "dumped", "-f", backup], check=True
        )
    postgres.sql("CREATE DATABASE restored")
    elsewhere = postgres.dsn(dbname="restored")
    subprocess.run(
        ["psql", "-d", elsewhere, "-q", "-v", "ON_ERROR_STOP=1", "-f", backup], check=True, capture_output=True
    )
    flags = ["--order", "postgresql", "--order-option", f"dsn={elsewhere}", "--order-option", "schema=dumped"]
    with running(trimaran(tmp_path / "two", *flags)) as two:
        assert state(two, revision) == before
