"""Sessions: what ends with the block, how a loss is reported, and how a lease is handed over."""

from __future__ import annotations

import anyio
import pytest

from tests.lib.client.ends import End
from tests.lib.client.recipes.several import SHORTEST_TTL_S, clients, until_keys
from trimaran.api import errors
from trimaran_client import EventKind, LeaseLost
from trimaran_client.client import Session
from trimaran_client.locks.inner_session import SessionLost
from trimaran_client.locks.mutex import LockLost
from trimaran_client.locks.session import inner_session

pytestmark = pytest.mark.anyio


async def test_session_and_its_keys_live_as_long_as_its_block(end: End) -> None:
    async with clients(end, 1) as [client]:
        async with client.session(ttl_s=30) as session:
            assert session.ttl_s == 30
            await client.put(end.key("k"), b"v", lease=session.lease_id)
            assert session.lease_id in await client.leases()
            assert not session.lost
            session.check()
        assert await client.get(end.key("k")) is None
        assert session.lease_id not in await client.leases()


async def test_body_exception_propagates_unchanged(end: End) -> None:
    async with clients(end, 1) as [client]:
        with pytest.raises(ZeroDivisionError):
            async with client.session() as session:
                _ = 1 // 0
        assert session.lease_id not in await client.leases()


async def test_block_cancelled_from_outside_ends_and_revokes(end: End) -> None:
    async with clients(end, 1) as [client], client.watch(end.key("k")) as watch:
        with anyio.CancelScope() as scope:
            async with client.session() as session:
                await client.put(end.key("k"), b"v", lease=session.lease_id)
                scope.cancel()
                await anyio.sleep_forever()
        assert scope.cancelled_caught
        assert [(await anext(watch)).kind for _ in range(2)] == [EventKind.PUT, EventKind.DELETE]


async def test_revoked_session_is_detected_as_lost(end: End) -> None:
    async with clients(end) as [client, other], client.session(ttl_s=SHORTEST_TTL_S) as session:
        await other.lease_revoke(session.lease_id)
        await session.wait_lost()
        assert session.lost
        with pytest.raises(SessionLost, match=f"{session.lease_id:x}") as told:
            session.check()
        assert isinstance(told.value, LeaseLost)
        with pytest.raises(SessionLost), session.cancel_on_loss():
            pytest.fail("a block was entered after the loss")


async def test_loss_cancels_only_cancel_on_loss_blocks(end: End) -> None:
    ended = []

    async with clients(end) as [client, other], client.session(ttl_s=SHORTEST_TTL_S) as session:

        async def asks() -> None:
            with pytest.raises(SessionLost), session.cancel_on_loss():
                await anyio.sleep_forever()
            ended.append("asked")

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(asks)
            tasks.start_soon(asks)
            with session.cancel_on_loss():
                await client.get(end.key("k"))  # ends before the session is lost
            await other.lease_revoke(session.lease_id)
            await session.wait_lost()
        assert ended == ["asked", "asked"]
        await client.put(end.key("k"), b"the body itself continues")


async def test_exception_raised_by_a_cancelled_block_is_not_replaced(end: End) -> None:
    async with clients(end) as [client, other], client.session(ttl_s=SHORTEST_TTL_S) as session:

        async def fails_when_cancelled() -> None:
            try:
                await anyio.sleep_forever()
            finally:
                raise KeyError("of the block")

        await other.lease_revoke(session.lease_id)
        with pytest.raises(KeyError), session.cancel_on_loss():
            await fails_when_cancelled()


async def test_session_can_reuse_an_existing_lease(end: End) -> None:
    async with clients(end) as [client, other]:
        grant = await client.lease_grant(40)
        await client.put(end.key("k"), b"v", lease=grant.id)
        async with other.session(lease_id=grant.id) as session:
            assert (session.lease_id, session.ttl_s) == (grant.id, 40)
        assert await client.get(end.key("k")) is None
        with pytest.raises(errors.LeaseNotFound):
            async with other.session(lease_id=grant.id):
                pytest.fail("the lease is gone")


async def test_orphaned_session_leaves_lease_and_keys_to_its_successor(end: End) -> None:
    async with clients(end) as [client, other]:
        async with client.session(ttl_s=30) as session:
            await client.put(end.key("k"), b"v", lease=session.lease_id)
            await session.orphan()
            await session.wait_lost()
            assert session.lost
            with pytest.raises(SessionLost, match="orphaned"):
                session.check()
        assert await client.get(end.key("k")) is not None
        async with other.session(lease_id=session.lease_id):
            assert await client.get(end.key("k")) is not None
        assert await client.get(end.key("k")) is None


async def test_lease_that_is_not_renewed_expires(end: End) -> None:
    async with clients(end, 1) as [client], client.watch(end.key("k"), puts=False) as watch:
        async with client.session(ttl_s=SHORTEST_TTL_S) as session:
            await client.put(end.key("k"), b"v", lease=session.lease_id)
            await session.orphan()
        assert (await anext(watch)).kind is EventKind.DELETE


async def test_session_can_be_entered_only_once_and_not_used_afterwards(end: End) -> None:
    async with clients(end, 1) as [client]:
        session = Session(client)
        with pytest.raises(RuntimeError, match="enter the lease first"):
            _ = session.lease_id
        async with session:
            with pytest.raises(RuntimeError, match="entered only once"):
                await session.__aenter__()
        with pytest.raises(RuntimeError, match="session is closed"):
            await session.lock(end.key("lock")).acquire()
        await until_keys(client, end.key(), 0)


async def test_lost_session_and_its_dependents_can_restart(end: End) -> None:
    name, key = end.key("lock"), end.key("k")
    async with clients(end) as [client, other], client.session(ttl_s=30) as session:
        first = session.lease_id
        await session.restart()
        assert session.lease_id == first, "nothing was lost"
        async with session.lock(name) as lock:
            await other.lease_revoke(first)
            await lock.wait_lost()
            with pytest.raises(LockLost):
                lock.check()
        with pytest.raises(SessionLost, match="no longer exists"):
            await session.lock(name).acquire()
        with pytest.raises(SessionLost, match="restart"):
            session.check()
        await session.restart()
        session.check()
        assert not session.lost
        assert session.lease_id != first
        assert session.ttl_s == 30
        assert lock.session is session
        await client.put(key, b"v", lease=session.lease_id)
        async with session.lock(name) as lock:
            lock.check()
            async with session.election(end.key("election")).campaign(b"me") as leadership:
                leadership.check()
        second = session.lease_id
        await other.lease_revoke(second)
        await session.restart()  # asks the server, because the session may not know of the loss yet
        assert session.lease_id != second
        session.check()


async def test_restart_revokes_a_lease_that_outlived_the_loss(end: End) -> None:
    """After an outage the cluster restarts the TTL of every lease, so old keys would survive and block new ones."""
    async with clients(end) as [client, other], client.session(ttl_s=600) as session:
        first = session.lease_id
        await client.put(end.key("k"), b"old", lease=first)
        inner_session(session).lose()
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(session.restart)
            tasks.start_soon(session.restart)
        assert await other.get(end.key("k")) is None
        leases = await other.leases()
        assert first not in leases
        assert session.lease_id in leases


async def test_orphaned_session_cannot_restart(end: End) -> None:
    async with clients(end, 1) as [client]:
        async with client.session(ttl_s=SHORTEST_TTL_S) as session:
            await session.orphan()
            with pytest.raises(RuntimeError, match="orphaned"):
                await session.restart()
        with pytest.raises(RuntimeError, match="session is closed"):
            await session.restart()
