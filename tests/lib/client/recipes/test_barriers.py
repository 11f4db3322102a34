"""Barriers: which clients wait, which may pass, and what keys are left when a waiting client gives up."""

from __future__ import annotations

from collections.abc import Sequence

import anyio
import anyio.lowlevel
import pytest

from tests.lib.client.ends import End
from tests.lib.client.recipes.several import clients, keys, until_keys
from trimaran_client import Client, Compare, Op, Put, RangePage, Txn, TxnResult
from trimaran_client.calls.backend import View
from trimaran_client.client import Session
from trimaran_client.recipes import LeasingClient
from trimaran_client.recipes.barrier import Barrier, BarrierHeld
from trimaran_client.recipes.double_barrier import BarrierFull, DoubleBarrier, PlaceLost

pytestmark = pytest.mark.anyio


async def test_barrier_blocks_waiters_until_it_is_released(end: End) -> None:
    passed: list[int] = []

    async def wait(client: Client, number: int) -> None:
        await Barrier(client, end.key("b")).wait()
        passed.append(number)

    async with clients(end, 3) as some:
        barrier = Barrier(some[0], end.key("b"))
        await barrier.wait()
        await barrier.hold()
        kv = await some[0].get(end.key("b"))
        assert kv is not None
        assert (kv.value, kv.lease) == (b"", 0)
        with pytest.raises(BarrierHeld):
            await Barrier(some[1], end.key("b")).hold()
        async with anyio.create_task_group() as tasks:
            for number, client in enumerate(some):
                tasks.start_soon(wait, client, number)
            await some[1].put(end.key("b"), b"")  # changing the key does not release the barrier
            for client in some:
                await client.get(end.key("b"))
            assert passed == []
            await Barrier(some[1], end.key("b")).release()
        assert sorted(passed) == [0, 1, 2]
        await barrier.release()
        await barrier.hold()


async def test_wait_times_out_and_leaves_no_key(end: End) -> None:
    async with clients(end, 1) as [client], client.session() as session:
        await Barrier(client, end.key("b")).hold()
        with pytest.raises(TimeoutError):
            await Barrier(client, end.key("b")).wait(timeout_s=0.05)
        with pytest.raises(TimeoutError):
            await DoubleBarrier(session, end.key("d"), 2).enter(timeout_s=0.05)
        assert await keys(client, end.key("d")) == []


async def test_barrier_is_released_when_its_session_ends(end: End) -> None:
    async with clients(end) as [client, other]:
        async with client.session() as session:
            await Barrier(client, end.key("b")).hold(lease=session.lease_id)
        await Barrier(other, end.key("b")).wait()


async def test_double_barrier_waits_for_all_to_enter_and_all_to_leave(end: End) -> None:
    """Two rounds with the same name: keys left from the first round must let no client through in the second."""
    for _ in range(2):
        log: list[str] = []

        async def take_part(client: Client, log: list[str] = log) -> None:
            async with client.session() as session:
                barrier = DoubleBarrier(session, end.key("d"), 3)
                log.append("come")
                await barrier.enter()
                log.append("enter")
                await barrier.leave()
                log.append("left")

        async with clients(end, 3) as some:
            async with anyio.create_task_group() as tasks:
                for number, client in enumerate(some):
                    if number == 2:
                        await until_keys(some[0], end.key("d/waiters/"), 2)
                        assert log == ["come", "come"]
                    tasks.start_soon(take_part, client)
            assert log.index("enter") == 3
            assert log.index("left") > max(at for at, what in enumerate(log) if what == "come")
            assert log.count("left") == 3
            assert await keys(some[0], end.key("d/")) == []


async def test_participant_inside_keeps_the_others_from_leaving(end: End) -> None:
    left: list[int] = []

    async with clients(end, 3) as some, some[0].session() as a, some[1].session() as b, some[2].session() as c:
        barriers = [DoubleBarrier(session, end.key("d"), 3) for session in (a, b, c)]

        async def enter(number: int) -> None:
            await barriers[number].enter()

        async def leave(number: int) -> None:
            await barriers[number].leave()
            left.append(number)

        async with anyio.create_task_group() as tasks:
            for number in range(3):
                tasks.start_soon(enter, number)
                if number < 2:
                    await until_keys(some[0], end.key("d/waiters/"), number + 1)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(leave, 0)
            tasks.start_soon(leave, 1)
            await until_keys(some[0], end.key("d/waiters/"), 2)  # the first waits with its key, the second without
            for client in some:
                await client.get(end.key("k"))
            assert left == []
            tasks.start_soon(leave, 2)
        assert sorted(left) == [0, 1, 2]
        assert await keys(some[0], end.key("d/")) == []


