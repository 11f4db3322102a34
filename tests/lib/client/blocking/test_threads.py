"""What only the blocking client has to handle: interrupts, forks, and a client that is closed while threads wait."""

from __future__ import annotations

import gc
import os
import signal
import sys
import threading
import warnings
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.lib.client.blocking.ends import BlockingEnd, calls_under_way, in_thread, nothing_pending, until
from tests.lib.client.ends import SOON_S, End
from tests.servers import without_slowness
from trimaran_client import BlockingClient, ClientClosed, Event, ForkedClient, connect_blocking, errors
from trimaran_client.blocking.queues import BlockingQueue
from trimaran_client.blocking.recipes import BlockingBarrier, BlockingTransaction, stm_blocking
from trimaran_client.threads.crossing import wait_any


@contextmanager
def interrupted_once(ready: Callable[[], bool]) -> Iterator[None]:
    """Send Ctrl-C to the main thread once it is `ready` to be interrupted."""
    main = threading.main_thread().ident
    assert main is not None
    assert threading.get_ident() == main

    def waits() -> bool:
        frame = sys._current_frames()[main]
        return frame.f_code.co_qualname in (wait_any.__name__, "acquire_interruptibly", "Condition.wait")

    def interrupt() -> None:
        until(lambda: ready() and waits())
        signal.raise_signal(signal.SIGINT) if sys.platform == "win32" else signal.pthread_kill(main, signal.SIGINT)

    # A script's background processes ignore SIGINT, so Python's own handler is not installed there.
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        interrupting = in_thread(interrupt)
        with pytest.raises(KeyboardInterrupt):
            yield
        interrupting.result(SOON_S)
    finally:
        signal.signal(signal.SIGINT, before)


def more_than(client: BlockingClient, calls: int) -> Callable[[], bool]:
    return lambda: calls_under_way(client) > calls


# -- interrupts


def test_interrupt_cancels_the_call(node: BlockingEnd) -> None:
    client = node.client
    barrier = BlockingBarrier(client, "barrier")
    barrier.hold()
    with interrupted_once(more_than(client, 0)):
        barrier.wait()
    until(lambda: nothing_pending(client))
    barrier.release()


def test_interrupted_wait_for_a_lock_leaves_no_key(threads_end: BlockingEnd) -> None:
    client, name = threads_end.client, threads_end.key("lock")
    with client.session() as holder, holder.lock(name):
        with interrupted_once(lambda: client_sees(client, name, 2)), client.lock(name):
            raise AssertionError("two holders")
        until(lambda: client_sees(client, name, 1))
    assert client_sees(client, name, 0)


def client_sees(client: BlockingClient, prefix: str, count: int) -> bool:
    return client.get_prefix(prefix).count == count


def test_interrupted_iterator_loses_nothing(node: BlockingEnd) -> None:
    client = node.client
    with client.watch("k") as watch:
        under_way = calls_under_way(client)
        with interrupted_once(more_than(client, under_way)):
            watch.next()
        until(lambda: calls_under_way(client) == under_way)
        client.put("k", b"v")
        assert watch.next(SOON_S).kv.value == b"v"


def test_interrupt_aborts_an_stm_function(node: BlockingEnd) -> None:
    client = node.client
    entered = threading.Event()

    def function(txn: BlockingTransaction) -> None:
        txn.put("k", b"v")
        entered.set()
        threading.Event().wait(SOON_S)

    with interrupted_once(entered.is_set):
        stm_blocking(client, function)
    until(lambda: nothing_pending(client))
    assert client.get("k") is None


def test_interrupt_in_a_block_releases_its_resources(node: BlockingEnd) -> None:
    client = node.client
    entered = threading.Event()
    with interrupted_once(entered.is_set), client.lock("lock"):
        entered.set()
        threading.Event().wait(SOON_S)
    assert client_sees(client, "lock", 0)
    assert nothing_pending(client)


# -- closing


def waits(client: BlockingClient) -> list[Callable[[], object]]:
    """All calls in which a thread may be waiting."""

    def watch() -> object:
        with client.watch("never") as watching:
            return watching.next()

    def batch() -> object:
        with client.watch("never") as watching:
            return watching.next_batch(SOON_S)

    def lock() -> object:
        with client.lock("held"):
            return None

    def lease() -> object:
        with client.lease(600) as held:
            return held.wait_lost()

    def block() -> object:
        with client.session() as session, session.cancel_on_loss(), client.watch("never") as watching:
            return watching.next()

    return [
        watch,
        batch,
        lock,
        lease,
        block,
        client.election("led").observe().next,
        BlockingQueue(client, "empty").dequeue,
    ]


