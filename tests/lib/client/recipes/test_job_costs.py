"""The shortcuts of a work queue with a backlog, or with many running jobs, and what they must not change."""

from collections import Counter
from contextlib import AsyncExitStack, suppress
from functools import partial
from random import Random

import anyio
import pytest

from tests.lib.client.recipes.several import client_of, keys, until_keys
from trimaran import Delete, Put, Txn, errors
from trimaran.client import Client
from trimaran.recipes import JobLost, QueueEmpty
from trimaran_client.calls.backend import View
from trimaran_client.data.requests import reads_only
from trimaran_client.life.lifetime import NotOpen
from trimaran_client.locks import spare_leases
from trimaran_client.process.system import SYSTEM
from trimaran_client.queues import delivery, front

pytestmark = pytest.mark.anyio
LONG_S = 600


@pytest.fixture(autouse=True)
def independent_of_time(monkeypatch):
    monkeypatch.setattr(spare_leases, "_note_use", lambda *_: True)
    monkeypatch.setattr(spare_leases, "_reuse_s", lambda _: LONG_S)
    monkeypatch.setattr(delivery, "FRESH_S", LONG_S)


class Observed(View):
    """Counts requests, and the keys that reads return. `on_ack` stands in for sending an acknowledgement."""

    def __init__(self, inner):
        super().__init__(inner)
        self.counts = Counter()
        self.on_ack = None

    async def do(self, op, *, endpoint=None):
        if self.on_ack and is_ack(op):
            return await self.on_ack(op)
        result = await self.inner.do(op, endpoint=endpoint)
        self.counts["reads" if reads_only(op) else "writes"] += 1
        if isinstance(op, Txn) and reads_only(op):
            self.counts["keys"] += sum(map(len, result.results))
        return result


def is_ack(op):
    return isinstance(op, Txn) and any(isinstance(each, Put) and each.value == b"done" for each in op.success)


async def filled(client, count, **options):
    """The queue "q" with jobs whose values count from 0, and their IDs."""
    queue = client.work_queue("q", ttl_s=LONG_S, **options)
    return queue, [await queue.enqueue(b"%d" % number) for number in range(count)]


async def finish_one(queue):
    async with queue.take(timeout_s=0) as job:
        return int(job.value)


async def test_job_from_a_backlog_takes_two_writes_and_the_last_leaves_no_key(end):
    async with client_of(end) as opened:
        observed = Observed(opened.backend)
        queue, _ = await filled(Client(observed), 20)
        observed.counts.clear()
        assert [await finish_one(queue) for _ in range(20)] == list(range(20))
        assert (observed.counts["reads"], observed.counts["writes"]) == (1, 2 * 20 + 1)
        assert await keys(opened, "q/") == []


async def test_kept_jobs_expire(end, monkeypatch):
    monkeypatch.setattr(delivery, "FRESH_S", 0)
    async with client_of(end) as client:
        queue, _ = await filled(client, 4)
        async with client.work_queue("q").take() as first:
            assert await finish_one(queue) == 1
            await first.release()
        assert await finish_one(queue) == 0


async def test_jobs_stay_in_order_when_kept_ones_go_or_one_is_released(end):
    async with client_of(end) as client:
        queue, ids = await filled(client, 30)
        assert await finish_one(queue) == 0
        assert await queue.cancel(ids[1])
        async with queue.take() as outer:
            assert await finish_one(queue) == 3
            await outer.release()
        assert await finish_one(queue) == 2
        others = [queue, client.work_queue("q", ttl_s=LONG_S)] * 13
        assert [await finish_one(each) for each in others] == list(range(4, 30))
        with pytest.raises(QueueEmpty):
            await finish_one(queue)


@pytest.mark.parametrize("meanwhile", ["it is applied", "nothing", "it is cancelled", "another finishes it"])
async def test_lost_response_tells_a_finished_job_from_a_lost_one_despite_an_older_receipt(end, meanwhile):
    async def lose_response(ack):
        observed.on_ack = None
        if meanwhile == "it is applied":
            await client.do(ack)
            await client.compact((await client.put("other", b"")).revision)
        elif meanwhile == "it is cancelled":
            assert await client.work_queue("q").cancel(ids[1])
        elif meanwhile == "another finishes it":
            await client.delete(f"q/claims/{ids[1]}")
            assert await finish_one(client.work_queue("q")) == 1
        raise errors.ConnectionLost("member", "reset")

    async with client_of(end) as client:
        observed = Observed(client.backend)
        queue, ids = await filled(Client(observed), 4)
        assert await finish_one(queue) == 0
        assert len(await keys(client, "q/.done-")) == 1
        observed.on_ack = lose_response
        finished = []
        with suppress(JobLost):
            finished.append(await finish_one(queue))
        assert finished == [1] * (meanwhile in ("it is applied", "nothing"))
        assert await queue.count() == 2


