"""The hash chain in PostgreSQL: lost histories, damaged rows, and its addition to a schema."""

from __future__ import annotations

import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial

import psycopg
import pytest

from tests.plugins.frontend.etcd.gateway.postgres import postgres_programs
from tests.plugins.order.old_schemas import create_old_schema
from tests.plugins.order.server import Postgres, opened, pgbouncer
from tests.system.cluster.harness import cluster_of, events, wait_for
from tests.system.cluster.history import eventually
from trimaran.hooks.order import AwayError, ChainedPosition, SharedLogError, TrimmedError, chain_of
from trimaran_cipher.cipher import new_key
from trimaran_cipher.key_file import KeyFile, write_key_file
from trimaran_postgresql.chain import add_chain

pytestmark = [pytest.mark.long, pytest.mark.cluster]


def append_unchained(postgres: Postgres, name: str, *marks: int) -> None:
    """As a member from before the chain does."""
    for mark in marks:
        postgres.sql(f"CALL {name}.append_batch(0, {mark}, 2, 'old', '', NULL)")


def create_unchained(postgres: Postgres, name: str) -> None:
    create_old_schema(postgres, name, 4)


def chains(postgres: Postgres, name: str) -> list[int]:
    with closing(opened(postgres.dsn(), name)) as log:
        return [batch.chain for batch in log.read(0).batches]


def owner_at(cluster, member: str) -> bytes:
    with cluster.connect(member) as client:
        eventually("a connection", client.status)
        return client.range(b"owner", timeout_s=30).kvs[0].value


@pytest.mark.parametrize("encrypted", [False, True])
def test_members_notice_a_lost_write_although_all_later_batches_were_repeated(postgres: Postgres, encrypted) -> None:
    """m1 has written it, m2 has read it, and m3 has it in its state cache."""
    name = f"lost{encrypted:d}"
    order = ("--order", "postgresql", "--order-option", f"dsn={postgres.dsn()}", "--order-option", f"schema={name}")
    with cluster_of(3, *order, start=False) as cluster:
        key = new_key()
        write_key_file(cluster.directory / "keys", KeyFile(key, (key,)))
        encryption = [
            "--wrappers",
            "encrypted",
            "--plugin-option",
            f"wrapper.encrypted.key_file={cluster.directory}/keys",
        ]
        for member in cluster.members.values():
            member.flags = [*encryption] if encrypted else []
        cluster.members["m3"].flags += ["--state-cache-dir", str(cluster.directory / "cache")]
        cluster.start()
        with cluster.connect("m1") as client:
            eventually("a connection", client.status)
            client.put(b"owner", b"kept" * 500)
            client.put(b"owner", b"lost" * 1000)
            for _ in range(20):
                client.put(b"other", b"")
        for member in ("m2", "m3"):
            assert owner_at(cluster, member).startswith(b"lost")
        assert cluster.terminate("m3") == 0
        # The lost batch changes places with the one that it has overwritten. The trigger chains them all again.
        postgres.sql(f"""
            LOCK {name}.batches;
            CREATE TEMPORARY TABLE old AS TABLE {name}.batches;
            UPDATE old SET last = (SELECT sum(last) FROM old WHERE length(data) > 2000) - last WHERE length(data) > 2000;
            DELETE FROM {name}.batches;
            INSERT INTO {name}.batches SELECT last, entries, term, mark, data, 0, checksum FROM old ORDER BY last;
        """)
        cluster.start(["m3"])
        assert "has a different entry" in events(cluster, "m3", "state_cache_discarded")[-1]["reason"]
        for member in ("m1", "m2"):
            wait_for("the loss is noticed", partial(events, cluster, member, "entries_lost"))
        for member in cluster.members:
            assert owner_at(cluster, member) == b"kept" * 500


