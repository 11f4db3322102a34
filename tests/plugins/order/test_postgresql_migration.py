"""Schemas of earlier formats are migrated with their data."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial

import psycopg
import pytest

from tests.plugins.order.old_schemas import CLUSTER_ID, create_old_schema
from tests.plugins.order.server import Postgres, opened
from tests.system.cluster.harness import wait_for
from trimaran.hooks.order import Batch, Position
from trimaran_postgresql import schema

pytestmark = pytest.mark.long


def create(postgres: Postgres, name: str) -> None:
    """A log in format 3, with a leader, a batch and a snapshot."""
    create_old_schema(postgres, name, 3)
    postgres.sql(f"SELECT {name}.attend(1, '1 hour')")
    postgres.sql(f"SELECT {name}.append(0, 7, 2, 'before', '')")
    postgres.sql(f"INSERT INTO {name}.snapshots VALUES (2, 1, 7)")
    postgres.sql(f"INSERT INTO {name}.snapshot_parts VALUES (2, 0, 'state')")


def test_migrated_schema_keeps_its_cluster_its_log_and_its_snapshot(postgres: Postgres) -> None:
    create(postgres, "format3")
    loaded = []
    with closing(opened(postgres.dsn(), "format3")) as log:
        assert postgres.sql("SELECT format FROM format3.head") == [(4,)]
        assert log.cluster_id == CLUSTER_ID
        assert log.load(loaded.append) == Position(2, 1, 7)
        assert loaded == [b"state"]
        log.append(0, 9, 1, b"new")
        batches = [batch._replace(chain=0) for batch in log.read(0).batches]
        assert batches == [Batch(2, 2, 1, 7, b"before"), Batch(3, 1, 1, 9, b"new")]


def test_members_that_start_concurrently_migrate_once(postgres: Postgres) -> None:
    waiting = "SELECT FROM pg_locks WHERE locktype = 'advisory' AND NOT granted"
    connect = partial(psycopg.connect, postgres.dsn(), autocommit=True)
    with connect() as old, connect() as first, connect() as second, ThreadPoolExecutor() as threads:
        create(postgres, "together")
        with old.transaction():
            old.execute("SELECT pg_advisory_xact_lock(hashtext('trimaran together'))")
            starts = [threads.submit(schema.prepare, each, "together", 1) for each in (first, second)]
            wait_for("both have seen the old format", lambda: old.execute(waiting).rowcount == 2)
        assert [start.result() for start in starts] == [CLUSTER_ID] * 2


def test_snapshots_of_a_new_schema_are_compressed(postgres: Postgres) -> None:
    state, loaded = b"newer" * 20_000, []
    with closing(opened(postgres.dsn(), "packed")) as log:
        log.append(0, 8, 1, b"x")
        log.save(Position(1, 0, 8), iter([state]))
        log.load(loaded.append)
    assert loaded == [state]
    methods = "SELECT pg_column_compression(data) FROM packed.snapshot_parts ORDER BY index"
    assert postgres.sql(methods) == [("lz4",)]
