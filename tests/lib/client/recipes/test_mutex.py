"""Locks: one holder at a time, in order. A loss is detected immediately. A failed wait leaves no key."""

from __future__ import annotations

import asyncio
import contextlib

import anyio
import anyio.lowlevel
import pytest

from tests.lib.client.ends import SOON_S, End
from tests.lib.client.recipes.several import SHORTEST_TTL_S, clients, keys, until_keys
from trimaran_client import Client, Delete, EventKind, Key, Put
from trimaran_client.locks.claim_request import enter
from trimaran_client.locks.inner_session import SessionLost
from trimaran_client.locks.mutex import LockLost, Mutex
from trimaran_client.locks.session import inner_session

pytestmark = pytest.mark.anyio


async def test_lock_key_matches_the_go_client(end: End) -> None:
    """concurrency/mutex.go: the key is the prefix, a slash and the lease in hex; it is empty and on the lease."""
    async with clients(end, 1) as [client], client.session() as session:
        async with session.lock(end.key("lock"), label="") as lock:
            kv = await client.get(lock.key)
            assert kv is not None
            assert lock.key == f"{end.key('lock')}/{session.lease_id:x}".encode()
            assert (kv.value, kv.lease, kv.create_revision) == (b"", session.lease_id, lock.fencing_token)
            assert not lock.lost
            lock.check()
        assert await client.get(kv.key) is None
        assert not lock.acquired


async def test_holders_are_exclusive_and_fencing_tokens_increase(end: End) -> None:
    """A counter that is read and written in two steps, while other tasks run between the steps."""
    tokens: list[int] = []

    async def work(client: Client) -> None:
        for _ in range(3):
            async with client.lock(end.key("lock")) as lock:
                kv = await client.get(end.key("counter"))
                await anyio.lowlevel.checkpoint()
                count = 0 if kv is None else int(kv.value)
                assert await client.txn(compare=[lock.held], success=[Put(end.key("counter"), b"%d" % (count + 1))])
                tokens.append(lock.fencing_token)

    async with clients(end, 4) as some:
        async with anyio.create_task_group() as tasks:
            for client in some:
                tasks.start_soon(work, client)
        kv = await some[0].get(end.key("counter"))
        assert kv is not None
        assert kv.value == b"12"
        assert tokens == sorted(set(tokens))
        assert await keys(some[0], end.key("lock")) == []


async def test_waiters_acquire_in_request_order(end: End) -> None:
    order: list[int] = []

    async def wait(client: Client, number: int) -> None:
        async with client.lock(end.key("lock")):
            order.append(number)

    async with clients(end, 4) as [first, *others]:
        async with anyio.create_task_group() as tasks, first.lock(end.key("lock")):
            for number, client in enumerate(others):
                tasks.start_soon(wait, client, number)
                await until_keys(first, end.key("lock/"), 2 + number)
            assert order == []
        assert order == [0, 1, 2]


async def test_try_acquire_takes_a_free_lock_and_otherwise_writes_nothing(end: End) -> None:
    async with clients(end) as [client, other], client.session() as session, other.session() as second:
        mine, theirs = session.lock(end.key("lock")), second.lock(end.key("lock"))
        assert await mine.try_acquire()
        async with client.watch_prefix(end.key("lock/")) as watch:
            assert not await theirs.try_acquire()
            assert not theirs.acquired
            await mine.release()
            assert (await anext(watch)).kind is EventKind.DELETE, "nothing was written before it"
        assert await theirs.try_acquire()
        assert await keys(client, end.key("lock")) == [theirs.key]
        await theirs.release()


async def test_lock_is_not_reentrant(end: End) -> None:
    async with clients(end, 1) as [client], client.session() as session:
        async with session.lock(end.key("lock")) as lock:
            with pytest.raises(RuntimeError, match="not reentrant"):
                await lock.acquire()
            with pytest.raises(RuntimeError, match="not reentrant"):
                await lock.try_acquire()
            with pytest.raises(RuntimeError, match="use another session"):
                await session.lock(end.key("lock")).acquire()
            async with session.lock(end.key("other")):
                pass
        await lock.acquire()
        await lock.release()
        with pytest.raises(RuntimeError, match="is not held"):
            await lock.release()
        with pytest.raises(RuntimeError, match="is not held"):
            _ = lock.held


async def test_timeout_leaves_no_key(end: End) -> None:
    async with clients(end) as [client, other], client.session() as session, other.session() as second:
        async with session.lock(end.key("lock")) as lock:
            holder = (
                rf"lock .*lock was not acquired within 0\.05 s: lease {session.lease_id:x} \(.+:\d+\) has held it since"
            )
            with pytest.raises(TimeoutError, match=holder):
                await second.lock(end.key("lock")).acquire(timeout_s=0.05)
            with pytest.raises(TimeoutError):
                async with other.lock(end.key("lock"), timeout_s=0.05):
                    pytest.fail("two holders")
            assert await keys(client, end.key("lock")) == [lock.key]
        assert len(await client.leases()) >= 2
        await second.lock(end.key("lock")).acquire(timeout_s=30)


