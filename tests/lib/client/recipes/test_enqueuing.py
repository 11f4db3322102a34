"""An enqueue adds its job once, even if requests or responses are lost, and `cancel` takes a job back."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import anyio
import pytest

import trimaran
from tests.lib.client.blocking.ends import until
from tests.lib.client.recipes.several import client_of, keys
from trimaran import Put, errors
from trimaran.recipes import JobLost, QueueEmpty
from trimaran_client import Client
from trimaran_client.calls.backend import View
from trimaran_client.data.requests import reads_only
from trimaran_client.process.system import SYSTEM
from trimaran_testing.fixtures import trimaran_cluster  # noqa: F401

pytestmark = pytest.mark.anyio

ADDS = {
    "plain": lambda queue: queue.enqueue(b"job"),
    "once": lambda queue: queue.enqueue_once("key", b"job", within_s=600),
}
adds = pytest.mark.parametrize("add", ADDS.values(), ids=ADDS)


class Losing(View):
    """The first write of a job gets no response. `meanwhile` runs in its place, and may apply it."""

    def __init__(self, inner, meanwhile):
        super().__init__(inner)
        self.meanwhile = meanwhile
        self.lost = None
        self.refusal = None

    async def do(self, op, *, endpoint=None):
        if self.lost is None and "b'job'" in repr(op):
            self.lost = op
            await self.meanwhile(self)
            raise errors.Timeout
        if self.refusal:
            raise self.refusal
        return await self.inner.do(op)

    async def apply(self):
        await self.inner.do(self.lost)


class Recording(View):
    def __init__(self, inner):
        super().__init__(inner)
        self.ops = []

    async def do(self, op, *, endpoint=None):
        self.ops.append(op)
        return await self.inner.do(op)


async def finish_all(client):
    ids = []
    with suppress(QueueEmpty):
        while True:
            async with client.work_queue("q").take(timeout_s=0) as job:
                ids.append(job.id)
    return ids


@adds
@pytest.mark.parametrize("fate", ["waits", "is finished", "is applied late"])
async def test_job_is_added_once_if_a_response_is_lost(end, add, fate):
    async def meanwhile(losing):
        if fate != "is applied late":
            await losing.apply()
        if fate == "is finished":
            finished.extend(await finish_all(client))

    finished = []
    async with client_of(end) as client:
        losing = Losing(client.backend, meanwhile)
        job_id = await add(Client(losing).work_queue("q"))
        finished += await finish_all(client)
        await losing.apply()
        assert [*finished, *await finish_all(client)] == [job_id]


@pytest.mark.parametrize("obstacle", ["compaction", "refused fence"])
async def test_enqueue_that_cannot_learn_its_outcome_fails_instead_of_adding_twice(own_end, obstacle):
    async def meanwhile(losing):
        await losing.apply()
        assert await finish_all(client)
        if obstacle == "compaction":
            await client.compact((await client.put("other", b"")).revision, physical=True)
        else:
            losing.refusal = errors.PermissionDenied()

    async with own_end.open() as client:
        with pytest.raises(errors.Timeout) as raised:
            await Client(Losing(client.backend, meanwhile)).work_queue("q").enqueue(b"job")
        assert (raised.value.retry_safe, await finish_all(client)) == (False, [])


async def test_enqueue_is_one_write_and_reads_only_after_a_pause(end, monkeypatch):
    async with client_of(end) as client:
        recording = Recording(client.backend)
        for _ in range(3):
            await Client(recording).work_queue("q").enqueue(b"")
        later = SYSTEM.boot_time() + 11
        monkeypatch.setattr(SYSTEM, "boot_time", lambda: later)
        await Client(recording).work_queue("q").enqueue(b"")
        assert list(map(reads_only, recording.ops)) == [True, False, False, False, True, False]


async def test_producer_that_may_not_read_still_enqueues(end):
    class WriteOnly(View):
        async def do(self, op, *, endpoint=None):
            if not isinstance(op, Put):
                raise errors.PermissionDenied
            return await self.inner.do(op)

    async with client_of(end) as client:
        queue = Client(WriteOnly(client.backend)).work_queue("q")
        job_id = await queue.enqueue(b"")
        with pytest.raises(errors.PermissionDenied):
            await queue.enqueue_once("key", b"", within_s=60)
        assert await finish_all(client) == [job_id]


async def test_repeated_calls_with_a_key_give_one_job_until_the_key_expires(end):
    async def add():
        ids.append(await queue.enqueue_once("evt/1", b"first", within_s=600))

    ids = []
    async with client_of(end) as client:
        queue = client.work_queue("q")
        async with anyio.create_task_group() as tasks:
            for _ in range(5):
                tasks.start_soon(add)
        assert await finish_all(client) == ids[:1]
        await add()
        assert (len(set(ids)), await queue.count()) == (1, 0)
        [marker] = await client.get_prefix("q/")
        lease = await client.lease_time_to_live(marker.lease)
        assert 600 <= lease.granted_ttl_s <= 660
        await client.lease_revoke(marker.lease)
        await add()
        assert await finish_all(client) == ids[-1:] != ids[:1]


async def test_keys_share_leases_and_invalid_ones_are_refused(end):
    async with client_of(end) as client:
        queue = client.work_queue("q")
        for number in range(20):
            await queue.enqueue_once(str(number), b"", within_s=86400)
        assert len({kv.lease for kv in await client.get_prefix("q/.once/")}) == 1
        for key, within_s in (("", 60), (None, 60), ("key", 0), ("key", float("nan"))):
            with pytest.raises(ValueError, match=r"key must|within_s must"):
                await queue.enqueue_once(key, b"", within_s=within_s)


@pytest.mark.long
def test_threads_enqueue_each_job_once_through_failovers(trimaran_cluster):  # noqa: F811
    def produce():
        while not is_over:
            added.append(queue.enqueue(b""))

    cluster, added, finished, is_over = trimaran_cluster, [], [], False
    with trimaran.connect_blocking(cluster.endpoints, timeout_s=120) as client, ThreadPoolExecutor() as pool:
        queue = client.work_queue("q")
        queue.consume(lambda job: job.ack(Put(f"done/{job.id}")))
        producers = [pool.submit(produce) for _ in range(4)]
        try:
            for _ in range(3):
                count = len(added) + 10
                until(lambda count=count: len(added) > count or any(each.done() for each in producers))
                cluster.restart(cluster.leader())
        finally:
            is_over = True
        for each in producers:
            each.result()
        until(lambda: not queue.count())
        finished = [(kv.name.removeprefix("done/"), kv.version) for kv in client.get_prefix("done/")]
    assert finished == [(job_id, 1) for job_id in sorted(added)]


async def fail_once(queue):
    with suppress(ZeroDivisionError):
        async with queue.take():
            raise ZeroDivisionError


@pytest.mark.parametrize("state", ["waiting", "delayed", "failed", "deferred", "requeued"])
async def test_cancel_deletes_a_job_without_reading_the_others(end, state):
    async with client_of(end) as client:
        queue = client.work_queue("q", retry_delay_s=600, attempts_max=1 if state == "requeued" else None)
        job_id = await queue.enqueue(b"", delay_s=600 if state == "delayed" else 0)
        if state in ("failed", "requeued"):
            await fail_once(queue)
        if state == "requeued":
            assert not await queue.cancel(job_id)
            await queue.requeue(job_id)
        if state == "deferred":
            async with queue.take() as job:
                await job.defer(600)
        recording = Recording(client.backend)
        assert await Client(recording).work_queue("q").cancel(job_id)
        assert not [op for op in recording.ops if getattr(op, "end", None)]
        assert (await keys(client, "q/"), await queue.cancel(job_id), await queue.cancel("")) == ([], False, False)


async def test_cancelled_job_that_is_running_cannot_be_acknowledged(end):
    async def work():
        async with queue.take() as job:
            assert await queue.cancel(job.id)
            await job.ack(Put("result"))

    async with client_of(end) as client:
        queue = client.work_queue("q")
        await queue.enqueue(b"")
        with pytest.raises(JobLost):
            await work()
        assert await keys(client, "") == []


async def test_cancel_finds_jobs_that_have_left_no_trace(end):
    """As those that release 0.9 has delayed or moved."""
    ids = [f"01798000000000000000-0000000{number}" for number in range(3)]
    async with client_of(end) as client:
        places = ("delayed/0009000000000000/9", "retries/0009000000000000/9", "retries/0009000000000001/9")
        await client.txn(success=[Put(f"q/{place}/{job_id}") for place, job_id in zip(places, ids, strict=True)])
        await client.put(f"q/.moved/{ids[2]}", f"retries/0000000000000001/0/{ids[2]}".encode())
        assert [await client.work_queue("q").cancel(job_id) for job_id in ids] == [True] * 3
        assert await keys(client, "q/") == []
