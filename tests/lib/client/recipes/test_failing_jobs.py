"""Jobs that always fail: they wait, starve no others, cost a take nothing, and end as dead letters."""

from datetime import timedelta
from unittest.mock import AsyncMock

import anyio
import pytest

import trimaran
from tests.lib.client.recipes.failing import assert_empty, consume
from tests.lib.client.recipes.several import clients, keys
from trimaran import Put, errors
from trimaran.recipes import DeadLetter, WorkQueue
from trimaran_client import Client, RangePage
from trimaran_client.calls.backend import View
from trimaran_client.queues import front
from trimaran_client.queues.job_keys import RetryPolicy

pytestmark = pytest.mark.anyio

WAYS = ("raises", "releases", "is cancelled", "dies")


async def test_dead_letter_keeps_its_last_error_and_its_number_of_attempts(end):
    async with clients(end, 1) as [client]:
        queue = WorkQueue(client, end.key("q"), ttl_s=600, retry_delay_s=0, attempts_max=2)
        job_id = await queue.enqueue(b"bad")
        for error in (KeyError("first"), ValueError("\udc80" + "long " * 1000)):
            with pytest.raises(type(error)):
                async with queue.take():
                    raise error
        await client.put(end.key("q") + "/.dead/of-0.8", b"old")
        new, old = await queue.dead_letters()
        assert (new.id, new.attempts, new.error) == (job_id, 2, f"ValueError: {error}"[:500])
        assert (old.value, old.attempts, old.error) == (b"old", None, None)
        assert (await queue.discard(new.id), await queue.discard(old.id)) == (True, True)
        assert await keys(client, end.key("q")) == []


@pytest.mark.parametrize("way", WAYS)
async def test_failing_job_starves_no_other_and_ends_as_a_dead_letter(end, way):
    async with clients(end, 1) as [client]:
        queue = WorkQueue(client, end.key("q"), ttl_s=600, retry_delay_s=0, attempts_max=4)
        bad = await queue.enqueue(b"bad")
        for _ in range(3):
            await queue.enqueue(b"good")
        jobs = [await consume(queue, way) for _ in range(7)]
        assert [job.value for job in jobs[:5]].count(b"good") == 3
        assert [job.attempt for job in jobs if job.id == bad] == [1, 2, 3, 4]
        await assert_empty(queue)
        assert (await queue.count(), await queue.dead_letters()) == (0, [DeadLetter(bad, b"bad")])
        assert (await queue.requeue(bad), await queue.requeue(bad)) == (True, False)
        async with queue.take() as job:
            assert (job.id, job.attempt) == (bad, 1)
        assert await keys(client, end.key("q")) == []


async def test_delay_doubles_up_to_its_limit(end, clock):
    async with clients(end, 1) as [client]:
        queue = WorkQueue(client, end.key("q"), retry_delay_s=1000, retry_delay_max_s=3000)
        await queue.enqueue(b"bad")
        for delay_s in (1000, 2000, 3000, 3000):
            await consume(queue)
            clock.now += delay_s - 1
            await assert_empty(queue)
            clock.now += 1
        assert await queue.count() == 1


def test_default_delay_stays_within_the_ttl_and_invalid_options_are_refused():
    assert [RetryPolicy.of(10, None, None, None).delay_after_s(n) for n in (1, 2, 5, 10**9)] == [1, 2, 10, 10]
    for name, value in (("retry_delay_s", -1), ("retry_delay_max_s", float("nan")), ("attempts_max", 0)):
        with pytest.raises(ValueError, match=name):
            WorkQueue(None, "q", **{name: value})


