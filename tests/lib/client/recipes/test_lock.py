"""One lock object in many tasks, threads and processes."""

import contextvars
import os
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack
from functools import wraps

import anyio
import pytest

import trimaran
from tests.apps.host.shared.hosts import until
from tests.lib.client.blocking.ends import BlockingEnd, in_thread
from tests.lib.client.embedded.programs import run
from tests.lib.client.ends import SOON_S
from tests.lib.client.recipes.several import client_of, until_keys

pytestmark = pytest.mark.anyio


@pytest.fixture
def node():
    with trimaran.open_node_blocking(storage="memory") as node:
        yield node


async def test_tasks_take_turns_with_one_lock_object(end):
    async with client_of(end) as client:
        lock = client.lock("lock")

        @lock
        async def add(amount):
            await client.put("n", b"%d" % (int((await client.get("n")).value) + amount))

        await client.put("n", b"0")
        async with anyio.create_task_group() as tasks, lock:  # the tasks inherit the holder's context
            for amount in range(5):
                tasks.start_soon(add, amount)
            await until_keys(client, "lock/", 6)
        assert ((await client.get("n")).value, await lock.holder()) == (b"10", None)


def test_threads_take_turns_with_one_lock_object(end):
    with BlockingEnd.open(end) as opened, ThreadPoolExecutor(4) as pool:
        client = opened.client.namespace(end.key())

        @client.lock("lock")
        def add(amount):
            client.put("n", b"%d" % (int(client.get("n").value) + amount))
            return amount

        client.put("n", b"0")
        assert sum(pool.map(add, range(12))) == int(client.get("n").value) == 66


async def test_nested_use_of_a_lock_raises(end):
    async with client_of(end) as client:
        lock = client.lock("lock")
        async with lock as held:
            for inner in (lock, client.lock("lock")):
                with pytest.raises(RuntimeError, match="not reentrant"):
                    await inner.__aenter__()
            with pytest.raises(TimeoutError):
                await client.lock("lock", timeout_s=0).__aenter__()
            async with client.lock("other"), client.namespace("app/").lock("lock"):
                held.check()
        assert await lock.holder() is None


def test_nested_use_in_a_thread_raises(node):
    lock = node.lock("lock")
    for inner in (lock, node.lock("lock")):
        with pytest.raises(RuntimeError, match="not reentrant"):
            lock(inner(print))()
    with ExitStack() as stack:
        stack.enter_context(lock)
        with pytest.raises(RuntimeError, match="not reentrant"):
            stack.enter_context(lock)
    assert lock.holder() is None


async def test_task_may_hand_a_lock_over_and_wait_for_it_again(end):
    async def finish():
        await until_keys(client, "lock/", 2)
        await stack.aclose()

    async with client_of(end) as client, anyio.create_task_group() as tasks:
        first = (await (stack := AsyncExitStack()).enter_async_context(client.lock("lock"))).fencing_token
        tasks.start_soon(finish)
        async with client.lock("lock") as second:
            assert second.fencing_token > first


def test_pool_thread_may_enter_for_two_requests_that_other_threads_exit(node):
    """As FastAPI runs a dependency."""
    lock = node.lock("lock")
    with ThreadPoolExecutor(1) as pool:
        first, second = (pool.submit(contextvars.copy_context().run, lock.__enter__) for _ in range(2))
        until(lambda: lock.waiters() or second.done())
        for each in (first, second):
            assert each.result(SOON_S).fencing_token == lock.holder().fencing_token
            lock.__exit__(None, None, None)
    assert lock.holder() is None


def test_holder_that_has_lost_the_lock_does_not_release_the_next(node):
    lock = node.lock("lock")
    with pytest.raises(trimaran.recipes.LockLost), lock as held:  # noqa: PT012
        node.lease_revoke(held.session.lease_id)
        following = in_thread(lock.__enter__).result(SOON_S)
    assert lock.holder().fencing_token == following.fencing_token


def test_block_that_another_thread_exits_releases_its_own_lock(node):
    def dependency():
        with lock as held:
            yield held

    lock, stuck, following = node.lock("lock"), dependency(), dependency()
    node.lease_revoke(in_thread(stuck.__next__).result(SOON_S).session.lease_id)
    in_thread(following.__next__).result(SOON_S)
    following.close()
    assert lock.holder() is None
    stuck.close()


async def test_holder_and_waiters_have_labels(end):
    async with client_of(end) as client, client.session() as session, anyio.create_task_group() as tasks:
        lock = client.lock("lock")
        async with lock as held:
            tasks.start_soon(session.lock("lock", label="é\n").acquire)
            await until_keys(client, "lock/", 2)
            label = f"{socket.gethostname()}:{os.getpid()}"
            assert await lock.holder() == trimaran.recipes.Contender(label, held.session.lease_id, held.fencing_token)
            assert [each.label for each in await lock.waiters()] == ["é\n"]
        with pytest.raises(TimeoutError, match=r"xe9\\n"):
            await client.lock("lock", timeout_s=0).__aenter__()


def test_function_that_would_run_without_the_lock_is_refused(node):
    for lock, function in [
        (node.lock("l"), anyio.sleep),
        (node.lock("l"), lambda: (yield)),
        (node._inner.lock("l"), print),
    ]:
        with pytest.raises(TypeError, match="can decorate only"):
            lock(function)


async def test_other_decorators_do_not_hide_an_async_function_or_a_generator(node, end):
    def traced(function):
        return wraps(function)(lambda: function())

    async with client_of(end) as client:
        lock = client.lock("lock", label="held")
        assert (await lock(traced(lock.holder))()).label == "held"
        for function in (lock.holder, lambda: (yield)):
            with pytest.raises(TypeError, match="can decorate only"):
                node.lock("lock")(traced(function))()


async def test_blocking_lock_in_two_tasks_of_one_loop_raises(node):
    lock = node.lock("lock")
    with lock, pytest.raises(RuntimeError, match="not reentrant"):
        contextvars.Context().run(lock.__enter__)


@pytest.mark.long
@pytest.mark.posix
def test_forked_workers_use_their_parents_lock_object_even_while_it_is_held(tmp_path):
    program = """
        import multiprocessing, os, time, trimaran, warnings
        warnings.simplefilter("ignore")
        store = trimaran.open_store_blocking("data", open_timeout_s=120)
        lock = store.lock("lock")

        @lock
        def work():
            print(lock.holder().label.endswith(f":{os.getpid()}"), flush=True)

        workers = [multiprocessing.get_context("fork").Process(target=work) for _ in range(2)]
        with lock:
            for worker in workers:
                worker.start()
            while len(lock.waiters()) < 2:
                time.sleep(0.02)
        for worker in workers:
            worker.join()
        work()
        store.close()
    """
    assert run(program, tmp_path) == ["True"] * 3