async def test_extra_participant_is_rejected_and_leaves_no_key(end: End) -> None:
    async with clients(end, 3) as some, some[0].session() as a, some[1].session() as b, some[2].session() as c:
        async with anyio.create_task_group() as tasks:
            for session in (a, b):
                tasks.start_soon(DoubleBarrier(session, end.key("d"), 2).enter)
        with pytest.raises(BarrierFull):
            await DoubleBarrier(c, end.key("d"), 2).enter()
        assert len(await keys(some[0], end.key("d/waiters/"))) == 2


async def test_exactly_count_of_many_concurrent_participants_enter(end: End) -> None:
    results: list[str] = []
    all_told = anyio.Event()

    async def come(client: Client) -> None:
        async with client.session() as session:
            barrier = DoubleBarrier(session, end.key("d"), 2)
            try:
                await barrier.enter()
                results.append("entered")
            except BarrierFull:
                results.append("full")
            if len(results) == 5:
                all_told.set()
            await all_told.wait()
            await barrier.leave()

    async with clients(end, 2) as some:
        async with anyio.create_task_group() as tasks:
            for each in range(5):
                tasks.start_soon(come, some[each % 2])
        assert sorted(results) == ["entered"] * 2 + ["full"] * 3
        assert await keys(some[0], end.key("d/")) == []


async def test_next_round_waits_until_the_last_round_has_left(end: End) -> None:
    """With etcd's Go client, the third client could enter as soon as one of the two has left."""
    async with clients(end, 3) as some, some[0].session() as a, some[1].session() as b, some[2].session() as c:
        first, second = (DoubleBarrier(session, end.key("d"), 2) for session in (a, b))
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(first.enter)
            await until_keys(some[2], end.key("d/waiters/"), 1)
            tasks.start_soon(second.enter)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(second.leave)
            await until_keys(some[2], end.key("d/waiters/"), 1)
            with pytest.raises(BarrierFull):
                await DoubleBarrier(c, end.key("d"), 2).enter()
            await first.leave()


async def test_leaving_participant_does_not_wait_for_the_next_round(end: End) -> None:
    async with clients(end, 3) as some, some[0].session() as a, some[1].session() as b, some[2].session() as c:
        first, second = (DoubleBarrier(session, end.key("d"), 2) for session in (a, b))
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(first.enter)
            await until_keys(some[2], end.key("d/waiters/"), 1)
            tasks.start_soon(second.enter)
        async with anyio.create_task_group() as leaving:
            leaving.start_soon(second.leave)
            await until_keys(some[2], end.key("d/waiters/"), 1)
            await some[2].put(end.key("d/waiters/of-a-go-client"), b"", lease=c.lease_id)
            leaving.start_soon(first.leave)
        assert await keys(some[0], end.key("d/")) == [end.key("d/waiters/of-a-go-client").encode()]


