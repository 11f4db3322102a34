"""A replaced primary that was not fenced is never used again, and what only looks like one still is."""

from __future__ import annotations

import subprocess
from contextlib import closing, suppress

import psycopg
import pytest

from tests.plugins.frontend.etcd.gateway.postgres import USER
from tests.plugins.order.server import (
    Postgres,
    answer,
    dsn_of,
    one_postgres,
    opened,
    pgbouncer,
    postgres_pair,
    postgres_programs,
)
from tests.system.cluster.harness import wait_for
from trimaran.hooks.order import AwayError, Position, SharedLogOptions
from trimaran_postgresql import PostgresqlOptions, open_log, servers
from trimaran_testing.recording import KeptLog

pytestmark = [pytest.mark.long, pytest.mark.cluster]

OUTDATED = "is a primary on timeline 1, but this member has seen timeline 2 .* stop the old primary"
CALLS = [
    lambda log: log.append(0, 9, 1, b"x"),
    lambda log: log.read(0),
    lambda log: log.attend(1),
    lambda log: log.post([(1, b"x")]),
    lambda log: log.wait(1, 0),
    lambda log: log.save(Position(0, 0, 0), iter([b"state"])),
    lambda log: log.load(lambda _: None),
    lambda log: log.trim(0),
    lambda log: log.leave(1),
]


@pytest.fixture(autouse=True)
def no_surveys(monkeypatch):
    monkeypatch.setattr(servers, "SURVEY_S", 3600.0, raising=False)


@pytest.fixture
def pair():
    """A primary and its standby, with a schema that belongs to an ordinary role."""
    with postgres_pair(synchronous=False) as (old, new):
        old.sql("CREATE ROLE plain LOGIN; CREATE SCHEMA trimaran AUTHORIZATION plain")
        opened(old.dsn(user="plain")).close()
        wait_for("the standby has the schema", lambda: new.sql("SELECT FROM pg_tables WHERE tablename = 'head'"))
        yield old, new


def member(*hosts: Postgres, kept: KeptLog | None = None):
    return closing(open_log(SharedLogOptions(kept or KeptLog(), PostgresqlOptions(dsn_of(*hosts) + " user=plain"))))


def marks(server: Postgres) -> list[int]:
    return [mark for (mark,) in server.sql("SELECT mark FROM trimaran.batches ORDER BY last")]


def events(kept: KeptLog) -> list[str]:
    return [event for event, _ in kept.lines]


def test_a_member_waits_for_the_new_primary_instead_of_falling_back(pair) -> None:
    old, new = pair
    with member(old, new) as log:
        old.kill()
        new.promote()
        log.append(0, 1, 1, b"acknowledged")
        new.kill()
        old.start()
        for call in CALLS:
            with pytest.raises(AwayError, match=OUTDATED):
                call(log)
        new.start()
        assert log.append(1, 2, 1, b"x").last == 2
        assert (marks(old), marks(new)) == ([], [1, 2])


def test_a_starting_member_chooses_the_newest_timeline_and_reports_both(pair) -> None:
    old, new = pair
    new.promote()
    kept = KeptLog()
    with member(old, new, kept=kept) as log:
        log.append(0, 1, 1, b"x")
    assert (marks(old), marks(new)) == ([], [1])
    assert events(kept) == ["order_several_primaries"]


def test_a_standby_reveals_a_newer_timeline(pair) -> None:
    old, new = pair
    new.promote()
    new.stop()
    (new.data / "standby.signal").touch()
    new.start(primary_conninfo="")
    with pytest.raises(AwayError, match=OUTDATED):
        member(old, new)
    new.kill()
    with pytest.raises(AwayError, match=OUTDATED):  # the next attempt of the same start
        member(old, new)


