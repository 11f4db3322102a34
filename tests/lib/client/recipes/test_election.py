"""Elections: one leader at a time, what it proclaims, how observers follow, and how it continues after a restart."""

from __future__ import annotations

import anyio
import anyio.lowlevel
import pytest

from tests.lib.client.ends import End
from tests.lib.client.recipes.several import SHORTEST_TTL_S, clients, completed_reads, keys, until_keys
from trimaran.api import errors
from trimaran_client import Client, Delete, Put
from trimaran_client.locks.election import Leader, LeadershipLost

pytestmark = pytest.mark.anyio


async def test_leader_key_and_value_match_the_go_client(end: End) -> None:
    """concurrency/election.go: the key is the prefix, a slash and the lease in hex; the value is what is proclaimed."""
    async with clients(end) as [client, other], client.session() as session:
        async with session.election(end.key("e")).campaign(b"one") as leadership:
            assert leadership.session is session
            assert leadership.key == f"{end.key('e')}/{session.lease_id:x}".encode()
            leader = await other.election(end.key("e")).leader()
            assert leader == Leader(b"one", leadership.key, leadership.fencing_token, session.lease_id)
            await leadership.proclaim(b"two")
            again = await other.election(end.key("e")).leader()
            assert (again.value, again.fencing_token) == (b"two", leadership.fencing_token)
            assert await client.txn(compare=[leadership.held], success=[Put(end.key("k"), b"")])
        with pytest.raises(errors.ElectionNoLeader):
            await other.election(end.key("e")).leader()


async def test_candidates_lead_one_at_a_time_in_order(end: End) -> None:
    led: list[bytes] = []

    async def campaign(client: Client, value: bytes) -> None:
        async with client.election(end.key("e")).campaign(value) as leadership:
            leader = await client.election(end.key("e")).leader()
            assert (leader.value, leader.fencing_token) == (value, leadership.fencing_token)
            led.append(value)

    async with clients(end, 3) as [client, second, third]:
        async with anyio.create_task_group() as tasks, client.election(end.key("e")).campaign(b"first"):
            tasks.start_soon(campaign, second, b"second")
            await until_keys(client, end.key("e/"), 2)
            tasks.start_soon(campaign, third, b"third")
            await until_keys(client, end.key("e/"), 3)
            assert led == []
        assert led == [b"second", b"third"]
        assert await keys(client, end.key("e/")) == []


async def test_campaign_that_times_out_or_is_cancelled_leaves_no_key(end: End) -> None:
    async with (
        clients(end) as [client, other],
        other.session() as session,
        client.election(end.key("e")).campaign(b"leads") as leadership,
    ):
        with pytest.raises(TimeoutError):
            async with session.election(end.key("e")).campaign(b"waits", timeout_s=0.05):
                pytest.fail("two leaders")
        assert await keys(client, end.key("e/")) == [leadership.key]
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(session.election(end.key("e")).campaign(b"waits").__aenter__)
            await until_keys(client, end.key("e/"), 2)
            tasks.cancel_scope.cancel()
        assert await keys(client, end.key("e/")) == [leadership.key]


async def test_body_exception_propagates_after_resigning(end: End) -> None:
    async with clients(end, 1) as [client]:
        with pytest.raises(ZeroDivisionError):
            async with client.election(end.key("e")).campaign(b"me"):
                _ = 1 // 0
        assert await keys(client, end.key("e/")) == []


async def test_resigning_early_ends_the_leadership(end: End) -> None:
    async with clients(end) as [client, other], client.election(end.key("e")).campaign(b"me") as leadership:
        await leadership.resign()
        async with other.election(end.key("e")).campaign(b"other"):
            with pytest.raises(LeadershipLost):
                await leadership.proclaim(b"still me")


