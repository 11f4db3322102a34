"""PostgreSQL's refusals and operator mistakes: each error names a remedy."""

from __future__ import annotations

import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from random import Random

import psycopg
import pytest

from tests.plugins.order.cluster import cluster_over
from tests.plugins.order.server import Postgres, answer, opened, pgbouncer, postgres_pair
from tests.servers import child_environment
from tests.system.cluster.harness import events, wait_for
from tests.system.cluster.history import Load
from trimaran.hooks.loader import PluginError, Plugins, make_options
from trimaran.hooks.order import AskableLog, AwayError, Position, SharedLogError
from trimaran_postgresql import schema, throttle
from trimaran_postgresql.session import explained

pytestmark = pytest.mark.long


@pytest.fixture
def role(postgres: Postgres) -> Iterator[str]:
    """A role with a password, which pg_hba.conf requires, and without any privileges."""
    hba = postgres.data / "pg_hba.conf"
    before = hba.read_text()
    hba.write_text("host all guest 127.0.0.1/32 scram-sha-256\n" + before)
    postgres.sql("CREATE ROLE guest LOGIN PASSWORD 'right'")
    postgres.sql("SELECT pg_reload_conf()")
    yield "guest"
    hba.write_text(before)
    postgres.sql("DROP OWNED BY guest CASCADE")
    postgres.sql("DROP ROLE guest")


def test_a_wrong_password_is_reported(postgres: Postgres, role: str) -> None:
    with pytest.raises(SharedLogError, match=r"password authentication failed.*PGPASSWORD or ~/.pgpass"):
        opened(postgres.dsn(user=role, password="wrong"))


def test_a_missing_privilege_is_reported_and_granting_it_suffices(postgres: Postgres, role: str) -> None:
    dsn = postgres.dsn(user=role, password="right")
    with pytest.raises(SharedLogError, match=r"permission denied for database.*CREATE SCHEMA \.\.\. AUTHORIZATION"):
        opened(dsn, "guests")
    postgres.sql("CREATE SCHEMA guests AUTHORIZATION guest")
    log = opened(dsn, "guests")
    assert log.attend(5) == [5]
    assert log.append(0, 1, 1, b"x").last == 1
    log.close()


def test_a_standby_is_reported() -> None:
    reported = "this server is a standby: specify the primary, or list all servers"
    with postgres_pair(synchronous=False) as (_, standby), pytest.raises(AwayError, match=reported):
        opened(standby.dsn())


def test_an_invalid_dsn_is_refused() -> None:
    with pytest.raises(
        SharedLogError, match="dsn option cannot be parsed: use the form postgresql://user@host/database"
    ):
        opened("host=x nonsense")
    with pytest.raises(SharedLogError, match="an @ in its password: encode it as %40") as raised:
        opened("postgresql://app:p@ss@db/app")
    assert "ss" not in str(raised.value).replace("password", "")


@pytest.mark.parametrize(
    ("options", "told"),
    [
        ({}, "dsn is missing: set dsn=postgresql://"),
        ({"dsn": "host=x", "schema": ""}, "schema must be 1 to 63 bytes long"),
        ({"dsn": "host=x", "schema": "x" * 64}, "schema must be 1 to 63 bytes long"),
        ({"dsn": "host=x", "schema": "a$$b"}, "must not contain"),
        ({"dsn": "host=x", "schema": "100%"}, "must not contain"),
    ],
)
def test_invalid_options_are_refused(options: dict[str, str], told: str) -> None:
    with pytest.raises(PluginError, match=told):
        make_options(Plugins().order("postgresql"), options)


def test_a_newer_schema_is_refused(postgres: Postgres) -> None:
    opened(postgres.dsn(), "newer").close()
    postgres.sql("UPDATE newer.head SET format = 99")
    with pytest.raises(SharedLogError, match=r'the schema "newer" has format 99; .* upgrade trimaran'):
        opened(postgres.dsn(), "newer")


