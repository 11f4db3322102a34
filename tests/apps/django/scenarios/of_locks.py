"""A lock whose block has run SQL in a transaction lasts until that ends."""

import gc
import math
import threading
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from unittest.mock import Mock, patch

import anyio
from django.db import DatabaseError, connection, connections, transaction
from rig import add, held, raises, sql, together, total, until

from trimaran import recipes
from trimaran_client.blocking import kept
from trimaran_client.blocking.blocks import EnteredBlock
from trimaran_client.process import django_transactions
from trimaran_client.process.log_relay import LOG
from trimaran_django import store


@contextmanager
def of_session(make):
    with store.session() as session, make(session) as value:
        yield value


def rw(kind):
    return of_session(lambda session: getattr(recipes.BlockingRWMutex(session, "locks/a"), kind)())


HOLDS = {
    "lock": lambda: store.lock("locks/a"),
    "permit": lambda: store.semaphore("locks/a", 1),
    "session's lock": lambda: of_session(lambda session: session.lock("locks/a")),
    "session's permit": lambda: of_session(lambda session: session.semaphore("locks/a", 1)),
    "write": lambda: rw("write"),
    "read": lambda: rw("read"),
}


def check_no_update_is_lost_on_postgresql():
    def deposit(hold):
        for _ in range(5):
            with transaction.atomic():
                with hold():
                    add()
                sql("SELECT pg_sleep(0.01)")

    for name in ("lock", "permit", "session's lock", "write"):
        assert together(*[partial(deposit, HOLDS[name])] * 4) == [None] * 4
    assert (total(), held()) == (80, 0)


def check_lock_ends_with_its_transaction_and_before_the_hooks():
    def fail():
        raise KeyError

    def in_savepoint():
        with suppress(KeyError), transaction.atomic():
            raise KeyError
        assert held() == 1

    seen = []
    ends = [in_savepoint, fail, partial(transaction.set_rollback, rollback=True), lambda: connection.close()]
    for name, hold in HOLDS.items():
        for end in ends:
            with suppress(KeyError), transaction.atomic():
                transaction.on_commit(lambda: seen.append(held()))
                with hold():
                    total()
                assert held() == 1, name
                end()
            assert held() == 0, name
    assert seen == [0] * len(HOLDS)


def check_lock_that_guards_no_rows_or_is_outside_ends_with_its_block():
    for hold in HOLDS.values():
        with transaction.atomic():
            total()
            with hold():
                pass
            assert held() == 0
        with hold(), transaction.atomic():
            add()
        assert held() == 0


def check_cursor_from_before_the_block_counts_also_under_another_wrapper():
    with transaction.atomic(), connection.cursor() as cursor:
        with connection.execute_wrapper(lambda execute, *args: execute(*args)), store.lock("locks/a"):
            pass
        with store.lock("locks/a"):
            cursor.execute("SELECT 1")
        assert held() == 1


def check_manual_transactions():
    transaction.set_autocommit(False)
    for end in (transaction.commit, transaction.rollback):
        with store.lock("locks/a"):
            add()
        assert held() == 1
        end()
        with store.lock("locks/a"):
            add()
            end()
        assert held() == 0
    transaction.set_autocommit(True)


def check_lock_lasts_until_both_databases_have_committed():
    with transaction.atomic(), store.lock("locks/a"):
        add()
        sql("SELECT 1", "other")
    assert held() == 1
    transaction.commit("other")
    assert held() == 0


def check_thread_that_ends_in_a_transaction_does_not_keep_its_lock():
    def work():
        with store.lock("locks/a"):
            sql("SELECT 1", "other")

    (thread := threading.Thread(target=work)).start()
    thread.join()
    until(lambda: gc.collect() >= 0 and not held())


def check_lost_lock_prevents_the_commit():
    def work(hold, *, is_lost_in_block):
        with transaction.atomic():
            with suppress(recipes.LockLost), hold() as value:
                add()
                if is_lost_in_block:
                    store.delete(value.key)
                    value.wait_lost()
            store.delete_prefix("locks/")

    for hold in HOLDS.values():
        for is_lost_in_block in (False, True):
            with raises(recipes.LockLost, "is lost"):
                work(hold, is_lost_in_block=is_lost_in_block)
    assert (total(), held(), connection.get_autocommit()) == (0, 0, True)


def check_transaction_does_not_wait_for_itself():
    kept.WAIT_S = 0.1, 0.1
    with transaction.atomic():
        for name in ("lock", "session's lock", "lock"):
            with HOLDS[name]() as value:
                add()
                value.check()
        assert held() == 1
    with transaction.atomic():
        for kind in ("read", "read", "write", "read", "write"):
            with rw(kind):
                add()
        assert held() == 2
    with transaction.atomic():
        with rw("write"):
            total()
        with rw("read"), rw("read"):
            total()
    with transaction.atomic():
        for _ in range(3):
            with store.semaphore("locks/a", 2), store.semaphore("locks/a", 2):
                add()
    assert (total(), held()) == (11, 0)


def check_release_in_a_later_block_leaves_the_lock_of_an_earlier_one():
    with store.session() as session:
        own = session.lock("locks/a")
        for hold in (HOLDS["lock"], HOLDS["session's lock"], lambda: own):
            with transaction.atomic():
                with hold():
                    add()
                with hold() as value:
                    value.release()
                    assert not value.acquired
                with hold() as value:
                    value.release()
                    value.acquire(timeout_s=0)
                    value.release()
                    assert value.try_acquire()
                    value.release()
                    with value:
                        pass
                    with value:
                        add()
                assert held() == 1
            assert held() == 0