async def test_participant_that_gives_up_does_not_complete_the_barrier(
    end: End, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One client gives up between the count that finds all clients and the write that says so."""
    entered: list[str] = []
    tried = anyio.Event()
    gives_up = end.key("d/waiters/gives-up")

    async with clients(end) as [client, other], client.session() as a, other.session() as b:
        txn = client.txn

        async def late(*, compare: Sequence[Compare] = (), success: Sequence[Op] = ()) -> TxnResult:
            says_ready = any(isinstance(op, Put) for op in success)
            if says_ready:
                await other.delete(gives_up)
            result = await txn(compare=compare, success=success)
            if says_ready:
                tried.set()
            return result

        async def enter(session: Session, name: str) -> None:
            await DoubleBarrier(session, end.key("d"), 2).enter()
            entered.append(name)

        await client.put(gives_up, b"")
        async with anyio.create_task_group() as tasks:
            with monkeypatch.context() as patched:
                patched.setattr(client, "txn", late)
                tasks.start_soon(enter, a, "a")
                await tried.wait()
            assert await client.get(end.key("d/ready")) is None
            assert entered == []
            tasks.start_soon(enter, b, "b")
        assert sorted(entered) == ["a", "b"]


async def test_barrier_left_ready_by_dead_participants_blocks_the_next_round(end: End) -> None:
    async with clients(end) as some, some[0].session() as a, some[1].session() as b:
        await some[0].put(end.key("d/ready"), b"")
        entered: list[int] = []

        async def enter(number: int) -> None:
            await DoubleBarrier((a, b)[number], end.key("d"), 2).enter()
            entered.append(number)

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(enter, 0)
            await until_keys(some[0], end.key("d/waiters/"), 1)
            await some[0].get(end.key("k"))
            assert entered == []
            tasks.start_soon(enter, 1)
        assert sorted(entered) == [0, 1]


async def test_participant_that_gives_up_leaves_no_key_and_frees_its_place(end: End) -> None:
    async with clients(end, 3) as some, some[0].session() as a, some[1].session() as b, some[2].session() as c:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(DoubleBarrier(a, end.key("d"), 2).enter)
            await until_keys(some[0], end.key("d/waiters/"), 1)
            tasks.cancel_scope.cancel()
        assert await keys(some[0], end.key("d/")) == []
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(DoubleBarrier(b, end.key("d"), 2).enter)
            tasks.start_soon(DoubleBarrier(c, end.key("d"), 2).enter)


async def test_body_that_fails_does_not_keep_the_others_inside(end: End) -> None:
    async with clients(end) as some, some[0].session() as a, some[1].session() as b:
        fails, leaves = DoubleBarrier(a, end.key("d"), 2), DoubleBarrier(b, end.key("d"), 2)

        async def fail() -> None:
            with pytest.raises(ZeroDivisionError):
                async with fails:
                    _ = 1 // 0

        async def leave() -> None:
            async with leaves:
                pass

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(fail)
            tasks.start_soon(leave)
        assert await keys(some[0], end.key("d/waiters/")) == []


async def test_participant_that_loses_its_session_while_waiting_gets_an_error(end: End) -> None:
    async with (
        clients(end) as [client, other],
        client.session(ttl_s=3600) as session,
        anyio.create_task_group() as tasks,
    ):

        async def enter() -> None:
            with pytest.raises(PlaceLost):
                await DoubleBarrier(session, end.key("d"), 2).enter()

        tasks.start_soon(enter)
        await until_keys(other, end.key("d/waiters/"), 1)
        await other.lease_revoke(session.lease_id)


async def test_invalid_count_is_rejected(end: End) -> None:
    async with clients(end, 1) as [client], client.session() as session:
        with pytest.raises(ValueError, match="count is 0"):
            DoubleBarrier(session, end.key("d"), 0)
        barrier = DoubleBarrier(session, end.key("d"), 1)
        async with barrier:
            with pytest.raises(RuntimeError, match="already taken"):
                await barrier.enter()
        await barrier.leave()


async def test_double_barrier_admits_more_clients_than_a_transaction_has_operations(end: End) -> None:
    async with clients(end, 1) as [client], Session(client) as session:
        for half in "ab":
            await client.txn(success=[Put(end.key(f"b/waiters/{half}{n}"), b"", session.lease_id) for n in range(65)])
        await DoubleBarrier(session, end.key("b"), 131).enter()
        assert await client.get(end.key("b/ready"))


@pytest.mark.parametrize("is_left_ready", [False, True])
async def test_entry_into_a_double_barrier_does_not_read_the_other_keys(end: End, is_left_ready: bool) -> None:
    received = []

    def note(result):
        if isinstance(result, TxnResult):
            for each in result.results:
                note(each)
        elif isinstance(result, RangePage):
            received.extend(result.kvs)
        return result

    class Noting(View):
        async def txn(self, request: Txn) -> TxnResult:
            return note(await self.inner.txn(request))

    async with clients(end, 1) as [client], Client(Noting(client.backend)).session() as session:
        if is_left_ready:
            await client.put(end.key("d/ready"), b"")
        await client.txn(success=[Put(end.key(f"d/waiters/{n}"), b"", session.lease_id) for n in range(50)])
        with pytest.raises(TimeoutError):
            await DoubleBarrier(session, end.key("d"), 100).enter(timeout_s=0)
    assert len({kv.key for kv in received}) == (2 if is_left_ready else 0)


async def test_double_barrier_works_through_a_namespace_and_a_leasing_client(end: End) -> None:
    async def take_part(session: Session) -> None:
        async with DoubleBarrier(session, "d", 2):
            pass

    async with (
        clients(end, 1) as [client],
        LeasingClient(client.namespace(end.key("n/")), "leases/") as leasing,
        leasing.session() as session,
    ):
        await leasing.put("d/ready", b"")
        for _ in range(2):
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(take_part, session)
                tasks.start_soon(take_part, session)
            assert await keys(client, end.key("n/d/")) == []


async def test_double_barrier_survives_compaction_while_entering(end: End) -> None:
    async with clients(end, 1) as [client]:
        compacting = anyio.Lock()

        class Compacting(View):
            async def txn(self, request: Txn) -> TxnResult:
                result = await self.inner.txn(request)
                async with compacting:
                    await client.compact((await client.put(end.key("other"), b"")).revision)
                return result

        async with Client(Compacting(client.backend)).session() as session:
            async with anyio.create_task_group() as tasks:
                for _ in range(2):
                    tasks.start_soon(DoubleBarrier(session, end.key("d"), 2).enter)
            assert await client.get(end.key("d/ready"))