def test_a_schema_is_used_once_it_is_fully_restored(postgres: Postgres) -> None:
    """`pg_dump` restores tables, then their rows, then what connects them."""
    opened(postgres.dsn(), "half").close()
    connects = "ALTER TABLE half.snapshot_parts {} CONSTRAINT snapshot_parts_index_fkey"
    postgres.sql(connects.format("DROP"))
    with pytest.raises(AwayError, match=r'the schema "half" is incomplete: it is being restored'):
        opened(postgres.dsn(), "half")
    postgres.sql(connects.format("ADD") + " FOREIGN KEY (index) REFERENCES half.snapshots ON DELETE CASCADE")
    log = opened(postgres.dsn(), "half")
    postgres.sql("DELETE FROM half.head")
    with pytest.raises(SharedLogError, match="head table has no row"):
        log.read(0)
    log.close()


def test_an_older_schema_is_migrated_and_keeps_its_data(postgres: Postgres, monkeypatch: pytest.MonkeyPatch) -> None:
    log = opened(postgres.dsn(), "older")
    log.attend(1)
    log.append(0, 7, 2, b"data")
    log.close()
    monkeypatch.setattr(schema, "SCRIPTS", schema.SCRIPTS | {99: "ALTER TABLE {s}.head ADD COLUMN new integer"})
    again = opened(postgres.dsn(), "older")
    assert again.cluster_id == log.cluster_id
    assert [batch.data for batch in again.read(0).batches] == [b"data"]
    again.close()
    assert postgres.sql("SELECT format, new FROM older.head") == [(99, None)]


