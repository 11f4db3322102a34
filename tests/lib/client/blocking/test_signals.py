"""A signal handler can run between any two bytecodes of the main thread, and raise or call the client.

A trace function stands in for it, so that a seed chooses the bytecode. It also runs at those where CPython would not.
"""

import errno
import gc
import os
import sys
import warnings
from contextlib import contextmanager, suppress
from itertools import count
from random import Random

import pytest
import trio.testing

import trimaran
from tests.lib.client.blocking.ends import in_thread, nothing_pending, until
from tests.lib.client.blocking.signals import Signals
from tests.lib.client.ends import SOON_S
from trimaran import recipes
from trimaran_client.blocking.waiting import may_be_lost
from trimaran_client.process.system import SharedSocket
from trimaran_client.threads.crossing import Inbox

pytestmark = pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")

#: A function runs a few bytecodes before its `try` can begin.
_PROLOGUE_STEPS = 4
TTL_S = 600


class Alarm(TimeoutError):
    """As a handler of SIGALRM raises it."""


# Each scenario gives the work to interrupt, and checks afterwards that it has left nothing.


@contextmanager
def plain_calls(client, _session):
    yield lambda: (client.put("k", b"v"), client.get("k"), client.increment("n"))


@contextmanager
def acquire(_client, session):
    lock, acquired = session.lock("left/lock"), []
    yield lambda: acquired.append(lock.acquire())
    if acquired:
        lock.release()
    assert lock.try_acquire()
    lock.release()


@contextmanager
def release(_client, session):
    lock = session.lock("left/lock")
    lock.acquire()
    yield lambda: lock.release()  # the caller must be in this file
    if Signals.last.at <= _PROLOGUE_STEPS:  # as if it was interrupted before the call
        with suppress(trimaran.client.NotOpen):
            lock.release()


@contextmanager
def lock_block(_client, session):
    lock = session.lock("left/lock")

    def work():
        with lock:
            pass

    yield work
    work()


@contextmanager
def nested_blocks(client, _session):
    def work():
        with client.lock("left/own", ttl_s=TTL_S) as lock, lock.cancel_on_loss(), client.watch("k"):
            client.get("k")

    yield work


@contextmanager
def dequeue(client, _session):
    queue, taken = recipes.BlockingQueue(client, "left/queue"), []
    queue.enqueue(b"value")
    yield lambda: taken.append(queue.dequeue())
    assert (taken or [queue.dequeue(timeout_s=0)]) == [b"value"]


@contextmanager
def job(client, _session):
    queue, attempts = recipes.BlockingWorkQueue(client, "left/jobs", ttl_s=TTL_S, retry_delay_s=0), []
    queue.enqueue(b"job")

    def work(timeout_s=None):
        with queue.take(timeout_s=timeout_s) as taken:
            attempts.append(taken._binding.inner.attempt)  # no property, which could be interrupted

    yield work
    while queue.count():
        with suppress(recipes.QueueEmpty):
            work(0)
    assert attempts in ([1], [1, 2])


@contextmanager
def hold(client, _session):
    barrier, held = recipes.BlockingBarrier(client, "left/barrier"), []
    yield lambda: held.append(barrier.hold())
    if held:
        barrier.release()


@contextmanager
def grant(client, _session):
    granted = []
    yield lambda: granted.append(client.lease_grant(TTL_S))
    for lease in granted:
        client.lease_revoke(lease.id)


@contextmanager
def events(client, _session):
    seen = []

    def work():
        seen.append(watch.next(SOON_S))
        for event in watch:
            seen.append(event)
            break

    with client.watch("watched") as watch:
        revisions = [client.put("watched", b"").revision for _ in range(2)]
        yield work
        assert watch.next_revision <= [*revisions, revisions[-1] + 1][len(seen)]
        seen += [watch.next(SOON_S) for _ in range(2 - len(seen))]
    assert [event.revision for event in seen] == revisions


@contextmanager
def transaction(client, _session):
    yield lambda: recipes.stm_blocking(client, lambda txn: txn.put("k", txn.get("k") or b""))


SCENARIOS = (plain_calls, acquire, release, lock_block, nested_blocks, dequeue, job, hold, grant, events, transaction)