def test_a_connected_member_notices_a_promotion_and_acknowledges_nothing_more(pair, monkeypatch) -> None:
    monkeypatch.setattr(servers, "SURVEY_S", 0.05)
    old, new = pair
    kept = KeptLog()
    with member(old, new, kept=kept) as log:
        for call in CALLS:
            call(log)
        wait_for("the standby has the entry", lambda: marks(new))
        asked = log.ask_append(1, 2, 1, b"lost")
        new.promote()
        wait_for("the member has noticed", lambda: "order_several_primaries" in events(kept))
        with pytest.raises(AwayError, match=OUTDATED):
            answer(asked)
        assert log.ask_read(0) is None
        log.append(1, 3, 1, b"x")
        assert (marks(old), marks(new)[-1]) == ([9, 2], 3)


def test_a_pooler_cannot_lead_back_to_the_old_primary(pair) -> None:
    """Client connections stay open while the pooler changes its server."""
    old, new = pair
    with pgbouncer(old, pool_mode="transaction", admin_users=USER) as port:

        def lead_to(server: Postgres, before: Postgres) -> None:
            path = old.folder / f"pgbouncer-{port}.ini"
            path.write_text(path.read_text().replace(f" port={before.port} ", f" port={server.port} "))
            with psycopg.connect(old.dsn(port=str(port), dbname="pgbouncer"), autocommit=True) as console:
                console.execute("RELOAD")
                console.execute("WAIT_CLOSE")

        logs = [opened(old.dsn(port=str(port))) for _ in CALLS]
        try:
            for log in logs:
                log.read(0)
            new.promote()
            lead_to(new, old)
            for log, call in zip(logs, CALLS, strict=True):
                with pytest.raises(AwayError, match="no longer leads to timeline 1"):
                    log.read(0)
                call(log)
            lead_to(old, new)
            for log, call in zip(logs, CALLS, strict=True):
                for error in ("no longer leads to timeline 2", OUTDATED):
                    with pytest.raises(AwayError, match=error):
                        call(log)
            assert marks(old) == []
            lead_to(new, old)
            assert [log.read(0).last for log in logs] == [1] * len(logs)
        finally:
            for log in logs:
                log.close()


def test_a_restore_to_an_older_timeline_needs_a_restart_and_one_into_another_system_does_not(pair) -> None:
    old, new = pair
    new.promote()
    with one_postgres() as other, member(new, old, other) as log:
        new.kill()
        with pytest.raises(AwayError, match=r"restored on purpose, .* restart all members"):
            log.read(0)
        with member(new, old) as restarted:
            assert restarted.read(0).last == 0
        other.sql("CREATE ROLE plain LOGIN")
        dump = subprocess.check_output([postgres_programs() / "pg_dump", "-n", "trimaran", old.dsn()])
        restore = [postgres_programs() / "psql", "-1", "-v", "ON_ERROR_STOP=1", "-f", "-", other.dsn()]
        subprocess.run(restore, input=dump, check=True, capture_output=True)

        def append():
            with suppress(AwayError):  # that server has refused the role, and is tried again after a pause
                return log.append(0, 1, 1, b"x")

        wait_for("an append", append)
        assert marks(other) == [1]


def test_two_addresses_of_one_server_are_not_reported(pair) -> None:
    old, new = pair
    kept = KeptLog()
    with member(old, new, old, kept=kept) as log:
        log.read(0)
    assert events(kept) == []


def test_denied_functions_only_weaken_the_check(pair) -> None:
    old, new = pair
    new.promote()
    for server in pair:
        server.sql("REVOKE EXECUTE ON FUNCTION pg_control_system, pg_postmaster_start_time FROM PUBLIC")
    with member(old, new) as log:
        log.append(0, 1, 1, b"x")
    assert marks(new) == [1]
    new.sql("REVOKE EXECUTE ON FUNCTION pg_current_wal_lsn FROM PUBLIC")
    kept = KeptLog()
    with member(new, kept=kept) as log:
        for call in CALLS:
            call(log)
    assert events(kept) == ["order_timeline_unknown"]