@pytest.mark.parametrize("number", range(7))
def test_closing_wakes_waiting_threads_with_a_typed_error(number: int, end: End) -> None:
    with ExitStack() as stack:
        opened = stack.enter_context(BlockingEnd.open(end))
        client = opened.client.namespace(opened.key())
        with client.session(ttl_s=60) as session:
            assert session.lock("held").try_acquire()
            under_way = calls_under_way(client)
            waiting = in_thread(waits(client)[number])
            until(more_than(client, under_way))
            stack.close()
            with pytest.raises(ClientClosed):
                waiting.result(SOON_S)
            with pytest.raises(errors.Stopped, match="is closed"):
                client.get("k")
    assert nothing_pending(client)


def test_iterating_thread_stops_with_its_client_and_logs_one_line(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    with BlockingEnd.open(End("embedded", "", tmp_path, "test")) as opened:

        def follow() -> list[Event]:
            with opened.client.watch("k") as watch:
                return list(watch)

        following = in_thread(follow)
        until(lambda: calls_under_way(opened.client) > 1)
    assert following.result(SOON_S) == []
    logged = [record.getMessage() for record in caplog.records if record.levelname == "WARNING"]
    assert list(filter(without_slowness, logged)) == ["BlockingWatch stopped: the client is closed"]


def test_call_after_close_is_retry_safe(tmp_path: Path) -> None:
    with BlockingEnd.open(End("embedded", "", tmp_path, "test")) as opened:
        client = opened.client
    with pytest.raises(ClientClosed) as raised:
        client.put("k", b"v")
    assert raised.value.retry_safe


def test_resources_are_released_when_the_client_closes_first(trimaran_url: str) -> None:
    with connect_blocking(trimaran_url) as witness:
        with ExitStack() as stack:
            client = stack.enter_context(connect_blocking(trimaran_url))
            with client.session(ttl_s=600) as session, session.lock("ended-first") as lock:
                key = lock.key
                assert witness.get(key) is not None
                stack.close()
                assert lock.lost
        until(lambda: session._inner.lease_id not in witness.leases())
        assert witness.get(key) is None


def test_abandoned_iterator_is_closed(node: BlockingEnd) -> None:
    client = node.client
    leaders = client.election("nobody leads").observe()
    with pytest.raises(TimeoutError):
        leaders.next(timeout_s=0)
    assert calls_under_way(client) == 1
    del leaders
    gc.collect()
    until(lambda: nothing_pending(client))


def test_exiting_a_watch_block_wakes_other_threads_waiting_on_it(threads_end: BlockingEnd) -> None:
    client = threads_end.client
    with client.watch(threads_end.key()) as watch:
        under_way = calls_under_way(client)
        waiting = in_thread(watch.next)
        until(more_than(client, under_way))
    with pytest.raises(errors.ApiError):
        waiting.result(SOON_S)
    until(lambda: nothing_pending(client))


# -- forks


def in_child(function: Callable[[], None]) -> int:
    """Run the function in a forked child. Returns its exit code: 0 if it raised nothing and ended in time."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)  # 3.12 warns; this is the test
        child = os.fork()
    if child == 0:
        code = 1
        try:
            signal.signal(signal.SIGALRM, signal.SIG_DFL)  # pytest-timeout's handler is inherited
            signal.alarm(SOON_S)  # a child that hangs is killed, and its code is not 0
            function()
            code = 0
        finally:
            os._exit(code)
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])


@pytest.mark.posix
def test_inherited_lock_or_watch_raises_in_a_forked_child_and_does_not_hang(threads_end: BlockingEnd) -> None:
    client, name = threads_end.client, threads_end.key("lock")
    with client.lock(name) as lock, client.watch(name) as watch:

        def refused() -> None:
            for call in (watch.next, lock.release, lock.session.orphan):
                with pytest.raises(ForkedClient, match="after the fork"):
                    call()

        assert in_child(refused) == 0
        assert client_sees(client, name, 1)
    assert client_sees(client, name, 0)


@pytest.mark.posix
def test_child_exiting_inherited_blocks_does_not_affect_the_parent(end: End) -> None:
    with BlockingEnd.open(end) as witness:

        def leave() -> None:
            with ExitStack() as left:
                left.push(stack.pop_all())

        with ExitStack() as stack:
            opened = stack.enter_context(BlockingEnd.open(end)) if end.url else witness
            name = opened.key("lock")
            stack.enter_context(opened.client.lock(name))
            assert in_child(leave) == 0
            assert client_sees(witness.client, name, 1)
        assert client_sees(witness.client, name, 0)


@pytest.mark.posix
def test_child_can_open_its_own_client(trimaran_url: str) -> None:
    def work() -> None:
        with connect_blocking(trimaran_url) as own, own.lock("in the child"):
            own.put("from the child", b"v")

    with connect_blocking(trimaran_url) as client:
        assert in_child(work) == 0
        assert client.get("from the child") is not None