def check_lock_that_is_taken_again_in_its_block_is_kept():
    def entered_again(value):
        with value:
            add()

    def acquired_again(value):
        value.acquire()
        add()

    for name in ("lock", "permit", "session's lock", "session's permit"):
        for take_again in (entered_again, acquired_again):
            with transaction.atomic():
                with HOLDS[name]() as value:
                    value.release()
                    take_again(value)
                assert held() == 1
            assert held() == 0
    assert total() == 8


def check_lock_that_two_blocks_have_kept_outlasts_a_commit_in_a_third():
    with store.session() as session:
        for hold in (HOLDS["lock"], partial(session.lock, "locks/a")):
            transaction.set_autocommit(False)
            with hold() as value:
                value.release()
                with value:
                    add()
            with hold():
                transaction.commit()
                assert held() == 1
                add()
            assert held() == 1
            transaction.commit()
            transaction.set_autocommit(True)
            assert held() == 0
    assert total() == 4


def check_release_after_nested_blocks_leaves_a_kept_lock():
    with store.session() as session, transaction.atomic():
        lock = session.lock("locks/a")
        with lock:
            add()
        with lock:
            lock.release()
            for _ in range(2):
                with lock:
                    add()
            lock.release()
        assert held() == 1
    assert (total(), held()) == (3, 0)


def check_lock_of_an_earlier_block_outlasts_the_transaction_that_has_kept_it():
    for hold in HOLDS.values():
        with transaction.atomic():
            with hold():
                add()
            with hold():
                sql("SELECT 1", "other")
        assert held() == 1
        with hold() as value:
            transaction.commit("other")
            value.check()
            assert held() == 1
        assert held() == 0


def check_session_closes_after_all_of_its_borrowed_locks():
    with patch.object(LOG, "warning") as warning:
        with transaction.atomic():
            with store.session() as session, session.lock("locks/a"), session.lock("locks/b"):
                add()
            for name in "ab":
                with store.lock(f"locks/{name}"):
                    sql("SELECT 1", "other")
        assert held() == 2
        transaction.commit("other")
    assert (held(), warning.call_count) == (0, 0)


def check_release_in_the_background_is_no_loss():
    django_transactions._RELEASING_S = 0
    with patch.object(LOG, "warning") as warning:
        for hold in [*HOLDS.values()] * 5:
            with transaction.atomic(), hold():
                add()
            until(lambda: not held())
    warning.assert_not_called()


def check_commit_does_not_wait_again_for_a_silent_store():
    async def hang(_claim, patience_s):
        await anyio.sleep(patience_s)

    with patch.object(EnteredBlock, "leave", autospec=True, side_effect=EnteredBlock.leave) as waiting_release:
        with patch.object(kept, "_confirm", hang), transaction.atomic(), store.lock("locks/a"):
            add()
        waiting_release.assert_not_called()
        until(lambda: not held())
        django_transactions._CONFIRMING_S = math.inf
        with transaction.atomic(), store.lock("locks/a"):
            add()
        waiting_release.assert_called_once()
    assert (total(), held()) == (2, 0)


def check_interrupted_release_is_completed():
    with raises(KeyboardInterrupt, ""), ExitStack() as patches, transaction.atomic():
        for name in "ab":
            with store.lock(f"locks/{name}"):
                add()
        patches.enter_context(
            patch("trimaran_client.blocking.blocks.EnteredBlock.leave", side_effect=KeyboardInterrupt)
        )
    until(lambda: not held())


def add_under_many_locks():
    with transaction.atomic():
        for number in range(100):
            with store.lock(f"locks/{number}"):
                add()


def check_one_lock_for_each_of_many_rows():
    django_transactions._RELEASING_S = math.inf
    add_under_many_locks()
    assert (total(), held()) == (100, 0)
    django_transactions._RELEASING_S = 0  # all are released in the background
    add_under_many_locks()
    until(lambda: not held())
    assert total() == 200


def check_wait_in_a_transaction_has_a_limit_unless_it_has_its_own():
    kept.WAIT_S = 0.1, 0.2
    with store.session() as other, other.lock("locks/a"), store.session() as session, transaction.atomic():
        for wait in (
            *(partial(ExitStack().enter_context, HOLDS[name]()) for name in ("lock", "permit", "write")),
            session.lock("locks/a").acquire,
        ):
            with raises(TimeoutError, "may be a deadlock"):
                wait()
        with raises(TimeoutError, r"within 0\.5 s: lease [^;]*$"), store.lock("locks/a", timeout_s=0.5):
            pass
    assert held() == 0


def check_opposite_orders_end_on_postgresql():
    def work(first, second):
        with transaction.atomic():
            with store.lock(first):
                total()
            barrier.wait()
            with store.lock(second):
                total()

    limits_s = iter([60, 60, 0.5, 60])  # for the two first locks, and then for the two second ones
    kept.SYSTEM = Mock(**{"random.uniform": lambda *_: next(limits_s)})
    barrier = threading.Barrier(2)
    errors = together(partial(work, "locks/a", "locks/b"), partial(work, "locks/b", "locks/a"))
    assert ({type(each) for each in errors}, held()) == ({TimeoutError, type(None)}, 0)


def check_broken_connection_releases_its_locks_on_postgresql():
    with raises(DatabaseError, ""), transaction.atomic():
        with store.lock("locks/a"):
            add()
        sql("SELECT pg_terminate_backend(pg_backend_pid())")
    connections.close_all()
    assert (total(), held()) == (0, 0)


def check_job_is_not_acknowledged_without_autocommit():
    (orders := store.work_queue("orders")).enqueue(b"")
    with orders.take() as job:
        transaction.set_autocommit(False)
        with raises(RuntimeError, "without autocommit"):
            job.ack()
        transaction.set_autocommit(True)
        job.ack()
