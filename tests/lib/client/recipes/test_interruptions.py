"""Requests that are lost, late, cancelled or tried once leave nothing behind, and take nothing away."""

import asyncio
from contextlib import suppress

import anyio
import pytest

import trimaran
from tests.lib.client.recipes.several import client_of, until_keys
from trimaran import errors, recipes
from trimaran_client import Client, ConnectionLost, NotOpen
from trimaran_client.calls.backend import View
from trimaran_client.life.closing import life_of

pytestmark = pytest.mark.anyio

TTL_S = 600


class Unreliable(View):
    """The next requests get the faults in turn. `late` are those that never arrived."""

    def __init__(self, inner):
        super().__init__(inner)
        self.faults, self.late, self.before = [], [], lambda: None

    async def do(self, op, *, endpoint=None):
        if not self.faults:
            return await self.inner.do(op)
        self.before()
        if self.faults.pop(0) == "response":
            await self.inner.do(op)
        else:
            self.late.append(op)
        raise ConnectionLost("http://member", "reset")


@pytest.mark.parametrize("lost", ["request", "response"])
async def test_lock_fails_its_check_once_its_release_is_sent_and_its_key_goes(end, lost):
    def assert_released():
        with pytest.raises(NotOpen):
            lock.check()

    async with client_of(end) as client, Client(backend := Unreliable(client.backend)).session() as session:
        lock = session.lock("l")
        await lock.acquire()
        backend.faults, backend.before = [lost], assert_released
        await lock.release()
        assert not backend.faults
        assert not await client.get_prefix("l/")


async def test_late_release_does_not_delete_the_next_lock(end):
    async with client_of(end) as client, Client(backend := Unreliable(client.backend)).session() as session:
        async with session.lock("l"):
            backend.faults = ["request"]
        async with session.lock("l") as lock:
            await client.do(*backend.late)
            assert await client.txn(compare=[lock.held])


CLAIMS = {
    "lock": lambda session: session.lock("l"),
    "leadership": lambda session: session.election("l").campaign(b""),
    "permit": lambda session: session.semaphore("l", 1),
    "write lock": lambda session: recipes.RWMutex(session, "l").write(),
}


@pytest.mark.parametrize("name", CLAIMS)
async def test_key_of_a_request_that_is_applied_after_its_retry_was_released_is_deleted(end, name):
    async with client_of(end) as client, Client(backend := Unreliable(client.backend)).session() as session:
        backend.faults = ["request", "request"]
        async with CLAIMS[name](session) as held:
            assert not await client.do(backend.late[0])
            held.check()
        for late in backend.late:
            assert await client.do(late)
            await until_keys(client, "l/", 0)
        async with CLAIMS[name](session) as held:
            assert await client.txn(compare=[held.held])


@pytest.mark.parametrize("step", ["create", "keep", "release"])
async def test_late_requests_neither_hold_a_barrier_nor_release_a_later_one(end, step):
    class Late(View):
        """Keeps back the transaction with this number."""

        left, late = ["create", "keep", "release"].index(step) + 1, None

        async def txn(self, request):
            self.left -= 1
            if self.left:
                return await self.inner.txn(request)
            self.late = request
            raise ConnectionLost("http://member", "reset")

    async with client_of(end) as client:
        barrier = recipes.Barrier(Client(backend := Late(client.backend)), "b")
        with suppress(ConnectionLost):
            await barrier.hold()
            await barrier.release()
        assert not await client.get("b")
        if step == "release":
            await barrier.hold()
        with suppress(errors.LeaseNotFound):
            await client.do(backend.late)
        assert bool(await client.get("b")) == (step == "release")


async def test_dequeue_that_is_applied_after_it_has_failed_takes_nothing(end):
    class LateDeletion(View):
        late = None

        async def do(self, op, *, endpoint=None):
            if self.late is None and isinstance(op, trimaran.Txn):
                self.late = op
                raise ConnectionLost("http://member", "reset")
            return await self.inner.do(op)

    async with client_of(end) as client:
        queue = recipes.Queue(Client(backend := LateDeletion(client.backend)), "q")
        await recipes.Queue(client, "q").enqueue(b"value")
        with pytest.raises(ConnectionLost):
            await queue.dequeue()
        await life_of(backend).close()
        assert not await client.do(backend.late)
        assert await queue.dequeue(timeout_s=0) == b"value"


