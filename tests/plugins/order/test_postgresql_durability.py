"""Nothing is acknowledged or read before the synchronous standby has it, and nothing is read from a standby."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from tests.plugins.order.server import Postgres, absent_standby, answer, opened, pgbouncer, postgres_pair
from tests.system.cluster.harness import wait_for
from trimaran.hooks.order import AwayError, Position

pytestmark = [pytest.mark.long, pytest.mark.cluster]

WAITING = "FROM pg_stat_activity WHERE wait_event = 'SyncRep'"
#: Settings with which a session would neither wait for the standby nor learn that a wait was cancelled.
CARELESS = "-c synchronous_commit=local -c client_min_messages=error"


def end_wait(server: Postgres, call, how: str = "pg_cancel_backend") -> None:
    wait_for("a commit waits", lambda: call.done() or server.sql(f"SELECT {how}(pid) {WAITING}"))


def cancelled(server: Postgres, call) -> None:
    """Check that the call waits for the standby, and fails when that wait is cancelled."""
    end_wait(server, call)
    with pytest.raises(AwayError, match="cancelled while it was waiting for a synchronous standby"):
        call.result()


@pytest.mark.parametrize("how", ["pg_cancel_backend", "pg_terminate_backend"])
def test_an_append_is_not_acknowledged_when_its_wait_is_ended(postgres: Postgres, how: str) -> None:
    name = how.removeprefix("pg_")
    with closing(opened(postgres.dsn(options=CARELESS), name)) as log:
        with absent_standby(postgres) as threads:
            for _ in range(2):  # the retry finds the batch, and has to wait as well
                append = threads.submit(log.append, 0, 7, 1, b"x")
                end_wait(postgres, append, how)
                with pytest.raises(AwayError):
                    append.result()
                wait_for("the batch is visible", lambda: postgres.sql(f"SELECT FROM {name}.batches"))
        assert log.append(0, 7, 1, b"x").last == 1


def test_calls_without_a_thread_notice_a_cancelled_wait(postgres: Postgres) -> None:
    with closing(opened(postgres.dsn(options=CARELESS), "asked")) as log:
        log.append(0, 1, 1, b"x")
        log.read(0)
        with absent_standby(postgres) as threads:
            cancelled(postgres, threads.submit(answer, log.ask_append(1, 2, 1, b"y")))
            cancelled(postgres, threads.submit(answer, log.ask_read(1)))


def test_another_member_does_not_read_an_unreplicated_batch(postgres: Postgres) -> None:
    dsn = postgres.dsn(options=CARELESS)
    with closing(opened(dsn, "batch")) as writer, closing(opened(dsn, "batch")) as reader:
        assert reader.read(0).last == 0
        with absent_standby(postgres) as threads:
            cancelled(postgres, threads.submit(writer.append, 0, 7, 1, b"x"))
            cancelled(postgres, threads.submit(reader.read, 0))
            read = threads.submit(reader.read, 0)
            wait_for("the next read waits too", lambda: postgres.sql(f"SELECT {WAITING}"))
        assert read.result().last == 1


def test_an_unreplicated_election_is_not_read(postgres: Postgres) -> None:
    with closing(opened(postgres.dsn(options=CARELESS), "election")) as log:
        assert log.read(0).leader == 0
        with absent_standby(postgres) as threads:
            cancelled(postgres, threads.submit(log.attend, 5))
            cancelled(postgres, threads.submit(log.read, 0))
        assert log.read(0).leader == 5


def test_an_unreplicated_snapshot_is_neither_loaded_nor_relied_on(postgres: Postgres) -> None:
    with closing(opened(postgres.dsn(options=CARELESS), "snapshot")) as log:
        log.append(0, 1, 1, b"x")
        log.append(1, 2, 1, b"y")
        with absent_standby(postgres) as threads:
            for _ in range(2):  # the second call finds a snapshot that is as new
                cancelled(postgres, threads.submit(log.save, Position(2, 0, 2), iter([b"state"])))
            cancelled(postgres, threads.submit(log.load, lambda _: None))
        assert log.load(lambda _: None) == Position(2, 0, 2)


def test_the_log_is_never_trimmed_beyond_its_snapshot(postgres: Postgres) -> None:
    """The member's own snapshot may have been lost in a failover."""
    with closing(opened(postgres.dsn(), "trim")) as log:
        for mark in range(1, 5):
            log.append(0, mark, 1, b"x")
        log.save(Position(2, 0, 2), iter([b"state"]))
        log.trim(4)
        view = log.read(2)
        assert (view.trimmed, [batch.last for batch in view.batches]) == (2, [2, 3, 4])