async def test_cancelled_wait_leaves_no_key_and_the_next_waiter_keeps_waiting(end: End) -> None:
    """The client behind the cancelled one wakes up, and must see that another client still holds the lock."""
    held: list[str] = []
    scope = anyio.CancelScope()

    async def cancelled(client: Client) -> None:
        with scope:
            async with client.lock(end.key("lock")):
                held.append("cancelled")

    async def patient(client: Client) -> None:
        async with client.lock(end.key("lock")):
            held.append("patient")

    async with clients(end, 3) as [client, second, third], client.session() as session:
        lock = session.lock(end.key("lock"))
        await lock.acquire()
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(cancelled, second)
            await until_keys(client, end.key("lock/"), 2)
            tasks.start_soon(patient, third)
            queue = await until_keys(client, end.key("lock/"), 3)
            scope.cancel()
            left = await until_keys(client, end.key("lock/"), 2)
            assert [kv.key for kv in left] == [lock.key, queue[2].key]
            assert held == []
            await lock.release()
        assert held == ["patient"]
        assert await keys(client, end.key("lock/")) == []


async def test_cancellation_at_any_checkpoint_leaves_no_key(end: End) -> None:
    """Cancelled before it starts, and while its key is created, watched and deleted."""
    async with clients(end) as [client, other], client.session() as session, other.session() as second:
        lock = session.lock(end.key("lock"))
        for free in (True, False):
            if not free:
                await lock.acquire()
            for rounds in range(12):
                theirs = second.lock(end.key("lock"))
                async with anyio.create_task_group() as tasks:
                    tasks.start_soon(theirs.acquire)
                    for _ in range(rounds):
                        await anyio.lowlevel.checkpoint()
                    tasks.cancel_scope.cancel()
                if theirs.acquired:
                    assert free, "two holders"
                    await theirs.release()
                assert await keys(client, end.key("lock/")) == ([] if free else [lock.key])


@pytest.mark.parametrize("anyio_backend", ["asyncio"])
async def test_native_asyncio_cancellation_leaves_no_key(end: End) -> None:
    """Task.cancel ignores anyio's shields, and comes once: while the key is created, waited on, or deleted."""

    async def use(lock: Mutex) -> None:
        async with lock:
            await asyncio.sleep(0)

    async with clients(end) as [client, other], client.session() as session, other.session() as second:
        lock = session.lock(end.key("lock"))
        for free in (True, False):
            if not free:
                await lock.acquire()
            for rounds in range(25):
                task = asyncio.ensure_future(use(second.lock(end.key("lock"))))
                for _ in range(rounds):
                    await asyncio.sleep(0)
                task.cancel()
                with contextlib.suppress(asyncio.CancelledError):
                    await task
                    assert free, "two holders"
                assert await keys(client, end.key("lock/")) == ([] if free else [lock.key])


async def test_cancelled_release_completes(end: End) -> None:
    async with clients(end, 1) as [client], client.session() as session:
        with anyio.CancelScope() as scope:
            async with session.lock(end.key("lock")):
                scope.cancel()
        assert await keys(client, end.key("lock/")) == []
        lock = session.lock(end.key("lock"))
        await lock.acquire()
        with anyio.CancelScope() as scope:
            scope.cancel()
            await lock.release()
        assert await keys(client, end.key("lock/")) == []


async def test_body_exception_propagates_and_the_lock_is_released(end: End) -> None:
    async with clients(end, 1) as [client]:
        with pytest.raises(ZeroDivisionError):
            async with client.lock(end.key("lock")):
                _ = 1 // 0
        assert await keys(client, end.key("lock/")) == []


async def test_lock_is_lost_immediately_when_its_key_is_deleted(end: End) -> None:
    """The lease survives, so only the deleted key shows the loss."""
    async with clients(end) as [client, other], client.session(ttl_s=3600) as session:
        async with session.lock(end.key("lock")) as lock:
            await other.delete(lock.key)
            await lock.wait_lost()
            assert lock.lost
            with pytest.raises(LockLost, match="key was deleted"):
                lock.check()
            assert not await client.txn(compare=[lock.held], success=[Put(end.key("k"), b"")])
            await other.put(lock.key, b"")
            assert not await client.txn(compare=[lock.held], success=[Put(end.key("k"), b"")])
        assert not session.lost


async def test_revoking_the_lease_loses_the_lock_immediately_and_cancels_the_body(end: End) -> None:
    async with clients(end) as [client, other], client.session(ttl_s=3600) as session:
        async with anyio.create_task_group() as tasks, session.lock(end.key("lock")) as lock:
            tasks.start_soon(other.lease_revoke, session.lease_id)
            with pytest.raises(LockLost), lock.cancel_on_loss():
                await anyio.sleep_forever()
        async with other.lock(end.key("lock")) as theirs:
            assert theirs.fencing_token > 0