async def test_consumer_whose_clock_is_ahead_does_not_hide_a_job(end, clock, monkeypatch):
    monkeypatch.setattr("trimaran_client.queues.delivery._CANDIDATES", 1)
    monkeypatch.setattr("trimaran_client.queues.front._CLAIMS_MARGIN", 0)
    async with clients(end, 1) as [client]:
        queue = WorkQueue(client, end.key("q"), retry_delay_s=1000)
        ids = [await queue.enqueue(b"bad") for _ in range(2)]
        clock.now += 1e8
        await consume(queue)
        clock.now -= 1e8
        assert [(await consume(queue)).id for _ in range(2)] == ids[::-1]


async def test_take_reads_no_more_keys_when_more_jobs_wait_or_have_failed(end, monkeypatch):
    class Counting(View):
        keys = 0

        async def do(self, op, *, endpoint=None):
            result = await self.inner.do(op)
            self.keys += sum(len(each) for each in getattr(result, "results", [result]) if isinstance(each, RangePage))
            return result

    monkeypatch.setattr("trimaran_client.queues.delivery._CANDIDATES", 2)
    monkeypatch.setattr("trimaran_client.queues.front._CLAIMS_MARGIN", 0)
    async with clients(end, 1) as [client]:
        counting, costs = Counting(client.backend), []
        queue = WorkQueue(Client(counting), end.key("q"), retry_delay_s=1000)
        for _ in range(8):
            await client.txn(success=[queue.enqueue_op(b"bad") for _ in range(3)])
            counting.keys = 0
            await consume(queue)
            costs.append(counting.keys)
        assert len(set(costs[2:])) == 1


async def test_dead_letters_are_read_in_pages_and_discarded(end):
    async with clients(end, 1) as [client]:
        queue = WorkQueue(client, end.key("q"), attempts_max=1)
        ids = [await queue.enqueue(b"bad") for _ in range(3)]
        for _ in ids:
            await consume(queue)
        assert await queue.dead_letters(limit=1, after=ids[0]) == [DeadLetter(ids[1], b"bad")]
        assert [await queue.discard(each) for each in (*ids, ids[0])] == [True, True, True, False]
        assert await keys(client, end.key("q")) == []


async def test_user_who_may_not_touch_the_errors_still_handles_dead_letters(end):
    class WithoutErrors(View):
        async def do(self, op, *, endpoint=None):
            if any(b"/.errors/" in getattr(each, "key", b"") for each in (op, *getattr(op, "success", ()))):
                raise errors.PermissionDenied
            return await super().do(op)

    async with clients(end, 1) as [client]:
        queue = WorkQueue(Client(WithoutErrors(client.backend)), end.key("q"), attempts_max=1)
        ids = [await queue.enqueue(b"bad") for _ in range(2)]
        for _ in ids:
            await consume(queue)
        assert [(letter.id, letter.error) for letter in await queue.dead_letters()] == [(each, None) for each in ids]
        assert await queue.discard(ids[0])
        assert await queue.requeue(ids[1])
        assert (await queue.dead_letters(), await queue.count()) == ([], 1)


async def test_queue_of_0_3_keeps_its_jobs_attempts_and_claims(end):
    async with clients(end, 1) as [whole]:
        client = whole.namespace(end.key())
        queue, lease = WorkQueue(client, "q"), await client.lease_grant(600)
        held, new = "01798000000000000000-0a0b0c0d", "01798000000000000001-0a0b0c0d"
        await client.txn(success=[Put(f"q/jobs/{each}", b"good") for each in (held, new)])
        await client.txn(success=[Put(f"q/claims/{held}", b"", lease.id), Put(f"q/attempts/{held}")])
        assert (await consume(queue)).id == new
        await assert_empty(queue)
        await client.lease_revoke(lease.id)
        job = await consume(queue)
        assert (job.id, job.attempt, await keys(client, "q")) == (held, 2, [])


class Limited(View):
    async def do(self, op, *, endpoint=None):
        if "b'large'" in repr(op):
            raise errors.RequestTooLarge
        return await self.inner.do(op)


