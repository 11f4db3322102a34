"""A stalled member does not block the others, and no call waits forever for a stalled server."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import psycopg
import pytest

from tests.plugins.order.server import Postgres, absent_standby, answer, dsn_of, opened, pgbouncer, postgres_pair
from tests.system.cluster.harness import wait_for
from trimaran.hooks.order import AwayError, Position
from trimaran_postgresql import deadline, schema, servers

pytestmark = [pytest.mark.long, pytest.mark.cluster]

SHORT_S = 4.0


@pytest.fixture(autouse=True)
def no_surveys(monkeypatch: pytest.MonkeyPatch) -> None:
    """A survey could find the new primary before a call has stalled on the old one."""
    monkeypatch.setattr(servers, "SURVEY_S", 3600.0)


@pytest.fixture
def short_deadline(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(deadline, "TIMEOUT_S", SHORT_S)


def test_a_member_that_does_not_read_a_large_result_holds_no_lock(postgres: Postgres) -> None:
    dsn = postgres.dsn(application_name="paused")
    with closing(opened(dsn, "paused")) as paused, closing(opened(postgres.dsn(), "paused")) as other:
        paused.append(0, 1, 1, b"x")
        other.append(1, 2, 1, bytes(32 << 20))  # more than the sockets' buffers take
        asked = paused.ask_append(1, 3, 1, b"y")
        blocked = "SELECT FROM pg_stat_activity WHERE application_name = 'paused' AND wait_event = 'ClientWrite'"
        wait_for("the server waits for the member", lambda: postgres.sql(blocked))
        assert other.append(2, 4, 1, b"z").last == 4
        assert answer(asked).last == 3


@pytest.mark.parametrize("index", [0, 1], ids=["the first snapshot", "a later snapshot"])
def test_a_member_that_stalls_in_a_snapshot_does_not_delay_another(postgres: Postgres, index: int) -> None:
    stalled, resumed, loaded = threading.Event(), threading.Event(), []

    def parts() -> Iterator[bytes]:
        yield b"slow"
        stalled.set()
        resumed.wait()

    name, position = f"stalled{index}", Position(index, 0, index)
    with (
        closing(opened(postgres.dsn(), name)) as slow,
        closing(opened(postgres.dsn(), name)) as other,
        ThreadPoolExecutor() as threads,
    ):
        slow.append(0, 1, 1, b"x")
        saved = threads.submit(slow.save, position, parts())
        try:
            assert stalled.wait(60)
            assert other.save(position, iter([b"fast"]))
        finally:
            resumed.set()
        assert not saved.result()
        other.load(loaded.append)
    assert loaded == [b"fast"]
    assert postgres.sql(f"SELECT index FROM {name}.snapshot_parts") == [(index,)]


def test_a_member_that_stalls_at_startup_holds_no_lock(postgres: Postgres) -> None:
    held = []

    class Watched(psycopg.Connection):
        def execute(self, *arguments, **options):
            cursor = super().execute(*arguments, **options)
            held.extend(postgres.sql(f"SELECT locktype FROM pg_locks WHERE pid = {self.info.backend_pid}"))
            return cursor

    with Watched.connect(postgres.dsn(), autocommit=True) as connection:
        assert schema.prepare(connection, "startup", 77) == 77
    assert held == []


def test_a_view_is_limited_in_size(postgres: Postgres) -> None:
    """Otherwise a member behind a slow link would miss the deadline on every retry."""
    with closing(opened(postgres.dsn(), "limited")) as log:
        for mark in range(1, 6):
            log.append(mark - 1, mark, 1, bytes(3 << 20))
        view = log.read(1)
    assert (view.last, [batch.last for batch in view.batches]) == (5, [1, 2, 3])


@pytest.mark.usefixtures("short_deadline")
def test_every_call_abandons_a_frozen_primary() -> None:
    with (
        postgres_pair(synchronous=True) as (primary, standby),
        closing(opened(dsn_of(primary, standby))) as log,
        closing(opened(dsn_of(primary, standby))) as asker,
        ThreadPoolExecutor(7) as threads,
    ):
        calls = [
            lambda: log.append(0, 1, 1, b"x"),
            lambda: log.read(0),
            lambda: log.attend(1),
            lambda: log.wait(1, 0),
            lambda: log.load(lambda _: None),
        ]
        for call in (*calls, lambda: asker.append(0, 1, 1, b"x"), lambda: asker.read(0)):
            call()
        primary.pause()
        standby.promote()
        running = [threads.submit(answer, asked) for asked in (asker.ask_append(0, 2, 1, b"y"), asker.ask_read(0))]
        for each in running + [threads.submit(call) for call in calls]:
            with pytest.raises(AwayError, match=rf"port {primary.port} did not respond within 4 s: .* frozen"):
                each.result(60)
        for call in calls:
            call()
        assert asker.append(0, 2, 1, b"y").last == 2


def test_a_replaced_primary_that_responds_but_cannot_commit_is_abandoned(monkeypatch: pytest.MonkeyPatch) -> None:
    with postgres_pair(synchronous=True) as (old, new), closing(opened(dsn_of(old, new))) as second:
        second.append(0, 1, 1, b"x")
        monkeypatch.setattr(deadline, "TIMEOUT_S", SHORT_S)
        with closing(opened(dsn_of(old, new))) as first:
            new.promote()
            for mark, (log, error) in enumerate([(first, "did not respond"), (second, "commits are waiting")], 2):
                with pytest.raises(AwayError, match=error):
                    log.append(1, mark, 1, b"y")
                assert log.append(1, mark, 1, b"y").last == mark


def test_all_connections_follow_the_one_that_found_a_new_primary() -> None:
    """The old primary may come back without knowing that it was replaced."""
    with (
        postgres_pair(synchronous=False) as (old, new),
        closing(opened(dsn_of(old, new))) as log,
    ):
        assert log.read(0).last == 0
        wait_for("the standby has the schema", lambda: new.sql("SELECT FROM pg_tables WHERE tablename = 'head'"))
        old.pause()
        new.promote()
        log.append(0, 1, 1, b"x")
        old.resume()
        assert log.ask_read(0) is None
        assert log.read(0).last == 1


@pytest.mark.usefixtures("short_deadline")
def test_time_that_the_member_takes_does_not_count_against_the_deadline(postgres: Postgres) -> None:
    def dawdle(_: object = None) -> None:
        postgres.sql(f"SELECT pg_sleep({SHORT_S + 0.5})")

    def parts() -> Iterator[bytes]:
        yield b"a"
        dawdle()

    with closing(opened(postgres.dsn(), "slow")) as log:
        assert log.save(Position(0, 0, 0), parts())
        assert log.load(dawdle) == Position(0, 0, 0)
        for _ in range(2):  # the first wait ends when it has asked for notifications
            assert not log.wait(1, SHORT_S + 0.5)


@pytest.mark.usefixtures("short_deadline")
def test_abandoned_calls_do_not_pile_up_while_the_standby_is_down(postgres: Postgres) -> None:
    members = [opened(postgres.dsn(application_name="piling"), "piling") for _ in range(8)]
    members[0].append(0, 1, 1, b"x")
    backends = "SELECT wait_event FROM pg_stat_activity WHERE application_name = 'piling' AND state = 'active'"
    with absent_standby(postgres) as threads:
        appends = [threads.submit(log.append, 1, 2, 1, b"y") for log in members]
        reads = [threads.submit(log.read, 0) for log in members[1:]]  # each has a batch to confirm
        for call in appends + reads:
            with pytest.raises(AwayError, match="waiting for a synchronous standby"):
                call.result(60)
        wait_for("those that wait for a lock have ended", lambda: set(postgres.sql(backends)) == {("SyncRep",)})
        assert len(postgres.sql(backends)) <= 5
    for log in members:
        log.close()


def test_a_missing_standby_is_reported(postgres: Postgres) -> None:
    with (
        closing(opened(postgres.dsn(), "named")) as first,
        closing(opened(postgres.dsn(), "named")) as second,
        absent_standby(postgres) as threads,
    ):
        threads.submit(first.append, 0, 1, 1, b"x")
        wait_for("a commit waits", lambda: postgres.sql("SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep'"))
        with pytest.raises(AwayError, match=r"^commits are waiting for a synchronous standby: check the standby"):
            second.append(0, 2, 1, b"y")


def test_locks_of_other_sessions_are_reported(postgres: Postgres) -> None:
    with (
        closing(opened(postgres.dsn(), "locked")) as log,
        psycopg.connect(postgres.dsn()) as other,
        ThreadPoolExecutor() as threads,
    ):
        other.execute("SELECT pg_advisory_xact_lock(%s)", [log.cluster_id])
        other.execute("LOCK locked.batches, locked.letters")
        append, read = threads.submit(log.append, 0, 1, 1, b"x"), threads.submit(log.read, 0)
        with pytest.raises(AwayError, match="holds a lock that members need"):
            log.post([(1, b"x")])
        with pytest.raises(AwayError, match=f"server process {other.info.backend_pid} holds a lock"):
            append.result()
        with pytest.raises(AwayError, match="see pg_locks"):
            read.result()


@pytest.mark.usefixtures("short_deadline")
def test_an_exhausted_pool_is_reported(postgres: Postgres) -> None:
    with (
        pgbouncer(postgres, pool_mode="session", default_pool_size="1") as port,
        closing(opened(postgres.dsn(port=str(port)), "pool")) as log,
    ):
        log.read(0)
        with pytest.raises(AwayError, match=r"pool is exhausted \(in session mode each member needs five connections"):
            log.attend(1)


def test_closing_ends_a_call_that_waits_for_a_pool(postgres: Postgres, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(deadline, "TIMEOUT_S", 3600.0)
    with (
        ThreadPoolExecutor() as threads,
        pgbouncer(postgres, pool_mode="session", default_pool_size="1") as port,
        closing(opened(postgres.dsn(port=str(port)), "closing")) as log,
        psycopg.connect(postgres.dsn(port=str(port)), autocommit=True) as other,
        psycopg.connect(postgres.dsn(port=str(port), dbname="pgbouncer"), autocommit=True) as console,
    ):
        other.execute("SELECT")
        read = threads.submit(log.read, 0)
        wait_for("the read waits", lambda: any("waiting" in row for row in console.execute("SHOW CLIENTS")))
        threads.submit(log.close).result(60)
        assert isinstance(read.exception(60), AwayError)