async def test_watch_of_a_claim_does_not_take_its_acknowledgement_for_a_loss(end, monkeypatch):
    async def respond_late(ack):
        result = await client.do(ack)
        await has_seen_deletion.wait()
        return result

    async def watch(claim):
        is_watching.set()
        try:
            return await until_gone(claim)
        finally:
            has_seen_deletion.set()

    until_gone = delivery.InnerJob._until_gone
    monkeypatch.setattr(delivery.InnerJob, "_until_gone", watch)
    async with client_of(end) as client:
        is_watching, has_seen_deletion = anyio.Event(), anyio.Event()
        observed = Observed(client.backend)
        queue, _ = await filled(Client(observed), 2)
        observed.on_ack = respond_late
        async with queue.take():
            await is_watching.wait()
        assert await queue.count() == 1


@pytest.mark.parametrize("ending", ["succeeds", "is refused", "meets a stop"])
async def test_consumer_claims_the_next_job_early_but_starts_it_only_after_the_acknowledgement(end, ending):
    async def hold_ack(ack):
        observed.on_ack = None
        await until_keys(client, "q/claims/", 2)
        assert ran == [(b"0", 1)]
        if ending == "succeeds":
            return await client.do(ack)
        if ending == "is refused":
            raise errors.PermissionDenied
        tasks.start_soon(consumer.stop)
        await until_keys(client, "q/claims/", 1)
        has_ended.set()
        return await client.do(ack)

    async def run(job):
        ran.append((job.value, job.attempt))
        if len(ran) == 3 + (ending == "is refused"):
            has_ended.set()

    async with client_of(end) as client, anyio.create_task_group() as tasks:
        observed, ran, has_ended = Observed(client.backend), [], anyio.Event()
        queue, _ = await filled(Client(observed), 3)
        observed.on_ack = hold_ack
        consumer = queue.consume(run)
        await has_ended.wait()
        await until_keys(client, "q/claims/", 0)
        await consumer.stop()
        if ending == "succeeds":
            assert (ran, await queue.count()) == ([(b"0", 1), (b"1", 1), (b"2", 1)], 0)
        elif ending == "is refused":
            assert sorted(ran) == [(b"0", 1), (b"0", 2), (b"1", 1), (b"2", 1)]
        else:
            assert ran == [(b"0", 1)]
            async with queue.take() as job:
                assert (job.value, job.attempt) == (b"1", 1)


async def consumed(queue, function):
    await queue.consume(function, idle_timeout_s=0).wait()
    assert await queue.count() == 0


async def test_consumer_claims_no_job_early_whose_attempts_are_limited(end):
    async def send_slowly(ack):
        claims.extend([len(await keys(client, "q/claims/")) for _ in range(5)])  # time for a claim
        return await client.do(ack)

    async with client_of(end) as client:
        observed, claims = Observed(client.backend), []
        queue, _ = await filled(Client(observed), 3, attempts_max=1)
        observed.on_ack = send_slowly
        await consumed(queue, lambda _job: None)
        assert set(claims) == {1}


async def test_acknowledgement_after_the_function_has_returned_is_refused(end):
    async def run(job):
        jobs.append(job)

    async def send_after_another(ack):
        with pytest.raises(NotOpen):
            await jobs[-1].ack(Put("result"))
        return await client.do(ack)

    async with client_of(end) as client:
        observed, jobs = Observed(client.backend), []
        queue, _ = await filled(Client(observed), 3)
        observed.on_ack = send_after_another
        await consumed(queue, run)
        assert (len(jobs), await client.get("result")) == (3, None)


