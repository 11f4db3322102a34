"""A job stays until it is acknowledged, and only one acknowledgement takes effect."""

from contextlib import suppress

import anyio
import pytest

from tests.lib.client.ends import SOON_S
from tests.lib.client.recipes.several import clients, keys
from trimaran import Put, errors
from trimaran.recipes import JobLost, QueueEmpty, WorkQueue
from trimaran_client import Client, ConnectionLost, NotOpen
from trimaran_client.calls.backend import View
from trimaran_client.data.requests import Delete, Txn

pytestmark = pytest.mark.anyio


async def test_jobs_arrive_in_order_and_leave_nothing_behind(end):
    async with clients(end, 1) as [client]:
        queue = WorkQueue(client, end.key("q"))
        ids = [await queue.enqueue(b"%d" % number) for number in range(3)]
        async with queue.take(timeout_s=0) as first, queue.take() as second:
            assert [(each.id, each.value, each.attempt) for each in (first, second)] == [
                (ids[0], b"0", 1),
                (ids[1], b"1", 1),
            ]
            await first.release()
            with pytest.raises(NotOpen, match="already been acknowledged, released or deferred"):
                await first.ack()
        for expected in ((b"0", 2), (b"2", 1)):
            async with queue.take() as job:
                assert (job.value, job.attempt) == expected
        with pytest.raises(QueueEmpty):
            await queue.take(timeout_s=0.05).__aenter__()
        assert await keys(client, end.key("q")) == []
        with anyio.fail_after(SOON_S):  # it is briefly kept for the next job
            while (await client.lease_time_to_live(job.session.lease_id)).exists:
                await anyio.sleep(0.05)


async def test_waiting_consumer_gets_a_failed_job_when_it_is_due(end):
    async with clients(end, 1) as [client]:
        queue = WorkQueue(client, end.key("q"), ttl_s=600, retry_delay_s=0.1)
        await queue.enqueue(b"bad")
        with pytest.raises(ZeroDivisionError):
            async with queue.take() as failed:
                raise ZeroDivisionError
        assert not (await client.lease_time_to_live(failed.session.lease_id)).exists
        async with queue.take() as job:
            assert (job.id, job.attempt) == (failed.id, 2)


async def test_cancelled_consumer_gives_its_job_to_a_waiting_one(end):
    async with clients(end) as [client, other]:
        await WorkQueue(client, end.key("q")).enqueue(b"job")
        with anyio.CancelScope() as scope:
            async with WorkQueue(client, end.key("q"), ttl_s=600).take():
                scope.cancel()
                await anyio.sleep_forever()
        async with WorkQueue(other, end.key("q")).take() as job:
            assert job.attempt == 2


async def test_consumer_whose_lease_has_ended_cannot_acknowledge(end):
    async with clients(end, 1) as [client]:
        queue, result = WorkQueue(client, end.key("q")), end.key("result")
        await queue.enqueue(b"job")
        delivery = queue.take()
        late = await delivery.__aenter__()
        await client.lease_revoke(late.session.lease_id)
        async with queue.take() as job:
            with pytest.raises(JobLost):
                await late.ack(Put(result, b"late"))
            with pytest.raises(JobLost):
                await delivery.__aexit__(None, None, None)
            await job.ack(Put(result, b"second"))
        kv = await client.get(result)
        assert (kv.value, kv.version, await queue.count()) == (b"second", 1, 0)


@pytest.mark.parametrize("lost", [Put, Delete], ids=["claim", "acknowledgement"])
async def test_lost_response_neither_loses_the_job_nor_repeats_its_result(end, lost):
    class Lossy(View):
        has_failed = False

        async def do(self, op, *, endpoint=None):
            result = await self.inner.do(op)
            if isinstance(op, Txn) and isinstance(op.success[0], lost) and not self.has_failed:
                self.has_failed = True
                raise ConnectionLost("http://member", "reset")
            return result

    async with clients(end, 1) as [client]:
        lossy = Lossy(client.backend)
        queue = WorkQueue(Client(lossy), end.key("q"), ttl_s=600)
        await queue.enqueue(b"job")
        async with queue.take() as job:
            await job.ack(Put(end.key("result")))
        assert lossy.has_failed
        assert ((await client.get(end.key("result"))).version, await queue.count()) == (1, 0)


class Refusing(View):
    """Fails the next request with `error`."""

    error = None

    async def do(self, op, *, endpoint=None):
        error, self.error = self.error, None
        if error is not None:
            raise error
        return await self.inner.do(op)


@pytest.mark.parametrize(("call", "error"), [("release", errors.TimeoutLeaderTransfer), ("ack", errors.NoSpace)])
async def test_block_that_catches_a_failed_release_or_acknowledgement_keeps_the_job(end, call, error):
    async with clients(end, 1) as [client]:
        refusing = Refusing(client.backend)
        queue = WorkQueue(Client(refusing), end.key("q"))
        await queue.enqueue(b"job")
        async with queue.take() as job:
            refusing.error = error()
            with pytest.raises(error):
                await (job.release() if call == "release" else job.ack(Put(end.key("result"))))
        assert await queue.count() == 1


async def test_job_is_released_although_the_store_has_just_filled_up(end):
    async with clients(end, 1) as [client]:
        refusing = Refusing(client.backend)
        queue = WorkQueue(Client(refusing), end.key("q"))
        await queue.enqueue(b"job")
        async with queue.take() as job:
            refusing.error = errors.NoSpace()
            await job.release()
        assert (refusing.error, await queue.count(), (await queue.stats()).running) == (None, 1, 0)


async def test_only_one_of_two_concurrent_acknowledgements_reports_success(end):
    succeeded = []

    async def ack(key):
        with suppress(NotOpen):
            await job.ack(Put(key))
            succeeded.append(key.encode())

    async with clients(end, 1) as [client]:
        queue = WorkQueue(client, end.key("q"))
        await queue.enqueue(b"job")
        async with queue.take() as job, anyio.create_task_group() as tasks:
            for name in "ab":
                tasks.start_soon(ack, end.key(f"results/{name}"))
        (result,) = await client.get_prefix(end.key("results/"))
        assert succeeded == [result.key]


async def test_full_store_is_reported_and_keeps_the_jobs(own_end):
    async def fill():
        while True:
            await queue.enqueue(bytes(100_000))

    with anyio.fail_after(SOON_S):
        async with own_end.open(quota_bytes=1_000_000) as client:
            queue = WorkQueue(client, "q")
            with pytest.raises(errors.NoSpace):
                await fill()
            while not await client.maintenance.alarms():
                await anyio.sleep(0.01)
            count = await queue.count()
            with pytest.raises(errors.NoSpace):
                await queue.take().__aenter__()
            assert await queue.count() == count > 0