async def test_leader_is_notified_immediately_when_its_key_or_lease_is_deleted(end: End) -> None:
    async with clients(end) as [client, other]:
        async with client.election(end.key("e")).campaign(b"me", ttl_s=3600) as leadership:
            await other.delete(leadership.key)
            await leadership.wait_lost()
            assert leadership.lost
            with pytest.raises(LeadershipLost):
                leadership.check()
            with pytest.raises(errors.ElectionNotLeader):
                await leadership.proclaim(b"still me")
            assert await keys(client, end.key("e/")) == []
        async with (
            client.election(end.key("e")).campaign(b"me", ttl_s=3600) as leadership,
            anyio.create_task_group() as tasks,
        ):
            tasks.start_soon(other.lease_revoke, leadership.session.lease_id)
            with pytest.raises(LeadershipLost), leadership.cancel_on_loss():
                await anyio.sleep_forever()


async def test_proclaim_fails_if_the_key_was_deleted(end: End) -> None:
    """The watch of the key may not have reported the deletion yet: the transaction compares the key itself."""
    async with clients(end) as [client, other], client.election(end.key("e")).campaign(b"me") as leadership:
        await other.txn(success=[Delete(leadership.key)])
        with pytest.raises(LeadershipLost):
            await leadership.proclaim(b"still me")
        assert await keys(client, end.key("e/")) == []


async def test_observer_sees_every_leader_and_proclamation_in_order(end: End) -> None:
    """Even if the observer is slow, and leaders change while it is busy with something else."""
    async with clients(end) as [client, other]:
        observed = other.election(end.key("e")).observe()
        async with client.session() as session, client.session() as second:
            for number in range(3):
                async with session.election(end.key("e")).campaign(b"a%d" % number) as leadership:
                    if number == 1:
                        assert (await anext(observed)).value == b"a1", "earlier values are not reported"
                        await leadership.proclaim(b"a1'")
                        await leadership.proclaim(b"a1''")
            async with second.election(end.key("e")).campaign(b"b") as leadership:
                values = []
                async for leader in observed:
                    values.append(leader.value)
                    if leader.value == b"b":
                        break
                assert values == [b"a1'", b"a1''", b"a2", b"b"]
                await leadership.proclaim(b"b'")
                assert (await anext(observed)).value == b"b'"


async def test_observer_sees_a_waiting_candidate_once_it_leads(end: End) -> None:
    """Its key is older than the previous leader's last proclamation, and the observer must still report it."""
    async with clients(end) as [client, other], client.session() as first, client.session() as second:
        observed = other.election(end.key("e")).observe()
        async with anyio.create_task_group() as tasks, first.election(end.key("e")).campaign(b"first") as leadership:
            campaign = second.election(end.key("e")).campaign(b"second")
            tasks.start_soon(campaign.__aenter__)
            await until_keys(client, end.key("e/"), 2)
            await leadership.proclaim(b"first'")
            assert (await anext(observed)).value == b"first'"
        assert (await anext(observed)).value == b"second"


async def test_observer_can_start_before_there_is_a_leader(end: End) -> None:
    async with clients(end) as [client, other]:
        seen: list[bytes] = []

        async def observe() -> None:
            async for leader in other.election(end.key("e")).observe():
                seen.append(leader.value)
                if len(seen) == 2:
                    return

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(observe)
            for value in (b"one", b"two"):
                async with client.election(end.key("e")).campaign(value):
                    while value not in seen:  # an observer may miss a leader that leads only for a moment
                        await anyio.sleep(0.01)
        assert seen == [b"one", b"two"]


