"""How a delivery ends other than by success or failure: deferred, stopped, timed out, abandoned, or finished late."""

import asyncio
import signal
import sys
import threading
from contextlib import suppress

import anyio
import pytest

import trimaran
from tests.lib.client.blocking.ends import until
from tests.lib.client.ends import SOON_S
from tests.lib.client.recipes.failing import assert_empty, consume
from tests.lib.client.recipes.several import client_of, keys, until_keys
from trimaran import Put, errors
from trimaran.recipes import JobLost, QueueStats
from trimaran_client.queues.job_keys import lengthened_ttl_s

pytestmark = pytest.mark.anyio


@pytest.fixture
def node():
    with trimaran.open_node_blocking(storage="memory") as opened:
        yield opened


async def expire(job):
    """End the job's lease without the program's knowledge."""
    await job.session.client.lease_revoke(job.session.lease_id)


@pytest.mark.parametrize("failures", [0, 1])
async def test_deferred_job_keeps_its_id_and_its_attempts(end, clock, caplog, failures):
    async with client_of(end) as client:
        queue = client.work_queue("q", retry_delay_s=0, attempts_max=failures + 1)
        job_id = await queue.enqueue(b"bad")
        for _ in range(failures):
            await consume(queue)
        for _ in range(3):
            async with queue.take(timeout_s=0) as job:
                assert (job.id, job.value, job.attempt) == (job_id, b"bad", failures + 1)
                await job.defer(3600)
            clock.now += 3599
            await assert_empty(queue)
            clock.now += 1
        async with queue.take(timeout_s=0):
            pass
        assert (await keys(client, "q/"), caplog.text) == ([], "")


async def test_lost_job_cannot_be_deferred(end):
    async with client_of(end) as client:
        queue = client.work_queue("q")
        await queue.enqueue(b"")
        async with queue.take() as job:
            with pytest.raises(ValueError, match="delay_s"):
                await job.defer(float("inf"))
            await expire(job)
            with pytest.raises(JobLost):
                await job.defer(3600)
        assert (await queue.stats()).ready == 1


@pytest.mark.parametrize("reaction", ["raises", "returns", "defers"])
def test_stops_cost_no_attempt(node, caplog, reaction):
    def work(job):
        attempts.append((job.attempt, job.is_stopping))
        until(lambda: job.is_stopping)
        if reaction == "defers":
            return job.defer()
        until(lambda: job.lost)
        return reaction == "raises" and job.check()

    attempts = []
    queue = node.work_queue("q", retry_delay_s=0, attempts_max=2, stop_timeout_s=None if reaction == "defers" else 0)
    queue.enqueue(b"")
    with suppress(ZeroDivisionError), queue.take():
        raise ZeroDivisionError
    for number in range(3):
        consumer = queue.consume(work)
        until(lambda number=number: len(attempts) > number)
        consumer.stop()
        consumer.wait()
    assert (attempts, queue.count(), "abandoned" in caplog.text) == ([(2, False)] * 3, 1, False)


async def test_job_in_a_block_sees_that_its_client_is_closing(trimaran_url):
    async def work():
        async with queue.take() as job:
            seen.append(job.is_stopping)
            began.set()
            await anyio.to_thread.run_sync(until, lambda: job.is_stopping)
            await job.defer()
            seen.append(True)

    seen, began = [], anyio.Event()
    async with anyio.create_task_group() as tasks, trimaran.connect(trimaran_url) as client:
        queue = client.work_queue(f"closing-{id(began)}", stop_timeout_s=SOON_S)
        await queue.enqueue(b"")
        tasks.start_soon(work)
        await began.wait()
    assert seen == [False, True]


@pytest.mark.parametrize("kind", ["thread", "async", "block"])
def test_job_that_hangs_fails_at_its_time_limit_and_holds_up_no_other(node, kind):
    async def in_loop(job):
        if job.value == b"hangs":
            await anyio.sleep_forever()

    released = threading.Event()
    queue = node.work_queue("q", attempts_max=1, time_limit_s=0.5)
    queue.enqueue(b"hangs")
    if kind == "block":
        with pytest.raises(JobLost, match="time_limit_s"), queue.take():
            until(queue.dead_letters)
    else:
        queue.enqueue(b"good")
        queue.consume(in_loop if kind == "async" else lambda job: job.value == b"good" or released.wait())
        until(lambda: not queue.count())
    [letter] = [each for each in queue.dead_letters() if each.value == b"hangs"]
    released.set()
    assert (letter.attempts, letter.error) == (1, "it took longer than time_limit_s, 0.5 s")