@pytest.mark.parametrize("ending", ["requeue", "discard"])
async def test_job_that_cannot_be_moved_becomes_a_dead_letter_in_its_place(end, ending):
    async with clients(end, 1) as [client]:
        job_id = await WorkQueue(client, end.key("q")).enqueue(b"large")
        queue = WorkQueue(Client(Limited(client.backend)), end.key("q"), ttl_s=600, attempts_max=1)
        await consume(queue)
        await assert_empty(queue)
        assert (await queue.count(), await queue.dead_letters()) == (0, [DeadLetter(job_id, b"large")])
        assert await queue.dead_letters(after=job_id) == []
        assert [await getattr(queue, ending)(job_id) for _ in range(2)] == [True, False]
        if ending == "requeue":
            async with queue.take() as job:
                assert (job.id, job.attempt, await queue.discard(job_id)) == (job_id, 1, False)
        assert await keys(client, end.key("q")) == []


async def test_job_that_cannot_be_moved_is_kept_and_reported(end, caplog):
    async with clients(end, 1) as [client]:
        await WorkQueue(client, end.key("q")).enqueue(b"large")
        queue = WorkQueue(Client(Limited(client.backend)), end.key("q"), ttl_s=600, attempts_max=2)
        await consume(queue)
        async with queue.take() as job:
            await job.release()
        await assert_empty(queue)
        assert (await queue.count(), "could not be moved" in caplog.text) == (1, True)


async def test_take_that_has_time_only_for_a_dead_letter_reports_an_empty_queue(end, monkeypatch):
    async with clients(end, 1) as [whole]:
        client, left_s = whole.namespace(end.key()), iter([60])
        await client.txn(success=[Put(f"q/{part}/{n:020}-00000000") for part in ("jobs", "attempts") for n in range(3)])
        monkeypatch.setattr("trimaran_client.queues.delivery.left_s", lambda: next(left_s, 0))
        await assert_empty(queue := WorkQueue(client, "q", attempts_max=1))
        assert await queue.count() == 2


async def test_consumer_whose_clock_is_before_1970_does_not_hide_a_job(end, clock):
    async with clients(end, 1) as [client]:
        queue = WorkQueue(client, end.key("q"))
        job_id = await queue.enqueue(b"bad")
        now, clock.now = clock.now, -3600
        await consume(queue)
        clock.now = now
        assert await queue.count() == 1
        assert (await consume(queue)).id == job_id


async def test_job_that_can_be_neither_moved_nor_parked_blocks_no_other(end):
    class Strict(Limited):
        async def do(self, op, *, endpoint=None):
            if any(isinstance(each, Put) and b"jobs/" in each.value for each in getattr(op, "success", ())):
                raise errors.PermissionDenied
            return await super().do(op)

    async with clients(end, 1) as [client]:
        await WorkQueue(client, end.key("q")).enqueue(b"large")
        queue = WorkQueue(Client(Strict(client.backend)), end.key("q"), ttl_s=600, attempts_max=1)
        await queue.enqueue(b"good")
        assert [(await consume(queue)).value for _ in range(2)] == [b"large", b"good"]
        await assert_empty(queue)


class Reset(View):
    """Resets the stream of the first move, which is applied before that, or by `apply`."""

    move, is_late = None, False

    async def do(self, op, *, endpoint=None):
        if self.move is not None or "b'moved'" not in repr(op):
            return await self.inner.do(op)
        self.move = op
        if not self.is_late:
            await self.apply()
        raise errors.StatusError(errors.StatusCode.INTERNAL, "stream terminated by RST_STREAM")

    async def apply(self):
        await self.inner.do(self.move)


@pytest.mark.parametrize("is_late", [False, True])
@pytest.mark.parametrize("attempts_max", [None, 1])
async def test_job_whose_move_has_an_unknown_outcome_is_acknowledged_once(end, attempts_max, is_late):
    async with clients(end, 1) as [client]:
        job_id = await WorkQueue(client, end.key("q")).enqueue(b"moved")
        backend = Reset(client.backend)
        backend.is_late = is_late
        queue = WorkQueue(Client(backend), end.key("q"), ttl_s=600, attempts_max=attempts_max)
        await consume(queue, "dies")
        if attempts_max:
            await assert_empty(queue)
            await backend.apply()
            assert await queue.dead_letters() == [DeadLetter(job_id, b"moved")]
            assert await queue.requeue(job_id)
        async with queue.take(timeout_s=0):
            await backend.apply()
        assert await keys(client, end.key("q")) == []