async def test_observer_resumes_with_the_current_leader_after_a_compaction(
    end: End, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with clients(end) as [client, other], client.session() as session:
        observed = other.election(end.key("e")).observe()
        async with session.election(end.key("e")).campaign(b"one") as leadership:
            assert (await anext(observed)).value == b"one"
            await leadership.proclaim(b"never seen")
        async with session.election(end.key("e")).campaign(b"two") as leadership:
            await client.compact((await client.put(end.key("k"), b"")).revision)
            assert (await anext(observed)).value == b"two"
            await client.put(end.key("k"), b"")
            await client.compact((await client.put(end.key("k"), b"")).revision)
            reads = completed_reads(other, monkeypatch)
            async with anyio.create_task_group() as tasks:

                async def look() -> None:
                    assert (await anext(observed)).value == b"three", "no value is reported twice"

                tasks.start_soon(look)
                while not reads:
                    await client.get(end.key("k"))
                await leadership.proclaim(b"three")


async def test_cancelled_wait_for_the_next_leader_loses_none(end: End) -> None:
    async with clients(end) as [client, other]:
        observed = other.election(end.key("e")).observe()
        values: list[bytes] = []
        async with client.election(end.key("e")).campaign(b"0") as leadership:
            assert (await anext(observed)).value == b"0"
            for number in range(1, 25):
                await leadership.proclaim(b"%d" % number)
                async with anyio.create_task_group() as tasks:

                    async def look() -> None:
                        values.append((await anext(observed)).value)

                    tasks.start_soon(look)
                    for _ in range(number):
                        await anyio.lowlevel.checkpoint()
                    tasks.cancel_scope.cancel()
            while len(values) < 24:
                values.append((await anext(observed)).value)
        assert values == [b"%d" % number for number in range(1, 25)]


async def test_leader_resumes_after_a_restart(end: End) -> None:
    """Like ResumeElection in etcd's Go client, but this one also checks that the leader still leads."""
    async with clients(end) as [client, other]:
        async with client.session(ttl_s=30) as session, session.election(end.key("e")).campaign(b"me") as leadership:
            token = leadership.fencing_token
            await session.orphan()
        assert (await other.election(end.key("e")).leader()).fencing_token == token
        async with other.session(lease_id=session.lease_id) as successor:
            with pytest.raises(LeadershipLost, match=str(token)):
                async with successor.election(end.key("e")).resume(token + 1):
                    pytest.fail("another leadership was resumed")
            async with successor.election(end.key("e")).resume(token) as again:
                assert again.fencing_token == token
                assert (await other.election(end.key("e")).leader()).value == b"me"
                await again.proclaim(b"me again")
        with pytest.raises(errors.ElectionNoLeader):
            await other.election(end.key("e")).leader()


async def test_non_leader_cannot_resume_and_does_not_join_the_queue(end: End) -> None:
    async with clients(end) as [client, other], client.session() as session:
        with pytest.raises(errors.ElectionNoLeader):
            async with session.election(end.key("e")).resume():
                pytest.fail("there was no leader")
        async with other.election(end.key("e")).campaign(b"other") as leadership:
            with pytest.raises(LeadershipLost):
                async with session.election(end.key("e")).resume():
                    pytest.fail("the other leads")
            assert await keys(client, end.key("e/")) == [leadership.key]
        with pytest.raises(RuntimeError, match="resume needs a session"):
            client.election(end.key("e")).resume()


async def test_campaign_with_the_lease_of_a_leader_proclaims_its_own_value(end: End) -> None:
    async with clients(end) as [client, other]:
        async with client.session(ttl_s=30) as session, session.election(end.key("e")).campaign(b"before"):
            token = (await client.election(end.key("e")).leader()).fencing_token
            await session.orphan()
        async with (
            other.session(lease_id=session.lease_id) as successor,
            successor.election(end.key("e")).campaign(b"after") as leadership,
        ):
            assert leadership.fencing_token == token
            assert (await client.election(end.key("e")).leader()).value == b"after"


async def test_next_candidate_leads_when_the_leaders_lease_expires(end: End) -> None:
    async with (
        clients(end) as [client, other],
        client.session(ttl_s=SHORTEST_TTL_S) as session,
        session.election(end.key("e")).campaign(b"stops") as leadership,
    ):
        await session.orphan()
        async with other.election(end.key("e")).campaign(b"next") as successor:
            assert successor.fencing_token > leadership.fencing_token
        await leadership.wait_lost()
