"""A semaphore admits at most its limit, in order of arrival, and a permit ends with its holder."""

import anyio
import pytest

from tests.lib.client.recipes.several import clients, keys, until_keys
from trimaran import Delete
from trimaran.api.errors import RequestTooManyRequests
from trimaran.recipes import LockLost
from trimaran_client.base_client import BaseClient
from trimaran_client.locks.waiting import until_one_deleted
from trimaran_client.values import StoreReplaced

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


@pytest.mark.parametrize(("leaving", "is_refused"), [(0, False), (1, False), (0, True)])
async def test_waiter_in_a_long_queue_watches_only_the_keys_before_its_own(end, leaving, is_refused, monkeypatch):
    """If those watches are refused, it watches the name instead."""
    name = end.key("s")
    sent, watched = anyio.create_memory_object_stream(10)

    def watch(client, key, real=BaseClient.watch, **options):
        if key in ahead:
            sent.send_nowait(key)
            if is_refused:
                raise RequestTooManyRequests
        return real(client, key, **options)

    async def leave(client):
        assert {await watched.receive(), await watched.receive()} == set(ahead[-2:])
        await client.txn(success=[Delete(key) for key in (*ahead[:-2], ahead[-1 - leaving])])

    with sent, watched:
        async with clients(end) as [client, other], anyio.create_task_group() as tasks:
            for number in range(5):
                await other.put(f"{name}/{number}", b"")
            ahead = await keys(other, name)
            monkeypatch.setattr(BaseClient, "watch", watch)
            tasks.start_soon(leave, other)
            async with client.semaphore(name, 2):
                assert len(await keys(other, name)) == 2


async def test_waiter_reads_again_after_a_restore_instead_of_watching_from_the_old_revision(end, monkeypatch):
    def replaced(*_, **__):
        raise StoreReplaced.__new__(StoreReplaced)

    async with clients(end, 1) as [client]:
        await client.put(key := end.key("s/0"), b"")
        page = await client.get_prefix(key)
        monkeypatch.setattr(BaseClient, "watch", replaced)
        assert await until_one_deleted(client, page)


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
            async with other.semaphore(name, 1) as permit:
                assert permit.fencing_token > dead.fencing_token
                assert not await client.txn(compare=[dead.held])
        await dead.wait_lost()
        with pytest.raises(LockLost):
            dead.check()


async def test_session_holds_several_permits_while_the_clock_stands_still(end, monkeypatch):
    monkeypatch.setattr("trimaran_client.system.SYSTEM.unix_time_ns", lambda: 1)
    name = end.key("s")
    async with clients(end, 1) as [client], client.session() as session:
        async with session.semaphore(name, 3), session.semaphore(name, 3), client.semaphore(name, 3):
            assert len(await keys(client, name)) == 3
        assert not await keys(client, name)