@pytest.fixture(params=["embedded", "trimaran", "shared"])
def client(request, tmp_path, monkeypatch):
    # Each round waits until its leases are gone, including one that is kept for reuse.
    monkeypatch.setattr("trimaran_client.locks.spare_leases.REUSE_S_MAX", 0.05)
    if request.param == "embedded":
        opened = trimaran.open_node_blocking(data_dir=tmp_path, storage="memory")
    elif request.param == "shared":
        opened = trimaran.open_store_blocking(tmp_path)
    else:
        opened = trimaran.connect_blocking(request.getfixturevalue("trimaran_url"))
    with opened:
        yield opened.namespace(tmp_path.name + "/")


def interrupt(error):
    raise error


@pytest.mark.parametrize("rounds", [10, pytest.param(150, marks=pytest.mark.long)])
@pytest.mark.parametrize("scenario", SCENARIOS)
def test_client_works_and_has_left_nothing_after_an_interruption_at_any_bytecode(client, scenario, rounds):
    def call_the_client():
        client.put("handler", b"")
        with client.lease(TTL_S), suppress(TimeoutError):
            idle.next(timeout_s=0)

    random, interrupted = Random(f"{scenario.__name__} {rounds}"), 0
    with client.session(ttl_s=TTL_S) as session, client.watch("idle") as idle:
        call_the_client()
        leases, calls = set(client.leases()), client._portal.calls
        for _ in range(2):  # the first run may import modules, which takes most of its bytecodes
            with scenario(client, session) as work:
                (counting := Signals(0, None, __file__)).run(work)
        for at in random.choices(range(1, counting.steps + 1), k=rounds):
            handlers = (lambda: interrupt(KeyboardInterrupt), lambda: interrupt(Alarm), call_the_client)
            with scenario(client, session) as work:
                try:
                    Signals(at, random.choice(handlers), __file__).run(work)
                except (KeyboardInterrupt, Alarm):
                    interrupted += 1
            until(lambda: not client.get_prefix("left/") and set(client.leases()) <= leases)
            until(lambda: client._portal.calls <= calls)
        assert not may_be_lost()
    until(lambda: nothing_pending(client))
    assert interrupted


@pytest.mark.parametrize("step", [17, pytest.param(1, marks=pytest.mark.long)])
def test_handler_can_close_the_client_during_a_call_or_while_it_closes(trimaran_url, step):
    def work():
        with suppress(trimaran.client.ClientClosed):
            opened.get("k")
        opened.close()

    for at in count(1, step):
        opened = trimaran.connect_blocking(trimaran_url)
        (signals := Signals(at, opened.close, __file__)).run(work)
        assert opened._portal.closed.is_done
        if signals.steps < at:
            break


@pytest.mark.parametrize("exits", [False, True])
@pytest.mark.parametrize("step", [29, pytest.param(2, marks=pytest.mark.long)])
def test_handler_that_closes_the_client_during_a_dequeue_loses_no_value(trimaran_url, tmp_path, step, exits):
    def handler():
        if sys._getframe(2).f_code is recipes.BlockingQueue.dequeue.__code__:
            return  # CPython runs a handler only at calls and loops, and the adapter's last steps have none
        for _ in range(3):  # the worst case: a call that has begun has time to take the value
            opened.put("round trip", b"")
        opened.close()
        if exits:
            sys.exit()

    with trimaran.connect_blocking(trimaran_url) as witness:
        queue = recipes.BlockingQueue(witness, tmp_path.name)
        for at in count(1, step):
            queue.enqueue(b"value")
            with trimaran.connect_blocking(trimaran_url) as opened:
                own, taken, signals = recipes.BlockingQueue(opened, tmp_path.name), [], Signals(at, handler, __file__)
                with suppress(SystemExit, trimaran.client.ClientClosed):
                    signals.run(lambda own=own, taken=taken: taken.append(own.dequeue()))
            assert (taken or [queue.dequeue(timeout_s=0)]) == [b"value"]
            if signals.steps < at:
                break


def test_generator_in_a_cycle_holds_its_lock_until_its_block_ends(client):
    def hold_lock():
        with client.lock("lock"):
            try:
                yield
            finally:
                held.append(client.get_prefix("lock").count)

    held, cycle = [], [hold_lock()]
    next(cycle[0])
    cycle.append(cycle)
    del cycle
    gc.collect()
    assert (held, client.get_prefix("lock").count) == ([1], 0)