async def test_value_goes_back_although_a_priority_queue_has_reused_its_key(end):
    async with client_of(end) as client:
        queue = recipes.PriorityQueue(client, "q")
        await queue.enqueue(b"1", 7)
        taken = await queue._values.take(0)
        assert await queue.enqueue(b"2", 7) == taken.key
        await queue._values.put_back(taken)
        await queue.enqueue(b"3", 7)
        assert [await queue.dequeue(timeout_s=0) for _ in range(3)] == [b"1", b"2", b"3"]


async def test_lease_is_revoked_if_the_response_to_its_grant_is_lost(end):
    class LostGrant(View):
        async def lease_grant(self, ttl_s, lease_id):
            self.granted = await self.inner.lease_grant(ttl_s, lease_id)
            raise ConnectionLost("http://member", "reset")

    async with client_of(end) as client:
        lossy = Client(backend := LostGrant(client.backend))
        for call in (lossy.session().__aenter__, lambda: lossy.put("k", b"", ttl_s=TTL_S)):
            with pytest.raises(ConnectionLost):
                await call()
            await life_of(backend).close()
            assert not (await client.lease_time_to_live(backend.granted.id)).exists


@pytest.mark.parametrize("name", ["lock", "leadership", "permit", "read lock", "write lock"])
async def test_timeout_of_zero_tries_once(end, name):
    attempts = {
        "lock": lambda session: client.lock("l", timeout_s=0),
        "leadership": lambda session: session.election("l").campaign(b"", timeout_s=0),
        "permit": lambda session: session.semaphore("l", 1, timeout_s=0),
        "read lock": lambda session: recipes.RWMutex(session, "l").read(timeout_s=0),
        "write lock": lambda session: recipes.RWMutex(session, "l").write(timeout_s=0),
    }
    async with client_of(end) as client, client.session() as session, client.session() as other:
        async with attempts[name](session) as held:
            held.check()
        async with recipes.RWMutex(other, "l").write():
            with pytest.raises(TimeoutError, match="within 0 s") as raised:
                await attempts[name](session).__aenter__()
            assert not isinstance(raised.value, errors.ApiError)
            await until_keys(client, "l/", 1)


async def test_barriers_are_passed_with_a_timeout_of_zero_if_they_are_open(end):
    async with client_of(end) as client, client.session() as session:
        await recipes.Barrier(client, "b").wait(timeout_s=0)
        await recipes.DoubleBarrier(session, "alone", 1).enter(timeout_s=0)
        with pytest.raises(TimeoutError, match="fewer than 2"):
            await recipes.DoubleBarrier(session, "pair", 2).enter(timeout_s=0)


async def test_clean_up_calls_are_sent_although_their_task_is_cancelled(end):
    async with client_of(end) as client, client.session() as session:
        lock, barrier, lease = session.lock("l"), recipes.Barrier(client, "b"), await client.lease_grant(TTL_S)
        await lock.acquire()
        await barrier.hold()
        await client.put("leased", b"", lease=lease.id)
        with anyio.CancelScope() as scope:
            scope.cancel()
            await lock.release()
            await barrier.release()
            await client.lease_revoke(lease.id)
        await life_of(client.backend).close()
        assert not await client.get_prefix("")


async def until_cleaned_up(backend):
    """Unlike a close of its life, this leaves the client able to take jobs."""
    while tasks := list(life_of(backend).tasks):
        await tasks[0].ended.wait()


class Gated(View):
    """The next write for which `matches` is true waits at `gate`, before or after it is applied."""

    matches, is_after = None, False

    def close_gate(self, matches, *, is_after=False):
        self.matches, self.is_after, self.reached, self.gate = matches, is_after, anyio.Event(), anyio.Event()

    async def _pass(self, request, send):
        if self.matches is None or not self.matches(request):
            return await send()
        self.matches, result = None, await send() if self.is_after else None
        self.reached.set()
        await self.gate.wait()
        return result if self.is_after else await send()

    async def do(self, op, *, endpoint=None):
        return await self._pass(op, lambda: self.inner.do(op))

    async def lease_revoke(self, lease_id):
        return await self._pass(lease_id, lambda: self.inner.lease_revoke(lease_id))

    async def cancel_at_gate(self, call):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(call)
            await self.reached.wait()
            tasks.cancel_scope.cancel()