async def test_async_job_is_cancelled_at_its_time_limit_and_retried(end):
    async def work(job):
        if job.attempt == 1:
            await anyio.sleep_forever()

    async with client_of(end) as client:
        queue = client.work_queue("q", retry_delay_s=0, time_limit_s=0.2)
        await queue.enqueue(b"")
        queue.consume(work)
        await until_keys(client, "q/", 0)
        with pytest.raises(ValueError, match="time_limit_s"):
            client.work_queue("q", time_limit_s=0)


async def test_consumer_ends_when_no_job_is_ready(end):
    async with client_of(end) as client:
        queue, done = client.work_queue("q"), []
        ids = [await queue.enqueue(b"") for _ in range(3)]
        await queue.enqueue(b"", delay_s=3600)
        await queue.consume(lambda job: done.append(job.id), idle_timeout_s=0).wait()
        assert (done, await queue.count()) == (ids, 1)


def test_consumer_that_should_end_does_so_with_the_error_of_a_long_outage(tmp_path):
    with trimaran.open_node_blocking(storage="memory", listen_client_urls=f"unix://{tmp_path}/s") as server:
        client = trimaran.connect_blocking(server.client_urls, timeout_s=1)
    with client, pytest.raises(errors.ApiError):
        client.work_queue("q").consume(print, idle_timeout_s=0).wait()


@pytest.mark.posix
@pytest.mark.parametrize("stop", ["Ctrl-C", "SIGTERM", "its own exit"])
def test_signal_that_ends_a_block_costs_no_attempt(node, stop):
    def work():
        with queue.take():
            if stop == "SIGTERM":
                signal.raise_signal(signal.SIGTERM)
            raise KeyboardInterrupt if stop == "Ctrl-C" else SystemExit

    queue = node.work_queue("q")
    queue.enqueue(b"")
    previous = signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    try:
        with pytest.raises((KeyboardInterrupt, SystemExit)):
            work()
    finally:
        signal.signal(signal.SIGTERM, previous)
    with queue.take() as job:
        assert job.attempt == 1 + (stop == "its own exit")


def test_job_can_be_released_on_a_full_store():
    with trimaran.open_node_blocking(storage="memory", quota_backend_bytes=2**20) as full:
        queue = full.work_queue("q")
        queue.enqueue(bytes(200_000))
        with queue.take() as job:
            with suppress(errors.NoSpace):
                for number in range(1000):
                    full.put(str(number), bytes(10_000))
            job.release()
        assert queue.stats().ready == 1


async def test_abandoned_job_is_named_and_then_waits_for_the_retry_delay(end, clock, caplog):
    async with client_of(end) as client:
        queue = client.work_queue("q", ttl_s=600, retry_delay_s=1000)
        job_id = await queue.enqueue(b"bad")
        await queue.enqueue(b"good")
        jobs = [await consume(queue, "dies") for _ in range(3)]  # the first time, it goes before the next job
        await assert_empty(queue)
        clock.now += 2000
        jobs.append(await consume(queue, "dies"))
        deliveries = [(job.attempt, job.session.ttl_s) for job in jobs if job.id == job_id]
        assert (jobs[1].id, deliveries) == (job_id, [(1, 600), (2, 1200), (3, 2400)])
        assert [job.session.ttl_s for job in jobs if job.id != job_id] == [600]
        assert caplog.text.count(f"job {job_id} of 'q' was abandoned") == 2
        assert "GIL" in caplog.text


def test_lease_grows_only_up_to_an_hour():
    assert [lengthened_ttl_s(*each) for each in ((10, 0), (10, 3), (10, 10**9), (7200, 1))] == [10, 80, 3600, 7200]


@pytest.mark.parametrize("way", ["releases", "is cancelled"])
async def test_job_that_was_given_back_in_order_is_not_delayed(end, caplog, way):
    async with client_of(end) as client:
        queue = client.work_queue("q", retry_delay_s=3600)
        await queue.enqueue(b"bad")
        assert [(await consume(queue, way)).attempt for _ in range(4)] == [1, 2, 3, 4]
    assert "abandoned" not in caplog.text


async def test_job_is_finished_late_if_no_other_delivery_has_begun(end, caplog):
    async with client_of(end) as client:
        queue = client.work_queue("q")
        await queue.enqueue(b"")
        async with queue.take() as job:
            await expire(job)
            await job.ack(Put("result"))
        assert (await keys(client, ""), "GIL" in caplog.text) == ([b"result"], True)