def test_generator_that_is_closed_in_the_clients_own_thread_releases_its_lock(client):
    def hold_lock():
        with client.lock("lock"):
            yield

    next(generator := hold_lock())
    client._portal.post(generator.close)
    until(lambda: not client.get_prefix("lock"))


def test_cancel_on_loss_is_also_a_decorator(client):
    with client.lock("lock") as lock, client.watch("idle") as watch:
        wait = lock.cancel_on_loss()(lambda: (client.delete(lock.key), watch.next()))
        with pytest.raises(recipes.LockLost):
            wait()


def test_clean_up_calls_run_in_a_block_whose_claim_is_lost(client):
    def release_all():
        lock.release()
        barrier.release()
        client.lease_revoke(lease.id)

    with client.session() as session, client.lock("lost") as lost:
        lock, barrier, lease = (
            session.lock("left/lock"),
            recipes.BlockingBarrier(client, "left/b"),
            client.lease_grant(60),
        )
        lock.acquire()
        barrier.hold()
        client.put("left/leased", b"", lease=lease.id)
        with lost.cancel_on_loss():
            in_thread(lambda: client.delete(lost.key)).result(SOON_S)
            with pytest.raises(recipes.LockLost):
                barrier.wait()
            release_all()
        assert not client.get_prefix("left/")


def test_next_with_a_timeout_of_zero_returns_what_has_arrived(client):
    with client.typed(trimaran.client.JSON).live("k", default=1) as live:
        assert live.next(timeout_s=0) == 1
        with pytest.raises(TimeoutError):
            live.next(timeout_s=0)


def test_outer_block_exits_itself_after_an_interruption_just_before_the_exit_of_an_inner_one(client):
    def interrupt(frame, _event, _argument):
        if frame.f_code.co_name == "__exit__":
            raise Alarm

    tracer = sys.gettrace()
    with client.session() as session:
        lock = session.lock("left/lock")
        with lock:
            lock.release()
            try:
                with lock:
                    sys.settrace(interrupt)
            except Alarm:
                sys.settrace(tracer)
            gc.collect()
            until(lambda: not lock.acquired)
            lock.acquire()
        assert not lock.acquired


def test_block_that_is_entered_without_a_with_statement_stays_entered(client):
    manager = client.lock("lock")
    unused = manager.__exit__
    lock = manager.__enter__()
    del unused
    with client.session():  # it waits for what the thread has abandoned
        lock.check()
    manager.__exit__(None, None, None)
    assert not client.get_prefix("lock")


def test_wake_up_socket_that_a_traceback_keeps_in_a_cycle_is_closed_without_a_warning():
    async def serve_briefly():
        async with trio.open_nursery() as nursery:
            nursery.start_soon(inbox.serve)
            await trio.testing.wait_all_tasks_blocked()
            cycle = [inbox._bell]
            cycle.append(cycle)
            nursery.cancel_scope.cancel()
        return cycle[0].fileno()

    inbox = Inbox()
    gc.collect()
    with warnings.catch_warnings(record=True) as seen:
        warnings.simplefilter("ignore")
        warnings.simplefilter("always", ResourceWarning)
        descriptor = trio.run(serve_briefly)
        gc.collect()
    assert not seen
    with pytest.raises(OSError, match="Bad file descriptor"):
        os.fstat(descriptor)


@pytest.mark.posix
def test_handlers_error_with_a_number_is_not_taken_for_a_failed_send(tmp_path, monkeypatch):
    def interrupted(self, *arguments):
        monkeypatch.delattr(SharedSocket, "send")
        self.send(*arguments)
        raise Alarm(errno.ETIMEDOUT, "alarm")

    url = "unix://socket"
    monkeypatch.chdir(tmp_path)
    with (
        trimaran.open_node_blocking(data_dir="data", listen_client_urls=[url]) as node,
        trimaran.connect_blocking(url) as client,
    ):
        until(lambda: client.put("k", b"") and any(type(each) is SharedSocket for each in gc.get_objects()))
        monkeypatch.setattr(SharedSocket, "send", interrupted)
        with pytest.raises(Alarm):
            client.put("once", b"")
        until(lambda: node.get("once"))
        assert node.get("once").version == 1