@pytest.fixture
def no_grace(monkeypatch):
    monkeypatch.setattr("trimaran_client.life.detached.GRACE_S", 0.01)


@pytest.mark.usefixtures("no_grace")
async def test_clean_up_that_continues_in_the_background_does_not_end_what_is_created_next(end):
    async with client_of(end) as plain:
        client = Client(backend := Gated(plain.backend))
        barrier, lease = recipes.Barrier(client, "b"), await client.lease_grant(TTL_S)
        for release, create in (
            (barrier.release, barrier.hold),
            (lambda: client.lease_revoke(lease.id), lambda: client.lease_grant(TTL_S, lease_id=lease.id)),
        ):
            backend.close_gate(lambda _: True)
            await backend.cancel_at_gate(release)
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(create)
                await plain.put("round trip", b"")
                backend.gate.set()
        await life_of(backend).close()
        assert await plain.get("b")
        assert (await plain.lease_time_to_live(lease.id)).exists


async def test_release_is_repeated_after_a_proxy_has_reset_its_stream(end):
    class Resetting(View):
        resets = 0

        async def do(self, op, *, endpoint=None):
            if self.resets:
                self.resets -= 1
                raise errors.StatusError(errors.StatusCode.INTERNAL, "stream terminated by RST_STREAM")
            return await self.inner.do(op)

    async with client_of(end) as client, Client(backend := Resetting(client.backend)).session() as session:
        async with session.lock("l"):
            backend.resets = 1
        assert not await client.get_prefix("l/")


@pytest.mark.parametrize("earlier", [0, 2, 21])
async def test_cancelled_take_does_not_count_as_an_attempt(end, earlier):
    async with client_of(end) as client:
        queue = recipes.WorkQueue(Client(backend := Gated(client.backend)), "q", attempts_max=earlier + 1)
        await queue.enqueue(b"")
        for _ in range(earlier):
            async with queue.take() as job:
                await job.release()
        for _ in range(2):
            backend.close_gate(lambda op: isinstance(op, trimaran.Txn) and op.compare, is_after=True)
            await backend.cancel_at_gate(queue.take().__aenter__)
            backend.gate.set()
            await until_cleaned_up(backend)
        async with queue.take(timeout_s=0) as job:
            assert job.attempt == earlier + 1


@pytest.mark.parametrize("second", [errors.NoLeader(), ConnectionLost("http://member", "reset")])
async def test_undo_of_an_unseen_job_is_repeated(end, second):
    class Failing(View):
        async def do(self, op, *, endpoint=None):
            result = await self.inner.do(op)
            if op.compare and failures:
                raise failures.pop()
            return result

    failures = [second, ConnectionLost("http://member", "reset")]
    async with client_of(end) as client:
        await client.work_queue("q").enqueue(b"")
        async with Client(Failing(client.backend)).work_queue("q").take() as job:
            assert (job.attempt, failures) == (1, [])


async def test_claim_that_is_applied_while_its_take_is_undone_counts_no_attempt(end):
    class Overtaken(Gated):
        late = None

        async def do(self, op, *, endpoint=None):
            if self.matches and self.matches(op):
                self.late = op
            result = await super().do(op)
            if self.late:
                await self.inner.do(self.late)
            return result

    async with client_of(end) as client:
        await (queue := client.work_queue("q", attempts_max=1)).enqueue(b"")
        (backend := Overtaken(client.backend)).close_gate(lambda op: op.compare)
        await backend.cancel_at_gate(Client(backend).work_queue("q").take().__aenter__)
        await until_cleaned_up(backend)
        async with queue.take(timeout_s=0) as job:
            assert job.attempt == 1


@pytest.mark.parametrize("anyio_backend", ["asyncio"])
async def test_task_that_has_once_ignored_a_cancellation_still_learns_of_a_failed_release(end):
    async def work():
        asyncio.current_task().cancel()
        with suppress(asyncio.CancelledError):
            await asyncio.sleep(0)
        backend.close_gate(lambda _: True)
        with pytest.raises(errors.DeadlineExceeded):
            await recipes.Barrier(Client(backend), "b").release()
        backend.gate.set()

    async with client_of(end) as client:
        backend = Gated(client.using(timeout_s=0.05).backend)
        await asyncio.ensure_future(work())