@pytest.mark.parametrize("why", ["another delivery", "it has seen the loss", "a guarded write", "a cancelled block"])
async def test_job_is_not_finished_late_if_its_work_may_be_incomplete(end, why):
    async def work():
        async with queue.take() as job:
            if why == "a cancelled block":
                with job.cancel_on_loss() as scope, suppress(anyio.get_cancelled_exc_class()):
                    await expire(job)
                    await anyio.sleep_forever()
                assert scope
                return
            await expire(job)
            if why == "another delivery":
                await consume(queue, "releases")
            elif why == "it has seen the loss":
                await job.wait_lost()
            else:
                assert not await client.txn(compare=[job.held], success=[Put("result")])

    async with client_of(end) as client:
        queue = client.work_queue("q")
        await queue.enqueue(b"bad")
        with pytest.raises(JobLost):
            await work()
        assert await queue.count() == 1


async def test_stats_has_each_job_in_one_state(end, clock):
    async with client_of(end) as client:
        queue = client.work_queue("q", retry_delay_s=100, attempts_max=2)
        assert await queue.stats() == QueueStats(0, 0, 0, 0, 0)
        for policy in (client.work_queue("q", attempts_max=1), queue):  # a dead letter, and a retry
            await queue.enqueue(b"bad")
            await consume(policy)
        await queue.enqueue(b"running")
        clock.now += 10
        await queue.enqueue(b"ready")
        await queue.enqueue(b"delayed", delay_s=1000)
        async with queue.take() as job:
            clock.now += 20
            stats = await queue.stats()
            assert (stats, round(stats.age_s)) == (QueueStats(1, 2, 1, 1, stats.age_s), 20)
            await job.ack()
            clock.now += 100
            stats = await queue.stats()
            assert (stats, round(stats.age_s)) == (QueueStats(2, 1, 0, 1, stats.age_s), 120)


async def test_queue_takes_and_counts_only_its_own_jobs(end):
    async with client_of(end) as client:
        names = [f"{number:04}" for number in range(100)] + ["42", "01HQULID", "report.periodic"]
        for place in ("jobs", "claims", "retries", "delayed", "retries/0000000000000001/0"):
            await client.txn(success=[Put(f"q/{place}/{name}") for name in names])
        for nested in ("q/jobs", "q/jobs/0", "q/retries/0000000000000001/0"):
            await client.work_queue(nested).enqueue(b"")
        others, queue = await keys(client, ""), client.work_queue("q")
        job_id = await queue.enqueue(b"good")
        assert (await queue.count(), (await consume(queue)).id) == (1, job_id)
        await assert_empty(queue)
        assert (await queue.stats(), await keys(client, "")) == (QueueStats(0, 0, 0, 0, 0), others)


def test_coroutine_of_an_ordinary_function_that_blocks_the_shared_loop_costs_no_other_job_an_attempt(node, monkeypatch):
    async def block_the_loop():
        until(lambda: running[0].lost)
        next_job_began.wait(2)  # far longer than the consumer's patience with a thread
        overlapped.append(next_job_began.is_set())

    def run(job):
        running.append(job)
        return block_the_loop() if job.value == b"blocks" else next_job_began.set()

    monkeypatch.setattr("trimaran_client.queues.consumer.GRACE_S", 0)
    running, overlapped, next_job_began = [], [], threading.Event()
    queue = node.work_queue("jobs", time_limit_s=1, attempts_max=1)
    queue.enqueue(b"blocks")
    queue.enqueue(b"next")
    queue.consume(run)
    until(lambda: overlapped and next_job_began.is_set())
    assert overlapped == [False]


def test_coroutine_that_outlasts_its_cancellation_in_a_free_loop_holds_up_no_other_job(node, monkeypatch):
    async def ignore_cancellation():
        while not next_job_began.is_set():
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(0.05)

    monkeypatch.setattr("trimaran_client.queues.consumer.GRACE_S", 0)
    next_job_began = threading.Event()
    queue = node.work_queue("jobs", time_limit_s=1, attempts_max=1)
    queue.enqueue(b"hangs")
    queue.enqueue(b"next")
    queue.consume(lambda job: ignore_cancellation() if job.value == b"hangs" else next_job_began.set())
    until(next_job_began.is_set)