async def test_dead_letter_in_its_place_is_found_from_another_namespace(end):
    async with clients(end, 1) as [client]:
        outer = WorkQueue(client, end.key("q"))
        job_id = await outer.enqueue(b"large")
        inner = WorkQueue(Client(Limited(client.backend)).namespace(end.key()), "q", ttl_s=600, attempts_max=1)
        await consume(inner)
        await assert_empty(inner)
        assert (await outer.count(), await outer.dead_letters()) == (0, [DeadLetter(job_id, b"large")])
        assert await outer.discard(job_id)
        assert await keys(client, end.key("q")) == []


async def test_delayed_job_waits_for_its_time(end, clock):
    async with clients(end, 1) as [client]:
        queue, began = client.work_queue(end.key("q")), clock.now
        await client.do(queue.enqueue_op(b"later", delay_s=timedelta(days=1)))
        job_id = await queue.enqueue(b"good", delay_s=3600)
        for offset_s in (-600, 0, 3599):  # the first is a consumer whose clock is behind
            clock.now = began + offset_s
            await assert_empty(queue)
        clock.now = began + 3600
        job = await consume(queue)
        assert (job.id, job.attempt, await queue.count()) == (job_id, 1, 1)
        for wrong in (float("nan"), float("inf"), 2e9):
            with pytest.raises(ValueError, match="delay_s must be"):
                await queue.enqueue(b"", delay_s=wrong)


async def test_waiting_consumer_notices_a_delayed_job_after_a_suspend(end, clock, monkeypatch):
    async def enqueue_and_suspend():
        await queue.enqueue(b"good", delay_s=3600)
        monkeypatch.setattr(front, "read_together", read := AsyncMock(wraps=front.read_together))
        while read.call_count < 3:
            await anyio.sleep(0.01)
        clock.now += 3600

    monkeypatch.setattr("trimaran_client.queues.delivery.CLOCK_POLL_S", 0.01)
    async with clients(end, 1) as [client], anyio.create_task_group() as tasks:
        queue = client.work_queue(end.key("q"))
        tasks.start_soon(enqueue_and_suspend)
        assert (await consume(queue)).value == b"good"


async def test_many_delayed_jobs_hide_no_retry_from_a_wrong_clock(end, clock):
    async with clients(end, 1) as [client]:
        queue = client.work_queue(end.key("q"))
        await queue.enqueue(b"bad")
        clock.now += 1e6
        await consume(queue)
        clock.now -= 1e6
        await client.txn(success=[queue.enqueue_op(b"", delay_s=3600) for _ in range(100)])
        assert (await consume(queue)).attempt == 2


async def test_full_store_refuses_a_delayed_job_and_keeps_those_that_become_due(clock, anyio_backend_name):
    open_node = trimaran.open_node if anyio_backend_name == "trio" else trimaran.open_node_asyncio
    async with open_node(storage="memory", quota_backend_bytes=100_000, auto_disarm_nospace=False) as node:
        queue = node.work_queue("q")
        await queue.enqueue(b"good", delay_s=60)
        with pytest.raises(errors.NoSpace):
            await queue.enqueue(bytes(200_000), delay_s=60)
        while not (alarms := await node.maintenance.alarms()):
            await anyio.sleep(0.01)
        clock.now += 60
        with pytest.raises(errors.NoSpace):
            await consume(queue)
        await node.maintenance.disarm(alarms[0])
        assert ((await consume(queue)).attempt, await queue.count()) == (1, 0)
