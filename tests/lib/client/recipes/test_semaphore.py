"""A semaphore admits at most its limit, in order of arrival, and a permit ends with its holder."""

from contextlib import AsyncExitStack
from functools import partial

import anyio
import pytest

from tests.lib.client.ends import SOON_S
from tests.lib.client.recipes.several import clients, keys, until_keys
from trimaran import Delete
from trimaran.recipes import Contender, LockLost
from trimaran_client.base_client import BaseClient

pytestmark = pytest.mark.anyio


async def test_waiters_are_admitted_in_order_whichever_holder_leaves(end):
    name, admitted, leave = end.key("s"), [], [anyio.Event() for _ in range(5)]
    sent, arrivals = anyio.create_memory_object_stream(5)

    async def hold(client, number):
        async with client.semaphore(name, 2):
            sent.send_nowait(number)
            await leave[number].wait()

    with sent, arrivals:
        async with clients(end) as [client, other], anyio.create_task_group() as tasks:
            for number in range(5):
                tasks.start_soon(hold, (client, other)[number % 2], number)
                await until_keys(client, name, number + 1)
            admitted += sorted([await arrivals.receive(), await arrivals.receive()])
            for leaving in (1, 2, 0):
                assert not arrivals.statistics().current_buffer_used
                leave[leaving].set()
                admitted.append(await arrivals.receive())
            for each in leave:
                each.set()
    assert admitted == [0, 1, 2, 3, 4]


@pytest.mark.parametrize("limit", [2, 20])
@pytest.mark.parametrize("leaving", [0, -1], ids=["first", "last"])
async def test_waiter_in_a_long_queue_watches_only_the_keys_just_before_it(end, monkeypatch, limit, leaving):
    name, real = end.key("s"), BaseClient.watch_range
    sent, watched = anyio.create_memory_object_stream(10)

    def watch_range(client, start, stop, **options):
        sent.send_nowait((start, stop))
        return real(client, start, stop, **options)

    async def leave(client):
        assert await watched.receive() == (ahead[-limit], ahead[-1] + b"\0")
        await client.txn(success=[Delete(key) for key in (*ahead[:-limit], ahead[-limit:][leaving])])

    with sent, watched:
        async with clients(end) as [client, other], anyio.create_task_group() as tasks:
            for number in range(limit + 3):
                await other.put(f"{name}/{number:02}", b"")
            ahead = await keys(other, name)
            monkeypatch.setattr(BaseClient, "watch_range", watch_range)
            tasks.start_soon(leave, other)
            async with client.semaphore(name, limit):
                assert len(await keys(other, name)) == limit


async def test_attempt_that_fails_leaves_no_key(end):
    name = end.key("s")
    async with clients(end, 1) as [client], client.session() as session:
        async with session.semaphore(name, 2, timeout_s=0) as first, session.semaphore(name, 2) as second:
            for timeout_s in (0, 0.05):
                with pytest.raises(TimeoutError, match="all 2 permits are held"):
                    await session.semaphore(name, 2, timeout_s=timeout_s).__aenter__()
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(session.semaphore(name, 2).__aenter__)
                await until_keys(client, name, 3)
                tasks.cancel_scope.cancel()
            assert await keys(client, name) == [first.key, second.key]
        with pytest.raises(ValueError, match="limit must be positive"):
            client.semaphore(name, 0)


async def test_permit_of_a_dead_holder_goes_to_the_next_waiter(end):
    name = end.key("s")
    async with clients(end) as [client, other], client.semaphore(name, 1) as dead:

        async def expire():
            await until_keys(other, name, 2)
            await other.lease_revoke(dead.session.lease_id)

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(expire)
            async with other.semaphore(name, 1, timeout_s=SOON_S) as permit:
                assert permit.fencing_token > dead.fencing_token
                assert not await client.txn(compare=[dead.held])
        await dead.wait_lost()
        with pytest.raises(LockLost):
            dead.check()


async def test_session_holds_several_permits_while_the_clock_stands_still(end, monkeypatch):
    monkeypatch.setattr("trimaran_client.process.system.SYSTEM.unix_time_ns", lambda: 1)
    name = end.key("s")
    async with clients(end, 1) as [client], client.session() as session:
        async with session.semaphore(name, 3), session.semaphore(name, 3), client.semaphore(name, 3):
            assert len(await keys(client, name)) == 3
        assert not await keys(client, name)


async def test_semaphore_is_a_reusable_lock_with_labels_holders_and_waiters(end):
    name, leave = end.key("s"), anyio.Event()
    async with clients(end, 1) as [client], anyio.create_task_group() as tasks:
        semaphore = client.semaphore(name, 2, label="export")

        @semaphore
        async def export():
            await leave.wait()

        for number in range(3):
            tasks.start_soon(export)
            kvs = await until_keys(client, name, number + 1)
        contenders = [Contender("export", kv.lease, kv.create_revision) for kv in kvs]
        assert (await semaphore.holders(), await semaphore.waiters()) == (contenders[:2], contenders[2:])
        assert await semaphore.holder() == contenders[0]
        leave.set()


async def test_nested_permits_beyond_the_limit_raise_instead_of_hanging(end):
    async with clients(end, 1) as [client], client.session() as session:
        semaphore = client.semaphore(end.key("s"), 2)
        async with semaphore, semaphore:
            with pytest.raises(RuntimeError, match="already held"):
                await semaphore.__aenter__()
            assert not await session.semaphore(end.key("s"), 2).try_acquire()
        async with semaphore:
            assert await session.semaphore(end.key("s"), 2).try_acquire()


async def test_stack_that_another_task_closes_releases_its_own_permit(end):
    async with clients(end, 1) as [client]:
        semaphore, stack = client.semaphore(end.key("s"), 2), AsyncExitStack()
        async with semaphore as permit:
            for step in (partial(stack.enter_async_context, semaphore), stack.aclose):
                async with anyio.create_task_group() as tasks:
                    tasks.start_soon(step)
            assert await keys(client, end.key("s")) == [permit.key]
        with pytest.raises(TypeError, match="limit"):
            client.semaphore(end.key("s"), None)
