"""Schemas of earlier formats are migrated with their data, while members of the earlier release keep running."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial

import psycopg
import pytest

from tests.plugins.order.server import Postgres, opened
from tests.system.cluster.harness import wait_for
from trimaran.hooks.order import Batch, Position
from trimaran_postgresql import schema

pytestmark = pytest.mark.long


def create(connection: psycopg.Connection, name: str, number: int) -> None:
    """A log in an earlier format, with a leader, a batch and a snapshot."""
    with pytest.MonkeyPatch.context() as earlier:
        earlier.setattr(schema, "SCRIPTS", schema.SCRIPTS[:number])
        schema.prepare(connection, name, 77)
    connection.execute(f"SELECT {name}.attend(1, '1 hour')")
    connection.execute(f"SELECT {name}.append(0, 7, 2, 'before', '')")
    connection.execute(f"INSERT INTO {name}.snapshots VALUES (2, 1, 7)")
    connection.execute(f"INSERT INTO {name}.snapshot_parts VALUES (2, 0, %s)", [b"state" * 20_000])


@pytest.mark.parametrize("number", [1, 2, 3, 4])
def test_old_and_new_members_share_a_migrated_schema(postgres: Postgres, number: int) -> None:
    """The old member's statements are prepared before the migration, as those of a running process are."""
    name, loaded = f"format{number}", []
    append, read = f"SELECT newest FROM {name}.append(0, %s, 1, 'old', '')", f"SELECT data FROM {name}.read(2, -1)"
    with psycopg.connect(postgres.dsn(), autocommit=True, prepare_threshold=0) as old:
        create(old, name, number)
        old.execute(append, [8])
        old.execute(read)
        with closing(opened(postgres.dsn(), name)) as new:
            assert postgres.sql(f"SELECT format FROM {name}.head") == [(4,)]
            assert new.cluster_id == 77
            assert new.load(loaded.append) == Position(2, 1, 7)
            assert loaded == [b"state" * 20_000]
            batches = [batch._replace(chain=0) for batch in new.append(0, 9, 1, b"new").batches]
            assert batches[:2] == [Batch(2, 2, 1, 7, b"before"), Batch(3, 1, 1, 8, b"old")]
            assert old.execute(append, [10]).fetchone() == (5,)
            assert old.execute(read).fetchall() == [(b"",), (b"old",), (b"new",), (b"old",)]
            assert all(batch.chain for batch in new.read(0).batches)
            new.attend(2)
            assert set(old.execute(f"SELECT {name}.attend(1, '1 hour')")) == {(1,), (2,)}
            new.wait(2, 0)
            old.execute(f"SELECT {name}.post('{{2}}', '{{hello}}')")
            assert wait_for("the letter arrives", lambda: new.wait(2, 0.1)) == [b"hello"]


def test_members_that_start_concurrently_migrate_once(postgres: Postgres) -> None:
    waiting = "SELECT FROM pg_locks WHERE locktype = 'advisory' AND NOT granted"
    connect = partial(psycopg.connect, postgres.dsn(), autocommit=True)
    with connect() as old, connect() as first, connect() as second, ThreadPoolExecutor() as threads:
        create(old, "together", 3)
        with old.transaction():
            old.execute("SELECT pg_advisory_xact_lock(hashtext('trimaran together'))")
            starts = [threads.submit(schema.prepare, each, "together", 1) for each in (first, second)]
            wait_for("both have seen the old format", lambda: old.execute(waiting).rowcount == 2)
        assert [start.result() for start in starts] == [77, 77]


def test_new_snapshots_are_compressed_after_a_migration(postgres: Postgres) -> None:
    with psycopg.connect(postgres.dsn(), autocommit=True) as old:
        create(old, "packed", 2)
    state, loaded = b"newer" * 20_000, []
    with closing(opened(postgres.dsn(), "packed")) as log:
        log.append(2, 8, 1, b"x")
        log.save(Position(3, 1, 8), iter([state]))
        log.load(loaded.append)
    assert loaded == [state]
    methods = "SELECT pg_column_compression(data) FROM packed.snapshot_parts ORDER BY index"
    assert postgres.sql(methods) == [(None,), ("lz4",)]