def test_reads_and_messages_continue_while_an_append_waits_for_the_standby(postgres: Postgres) -> None:
    with closing(opened(postgres.dsn(), "meanwhile")) as log:
        log.attend(1)
        log.wait(1, 60)  # appends now notify, and hold the server's lock for notifications while they wait
        log.append(0, 1, 1, b"x")
        with absent_standby(postgres) as threads:
            append = threads.submit(log.append, 1, 2, 1, b"y")
            wait_for("the append waits", lambda: postgres.sql(f"SELECT {WAITING}"))
            assert log.read(1).last == 1
            assert log.attend(1) == [1]
            log.post([(1, b"renew")])
            assert wait_for("the letter arrives", lambda: log.wait(1, 0.1)) == [b"renew"]
            log.leave(1)
        assert append.result().last == 2


def test_a_read_writes_nothing_without_a_synchronous_standby(postgres: Postgres) -> None:
    with closing(opened(postgres.dsn(), "free")) as writer, closing(opened(postgres.dsn(), "free")) as reader:
        writer.append(0, 1, 1, b"x")
        assert reader.read(0).last == 1
        reader.load(lambda _: None)
    assert postgres.sql("SELECT xmax::text FROM free.head") == [("0",)]  # nobody has locked the row


def test_a_commit_that_a_crash_made_visible_is_read_once_the_standby_has_it() -> None:
    with (
        postgres_pair(synchronous=True) as (primary, standby),
        closing(opened(primary.dsn(options=CARELESS))) as log,
        ThreadPoolExecutor() as threads,
    ):
        assert log.read(0).last == 0
        standby.kill()
        append = threads.submit(log.append, 0, 7, 1, b"x")
        wait_for("the append waits", lambda: primary.sql(f"SELECT {WAITING}"))
        primary.kill()
        assert isinstance(append.exception(), AwayError)
        primary.start(synchronous_standby_names="standby")
        primary.sql("CHECKPOINT")
        cancelled(primary, threads.submit(log.read, 0))
        standby.start()
        wait_for(
            "the standby follows", lambda: primary.sql("SELECT FROM pg_stat_replication WHERE sync_state = 'sync'")
        )
        assert log.read(0).last == 1
        primary.kill()
        standby.promote()
        assert standby.sql("SELECT mark FROM trimaran.batches") == [(7,)]


def test_a_pooler_whose_server_became_a_standby_is_abandoned() -> None:
    """Client connections outlive the switchover, and the pooler still greets new ones as a primary."""
    with (
        postgres_pair(synchronous=False) as (old, new),
        pgbouncer(old, pool_mode="transaction", server_login_retry="1") as first,
        pgbouncer(new, pool_mode="transaction") as second,
    ):
        dsn = old.dsn(host="127.0.0.1,127.0.0.1", port=f"{first},{second}")
        with closing(opened(dsn)) as reader, closing(opened(dsn)) as loader, closing(opened(dsn)) as receiver:
            calls = [lambda: reader.read(0), lambda: loader.load(lambda _: None), lambda: receiver.wait(1, 0)]
            for call in calls:
                call()
            old.stop()
            new.promote()
            (old.data / "standby.signal").touch()
            old.start()
            with closing(opened(dsn)) as writer:
                writer.append(0, 7, 1, b"x")
            for call in calls:
                with pytest.raises(AwayError, match="no longer leads to the primary"):
                    call()
            assert reader.read(0).last == 1