def test_a_snapshot_of_a_lost_history_is_refused_behind_a_pooler(postgres: Postgres) -> None:
    with (
        pgbouncer(postgres, pool_mode="transaction") as port,
        closing(opened(postgres.dsn(port=str(port)), "pooled")) as log,
    ):
        log.append(0, 1, 1, b"lost")
        lost = log.append(1, 9, 1, b"repeated").batches[-1].chain
        postgres.sql("TRUNCATE pooled.batches")
        log.append(0, 2, 1, b"kept")
        kept = log.append(1, 9, 1, b"repeated").batches[-1].chain
        with pytest.raises(TrimmedError):
            log.save(ChainedPosition(2, 0, 9, lost), iter([b"lost"]))
        assert log.save(ChainedPosition(2, 0, 9, kept), iter([b"kept"]))
        assert chain_of(log.load(lambda _: None)) == kept


@pytest.mark.parametrize(
    ("number", "change"),
    list(enumerate([
        *(f"UPDATE {{}} SET {each}" for each in ("data = 'dbta'", "data = ''", "checksum = -1", "chain = chain # 2")),
        *(f"UPDATE {{}} SET {column} = {column} + 1" for column in ("last", "entries", "term", "mark", "checksum")),
        "DELETE FROM {}",
    ])),
)  # fmt: skip
@pytest.mark.parametrize("last", [2, 4])
def test_a_damaged_row_is_refused(postgres: Postgres, number: int, change: str, last: int) -> None:
    name = f"damaged{number}_{last}"
    with closing(opened(postgres.dsn(), name)) as log:
        for mark in (10, 20, 30):
            log.append(0, mark, 2, b"data")
        postgres.sql(f"{change.format(f'{name}.batches')} WHERE last = {last}")
        for call in (partial(log.read, last - 2), partial(log.append, last - 2, 40, 1, b"")):
            with pytest.raises(SharedLogError, match="the log in the database is damaged"):
                call()
        assert log.read(6).last == 7


def test_batches_from_before_the_chain_identify_their_history(postgres: Postgres) -> None:
    for name, first in (("before1", 1), ("before2", 2)):
        create_unchained(postgres, name)
        append_unchained(postgres, name, first, 8)
        chains(postgres, name)
        append_unchained(postgres, name, 9)
    one, other = chains(postgres, "before1"), chains(postgres, "before2")
    assert len(one) == 3
    assert not {0, *one} & {*other}


def test_members_that_start_concurrently_add_the_chain_once(postgres: Postgres) -> None:
    create_unchained(postgres, "together")
    waiting = "SELECT FROM pg_locks WHERE locktype = 'advisory' AND NOT granted"
    connect = partial(psycopg.connect, postgres.dsn(), autocommit=True)
    with connect() as old, connect() as first, connect() as second, ThreadPoolExecutor() as threads:
        with old.transaction():
            old.execute("SELECT pg_advisory_xact_lock(hashtext('trimaran together'))")
            starts = [threads.submit(add_chain, each, "together") for each in (first, second)]
            wait_for("both have found no chain", lambda: old.execute(waiting).rowcount == 2)
        assert [start.result() for start in starts] == [None, None]


def test_the_chain_is_added_after_a_long_reader_has_finished(postgres: Postgres) -> None:
    create_unchained(postgres, "dumping")
    with psycopg.connect(postgres.dsn()) as reader:
        reader.execute("TABLE dumping.batches")
        with pytest.raises(AwayError, match="holds a lock"):
            opened(postgres.dsn(), "dumping")
        append_unchained(postgres, "dumping", 1)
    assert all(chains(postgres, "dumping"))


def test_a_restored_dump_has_the_same_chain(postgres: Postgres) -> None:
    create_unchained(postgres, "dumped")
    append_unchained(postgres, "dumped", 1)
    with closing(opened(postgres.dsn(), "dumped")) as log:
        log.append(0, 2, 1, b"new")
    dump = subprocess.check_output([postgres_programs() / "pg_dump", "-n", "dumped", postgres.dsn()])
    append_unchained(postgres, "dumped", 3)
    before = chains(postgres, "dumped")
    postgres.sql("DROP SCHEMA dumped CASCADE")
    restore = [postgres_programs() / "psql", "-1", "-v", "ON_ERROR_STOP=1", "-f", "-", postgres.dsn()]
    subprocess.run(restore, input=dump, check=True, capture_output=True)
    append_unchained(postgres, "dumped", 3)
    assert chains(postgres, "dumped") == before