async def test_lock_is_lost_with_its_session_even_if_its_key_exists(end: End) -> None:
    """A partitioned client can detect the loss only by its own clock."""
    async with clients(end, 1) as [client], client.session() as session, session.lock(end.key("lock")) as lock:
        inner_session(session).lose()
        assert lock.lost
        with pytest.raises(LockLost, match=f"{session.lease_id:x}"):
            lock.check()
        assert await keys(client, end.key("lock/")) == [lock.key]


async def test_lock_passes_to_the_next_waiter_when_the_session_expires(end: End) -> None:
    async with (
        clients(end) as [client, other],
        client.session(ttl_s=SHORTEST_TTL_S) as session,
        session.lock(end.key("lock")) as lock,
        anyio.create_task_group() as tasks,
    ):
        token = lock.fencing_token
        await session.orphan()
        tasks.start_soon(lock.wait_lost)
        async with other.lock(end.key("lock")) as theirs:
            assert theirs.fencing_token > token
            assert not await client.txn(compare=[lock.held], success=[Put(end.key("k"), b"stale")])


async def test_waiter_that_loses_its_key_or_its_lease_stops_waiting(end: End) -> None:
    errors: list[BaseException] = []

    async def wait(client: Client, ttl_s: int) -> None:
        try:
            async with client.lock(end.key("lock"), ttl_s=ttl_s):
                pytest.fail("two holders")
        except (LockLost, SessionLost) as error:
            errors.append(error)

    async with clients(end) as [client, other], client.lock(end.key("lock")) as lock:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(wait, other, 3600)
            _, waiter = await until_keys(client, end.key("lock/"), 2)
            await client.delete(waiter.key)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(wait, other, 3600)
            _, waiter = await until_keys(client, end.key("lock/"), 2)
            await client.lease_revoke(waiter.lease)
        assert [type(error) for error in errors] == [LockLost, LockLost]
        assert await keys(client, end.key("lock/")) == [lock.key]


async def test_waiter_whose_key_is_deleted_with_the_holders_does_not_acquire(end: End) -> None:
    """Even if the watch of its own key is late: in this test that watch reports nothing."""
    prefix = end.key("lock/").encode()
    async with clients(end) as [client, other], client.lock(end.key("lock")) as lock, other.session() as session:
        entered = await enter(inner_session(session), prefix, b"", LockLost, "lock")
        assert entered is not None
        entered.claim._until_gone = anyio.sleep_forever

        async def wait() -> None:
            with pytest.raises(LockLost):
                await entered.claim.wait_first(prefix)

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(wait)
            await client.get(prefix)
            await client.txn(success=[Delete(lock.key), Delete(entered.claim.key)])
        await lock.wait_lost()


async def test_lock_cannot_be_acquired_with_a_revoked_lease(end: End) -> None:
    async with clients(end) as [client, other], client.session(ttl_s=3600) as session:
        await other.lease_revoke(session.lease_id)
        with pytest.raises(SessionLost):
            await session.lock(end.key("lock")).acquire()
        assert session.lost
        with pytest.raises(SessionLost):
            await session.lock(end.key("lock")).try_acquire()


async def test_successor_session_keeps_holding_the_lock(end: End) -> None:
    async with clients(end) as [client, other]:
        async with client.session(ttl_s=30) as session, session.lock(end.key("lock")) as lock:
            token = lock.fencing_token
            await session.orphan()
        async with other.session(lease_id=session.lease_id) as successor:
            again = successor.lock(end.key("lock"))
            assert await again.try_acquire()
            assert again.fencing_token == token
            await again.release()
            assert await keys(client, end.key("lock/")) == []


async def test_lock_with_a_nested_name_counts_as_in_go(end: End) -> None:
    """The keys of "a/b" are below "a/". etcd's Go client counts them too, and both clients must agree on the holder."""
    async with clients(end, 1) as [client], client.session() as session, session.lock(end.key("a/b")):
        assert not await session.lock(end.key("a")).try_acquire()


async def test_release_deletes_only_the_key_it_made(end: End) -> None:
    async with clients(end, 1) as [client], client.session() as session:
        lock = session.lock(end.key("lock"))
        await lock.acquire()
        key = lock.key
        await client.txn(compare=[Key(key).exists], success=[Delete(key)])
        await client.put(key, b"somebody else's")
        await lock.release()
        assert await keys(client, end.key("lock/")) == [key]


async def test_lock_is_released_when_cancelled_together_with_its_client(end: End) -> None:
    """As when a program is interrupted: the next client does not have to wait until the lease expires."""
    if end.is_embedded:
        pytest.skip("an embedded node stops with its client")
    async with end.connect() as other:
        with anyio.CancelScope() as scope:
            async with end.connect() as client, client.lock(end.key("lock"), ttl_s=600):
                scope.cancel()
                await anyio.sleep_forever()
        with anyio.fail_after(SOON_S):
            async with other.lock(end.key("lock")):
                pass
