"""Elections survive a change of the database's clock, and messages survive a broken connection."""

from __future__ import annotations

from contextlib import closing

import pytest

from tests.plugins.order.server import Postgres, opened
from tests.system.cluster.harness import wait_for
from trimaran.hooks.order import SharedLog

pytestmark = pytest.mark.long


def move_clock(server: Postgres, schema: str, by: str) -> None:
    """Only the distance between the clock and these timestamps matters, so they are moved the other way."""
    server.sql(f"UPDATE {schema}.members SET seen = seen - interval '{by}'")


def disconnect(server: Postgres, name: str) -> None:
    assert server.sql(
        f"SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE application_name = '{name}'"
    )


def letters(log: SharedLog) -> list[bytes]:
    return wait_for("a letter arrives", lambda: log.wait(1, 0.1))


@pytest.mark.parametrize("by", ["-1 hour", "2 hours"])
def test_a_dead_leader_is_replaced_after_the_clock_has_moved(postgres: Postgres, by: str) -> None:
    name = "back" if by.startswith("-") else "forward"
    with closing(opened(postgres.dsn(), name)) as log:
        log.attend(1)
        move_clock(postgres, name, by)
        wait_for("the leader counts as dead", lambda: log.attend(2) == [2])
        assert log.read(0).leader == 2


def test_a_live_leader_stays_when_the_clock_is_set_back(postgres: Postgres) -> None:
    with closing(opened(postgres.dsn(), "stays")) as log:
        log.attend(1)
        move_clock(postgres, "stays", "-1 hour")
        assert sorted(log.attend(2)) == [1, 2]
        assert log.read(0).leader == 1


def test_messages_are_delivered_once_across_a_reconnect(postgres: Postgres) -> None:
    with (
        closing(opened(postgres.dsn(application_name="receiver"), "once")) as receiver,
        closing(opened(postgres.dsn(), "once")) as sender,
    ):
        receiver.wait(1, 0)
        sender.post([(1, b"before")])
        assert letters(receiver) == [b"before"]
        disconnect(postgres, "receiver")
        sender.post([(1, b"meanwhile")])
        assert letters(receiver) == [b"meanwhile"]


def test_a_message_is_sent_although_the_idle_connection_was_closed(postgres: Postgres) -> None:
    with closing(opened(postgres.dsn(application_name="sender"), "idle")) as log:
        log.wait(1, 0)
        log.attend(1)
        disconnect(postgres, "sender")
        log.post([(1, b"renew")])
        assert letters(log) == [b"renew"]


@pytest.mark.parametrize("kept", [0, 1])
def test_messages_arrive_after_their_ids_have_gone_back(postgres: Postgres, kept: int) -> None:
    """As after a crash, or a failover that a pooler hides from its clients."""
    name = f"lost{kept}"
    with closing(opened(postgres.dsn(), name)) as log:
        log.wait(1, 0)
        log.post([(1, b"a"), (1, b"b"), (1, b"c")])
        assert letters(log) == [b"a", b"b", b"c"]
        postgres.sql(f"DELETE FROM {name}.letters WHERE id > {kept}")
        postgres.sql(f"ALTER TABLE {name}.letters ALTER id RESTART {kept + 1}")
        assert not log.wait(1, 0)
        log.post([(1, b"d")])
        assert letters(log) == [b"d"]


def test_a_message_without_a_notification_arrives_while_other_members_write(postgres: Postgres) -> None:
    with closing(opened(postgres.dsn(), "busy")) as log, closing(opened(postgres.dsn(), "busy")) as writer:
        log.wait(1, 60)
        postgres.sql("INSERT INTO busy.letters (receiver, data) VALUES (1, 'quiet')")
        marks = iter(range(1, 10**6))

        def woken_by_a_write() -> list[bytes]:
            writer.append(0, next(marks), 1, b"")
            return log.wait(1, 60)

        assert wait_for("the letter arrives", woken_by_a_write) == [b"quiet"]


def test_old_messages_are_deleted_except_for_the_newest(postgres: Postgres, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("trimaran_postgresql.log._MESSAGE_TTL_S", 0.0)
    with closing(opened(postgres.dsn(), "old")) as log:
        for newest in (b"b", b"c"):
            log.post([(1, b"a"), (1, newest)])
            log.attend(1)
            log.attend(1)
            assert postgres.sql("SELECT data FROM old.letters") == [(newest,)]