def test_members_turn_off_notifications_while_many_clients_write(
    postgres: Postgres, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each would wake all members. They poll the log instead."""
    log = opened(postgres.dsn(), "crowded")
    channel = f"trimaran_{log.cluster_id}"
    log.attend(1)
    log.wait(1, 60)  # from now on it is notified

    def notified_of(mark: int, count: int) -> list[str]:
        log.append(0, mark, count, b"")
        with psycopg.connect(postgres.dsn(), autocommit=True) as other:
            other.execute("SELECT pg_notify(%s, 'end')", [channel])
        found = []
        for notice in listener.notifies(timeout=60):
            if notice.payload == "end":
                break
            found.append(notice.payload)
        return found

    with psycopg.connect(postgres.dsn(), autocommit=True) as listener:
        listener.execute(f"LISTEN {channel}")
        assert len(notified_of(1, 1)) == 1
        with monkeypatch.context() as long:
            long.setattr("trimaran_postgresql.log._BUSY_S", 3600.0)
            assert len(notified_of(2, 50)) == 1
            log.wait(1, 60)
            assert notified_of(3, 50) == []
        monkeypatch.setattr("trimaran_postgresql.log._BUSY_S", 0.0)
        log.wait(1, 60)
        assert len(notified_of(4, 50)) == 1
    log.close()


def test_the_log_is_never_scanned_sequentially(postgres: Postgres) -> None:
    """A server that has analyzed a short log would plan that, and keep the plan while the log grows."""

    def scans() -> object:
        users = (
            "SELECT FROM pg_stat_activity WHERE application_name = 'trimaran'"  # they count until their session ends
        )
        wait_for("sessions have ended", lambda: not postgres.sql(users))
        return postgres.sql(
            "SELECT seq_scan FROM pg_stat_user_tables WHERE schemaname = 'short' AND relname = 'batches'"
        )

    log = opened(postgres.dsn(), "short")
    log.append(0, 1, 1, b"x")
    log.close()
    before = scans()
    postgres.sql("VACUUM ANALYZE short.batches")
    log = opened(postgres.dsn(), "short")
    for mark in range(2, 30):
        log.append(mark - 1, mark, 1, b"x")
        assert log.read(mark - 1).last == mark
    log.save(Position(20, 0, 20), iter([b"state"]))
    log.trim(20)
    log.close()
    assert scans() == before


def test_the_log_is_searched_by_index_behind_a_pooler(postgres: Postgres) -> None:
    """Such a session has none of a member's settings."""
    log = opened(postgres.dsn(), "unset")
    log.append(0, 1, 1, b"x")
    log.close()
    postgres.sql("VACUUM ANALYZE unset.batches")
    with psycopg.connect(postgres.dsn()) as session:
        for mark in range(2, 30):
            session.execute("SELECT unset.insert_chained(%s, %s, 1, 'x', -1, '')", [mark - 1, mark])
            session.execute("SELECT unset.chained_view(%s, -1)", [mark - 1])
            session.execute("SELECT unset.snapshot_wanted(%s, 0, %s)", [mark, mark])
        scans = "SELECT seq_scan, idx_scan > 0 FROM pg_stat_xact_user_tables WHERE relid = 'unset.batches'::regclass"
        assert session.execute(scans).fetchall() == [(0, True)]


def test_snapshots_and_trimming_are_spread_out_while_clients_write(
    postgres: Postgres, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(throttle, "IDLE_S", 3600.0)
    monkeypatch.setattr(throttle, "BYTES_PER_S", 1000)
    log, pauses = opened(postgres.dsn(), "spread"), []
    monkeypatch.setattr(log._closed, "wait", pauses.append)
    log.save(Position(0, 0, 0), iter([Random(0).randbytes(3000)]))
    assert pauses == [0]  # a restore

    def parts() -> Iterator[bytes]:
        yield bytes(1000)
        log.append(2, 3, 1, bytes(500))
        yield bytes(1000)  # the log grows fast enough for this one
        yield bytes(2000)

    log.append(0, 1, 1, bytes(5000))
    log.append(1, 2, 1, b"x")
    log.save(Position(2, 0, 2), parts())
    log.trim(2)
    log.close()
    assert pauses[1:] == [1, 0, 2, 3, 5]  # the new parts, the old part, the first batch
    assert postgres.sql("SELECT index, count(*) FROM spread.snapshot_parts GROUP BY index") == [(2, 3)]


def test_large_batches_are_deleted_a_few_at_a_time(postgres: Postgres, monkeypatch: pytest.MonkeyPatch) -> None:
    log, sizes = opened(postgres.dsn(), "large"), []
    for mark, size in enumerate([2_000_000, 600_000, 600_000, 5, 5, 1], 1):
        log.append(mark - 1, mark, 1, bytes(size))
    log.save(Position(6, 0, 6), iter([b"state"]))
    monkeypatch.setattr(log._snapshots, "_pause", sizes.append)
    log.trim(6)
    log.close()
    assert sizes == [2_000_000, 1_200_000, 10]


def test_a_snapshot_waits_for_the_old_leaders_snapshot_regardless_of_timeouts(postgres: Postgres) -> None:
    log = opened(postgres.dsn(options="-c lock_timeout=200ms"), "patient")
    waits = "SELECT FROM pg_stat_activity WHERE wait_event = 'advisory' AND query_start < now() - interval '400ms'"
    with ThreadPoolExecutor() as threads, psycopg.connect(postgres.dsn()) as old:
        old.execute("SELECT pg_advisory_xact_lock(%s)", [log.cluster_id + 2])
        saved = threads.submit(log.save, Position(0, 0, 0), iter([b"state"]))
        wait_for("it has waited beyond the timeout", lambda: saved.done() or postgres.sql(waits))
    assert saved.result()
    log.close()


@pytest.mark.parametrize("name", ['a"; b', "it's", "{s}", "$1", "größer", "a.b\\"])
def test_a_schema_name_is_quoted(postgres: Postgres, name: str) -> None:
    log = opened(postgres.dsn(), name)
    assert log.append(0, 1, 1, b"x").last == 1
    assert log.save(Position(1, 0, 1), iter([b"state"]))
    assert log.attend(1) == [1]
    log.close()
    assert (name,) in postgres.sql("SELECT nspname FROM pg_namespace")


def test_a_connection_that_breaks_before_the_response_is_handled(postgres: Postgres) -> None:
    log = opened(postgres.dsn(), "broken")
    assert isinstance(log, AskableLog)
    assert log.ask_append(0, 1, 1, b"x") is None  # there is no connection yet
    log.append(0, 1, 1, b"x")
    with psycopg.connect(postgres.dsn(), autocommit=True) as other:
        other.execute("SELECT pg_advisory_lock(%s)", [log.cluster_id])  # as if other members were appending
        asked = log.ask_append(0, 2, 1, b"y")
        assert asked is not None
        assert asked.view() is None
        end = "SELECT pg_terminate_backend(pid, 60000) FROM pg_locks WHERE locktype = 'advisory' AND NOT granted"
        wait_for("the append waits for its turn", lambda: other.execute(end).rowcount)
    with pytest.raises(AwayError):
        answer(asked)
    assert log.ask_append(0, 2, 1, b"y") is None
    assert log.append(0, 2, 1, b"y").last == 2
    assert log.ask_append(0, 3, 1, bytes(1 << 20)) is None  # too large to be sent without waiting
    log.close()


def test_members_that_start_concurrently_create_one_log(postgres: Postgres) -> None:
    found: list[int] = []

    def start() -> None:
        log = opened(postgres.dsn(), "same time")
        found.append(log.cluster_id)
        log.close()

    threads = [threading.Thread(target=start) for _ in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert len(found) == 8
    assert len(set(found)) == 1


def test_a_full_disk_is_reported_and_recovers_when_space_is_freed(postgres: Postgres) -> None:
    """Writes fail for lack of disk space; reads and the other members continue, and nothing has to be restarted."""
    with cluster_over(postgres.dsn(), "full", 1) as cluster:
        client = cluster.client("m1")
        client.put(b"a", b"1")
        postgres.sql(
            'CREATE FUNCTION "full".refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN '
            "RAISE 'could not extend file: No space left on device' USING ERRCODE = 'disk_full'; END $$"
        )
        postgres.sql('CREATE TRIGGER room BEFORE INSERT ON "full".batches EXECUTE FUNCTION "full".refuse()')
        with pytest.raises(Exception, match="DEADLINE_EXCEEDED"):
            client.put(b"a", b"2", timeout_s=1)
        assert client.range(b"a").kvs[0].value == b"1"
        [reported] = wait_for("the reason is logged", lambda: events(cluster, "m1", "order_not_reached"))
        assert reported["reason"].startswith("could not extend file: No space left on device")
        assert "free up disk space" in reported["reason"]
        assert not events(cluster, "m1", "order_accepts_writes")
        postgres.sql('DROP TRIGGER room ON "full".batches')
        wait_for("writes resume", lambda: client.put(b"a", b"3"))
        client.put(b"a", b"4")
        assert len(wait_for("that is logged", lambda: events(cluster, "m1", "order_accepts_writes"))) == 1


def test_the_command_reports_why_it_exits(postgres: Postgres) -> None:
    command = [sys.executable, "-m", "trimaran", "serve", "--order", "postgresql", "--order-option"]
    ended = subprocess.run(
        [*command, f"dsn={postgres.dsn(dbname='none', password='secret')}"],
        env=child_environment(),
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert ended.returncode == 1
    assert ended.stderr.splitlines()[-1].endswith('database "none" does not exist: create it, or correct the DSN')
    assert "secret" not in ended.stderr + ended.stdout


@pytest.mark.parametrize(
    ("state", "kind"),
    [
        ("57P01", AwayError),
        ("25006", AwayError),
        ("40P01", AwayError),
        ("23505", AwayError),
        ("55P03", AwayError),
        ("53200", AwayError),
        ("25P03", AwayError),
        ("53100", SharedLogError),
        ("42P01", SharedLogError),
    ],
)
def test_temporary_errors_are_distinguished_from_permanent_ones(state: str, kind: type[Exception]) -> None:
    error = psycopg.errors.lookup(state)("why")
    assert type(explained(error)) is kind


def test_a_pooler_that_shares_sessions_is_detected(postgres: Postgres) -> None:
    """Nothing depends on a session's state, and without notifications the tables are polled."""
    with (
        pgbouncer(postgres, pool_mode="transaction", default_pool_size="3") as port,
        cluster_over(postgres.dsn(port=str(port)), "pooled", 2) as cluster,
        Load(cluster, b"k", Random(1)) as load,
    ):
        load.progress(300)
        load.judge()
        [reported] = events(cluster, "m1", "order_polled")
        assert "direct connections" in reported["next_step"]