@pytest.mark.parametrize("refused", ["a receipt", "a second lease"])
async def test_backlog_drains_under_a_quota_that_leaves_no_room_for_shortcuts(end, refused):
    class Limited(Observed):
        async def do(self, op, *, endpoint=None):
            if refused == "a receipt" and is_ack(op) and any(b"/.done-" in each.key for each in op.success):
                raise errors.NoSpace
            return await super().do(op, endpoint=endpoint)

        async def lease_grant(self, ttl_s, lease_id):
            self.counts["grants"] += 1
            if refused == "a second lease" and self.counts["grants"] > 1:
                raise errors.NoSpace
            return await self.inner.lease_grant(ttl_s, lease_id)

    async with client_of(end) as client:
        queue, _ = await filled(Client(Limited(client.backend)), 10)
        ran = []
        await consumed(queue, lambda job: ran.append(int(job.value)))
        assert ran == list(range(10))


# -- many running jobs


@pytest.fixture
def small_crowds(monkeypatch):
    monkeypatch.setattr(front, "CROWD", 3)
    monkeypatch.setattr(delivery, "FRESH_S", 0)
    monkeypatch.setattr(SYSTEM.random, "random", lambda: 0.99)  # no full read by chance


async def running(client, count):
    """The keys of that many jobs that other consumers have."""
    ids = [f"{number:020}-00000000" for number in range(count)]
    for first in range(0, count, 50):
        await client.txn(
            success=[Put(f"q/{folder}/{each}") for each in ids[first : first + 50] for folder in ("jobs", "claims")]
        )
    return ids


@pytest.mark.parametrize("waiting", [0, 1, 100])
async def test_take_reads_no_more_beside_ten_times_as_many_running_jobs(end, small_crowds, monkeypatch, waiting):
    async def give_up(scope, *_arguments):
        scope.cancel()
        await anyio.sleep_forever()

    async with client_of(end) as opened:
        counts = []
        for count in (60, 600):
            client = opened.namespace(f"{count}/")
            await running(client, count)
            observed = Observed(client.backend)
            queue, _ = await filled(Client(observed), waiting)
            await queue.enqueue(b"later", delay_s=LONG_S)
            with anyio.CancelScope() as waits:
                monkeypatch.setattr(delivery.Delivery, "_wait", partial(give_up, waits))
                async with queue.take() as job:
                    assert job.value == b"0"
            assert waits.cancelled_caught == (not waiting)
            counts.append(observed.counts["keys"])
        assert counts[0] == counts[1]


@pytest.mark.parametrize("is_hidden", [False, True])
async def test_job_among_many_running_ones_is_taken_first(end, small_crowds, is_hidden):
    async with client_of(end) as client:
        ids = await running(client, 100)
        queue, _ = await filled(client, 5)
        await client.delete(f"q/claims/{ids[50]}")
        if is_hidden:  # by the claim of an acknowledged job, which evens the counts
            await client.txn(success=[Delete(f"q/jobs/{ids[10]}"), Put(f"q/claims/{ids[10]}", b"done")])
        async with queue.take(timeout_s=0) as job:
            assert job.id == ids[50]


async def test_claim_without_a_job_does_not_make_a_queue_seem_empty(end, small_crowds):
    async with client_of(end) as client:
        ids = await running(client, 100)
        await client.txn(success=[Delete(f"q/jobs/{ids[10]}"), Delete(f"q/claims/{ids[50]}")])
        async with client.work_queue("q").take(timeout_s=0) as job:
            assert job.id == ids[50]


@pytest.mark.parametrize("seed", range(3))
async def test_take_finds_a_job_if_and_only_if_one_is_ready(end, small_crowds, seed):
    random = Random(seed)
    async with client_of(end) as client, AsyncExitStack() as stack:
        queue, _ = await filled(client, 0, retry_delay_s=0)
        held, ready = [], 0
        for _ in range(120):
            step = random.random()
            if step < 0.3:
                delay_s = random.choice([0, 0, LONG_S])
                await queue.enqueue(b"", delay_s=delay_s)
                ready += not delay_s
            elif step < 0.45 and held:
                job = held.pop(random.randrange(len(held)))
                ending = random.choice([job.ack, job.release, lambda job=job: job.defer(0)])
                await ending()
                ready += ending != job.ack
            elif ready:
                held.append(await stack.enter_async_context(queue.take(timeout_s=0)))
                ready -= 1
            else:
                with pytest.raises(QueueEmpty):
                    await finish_one(queue)
