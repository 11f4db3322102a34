"""Consumers, and what a stop does to the jobs in progress."""

import asyncio
import contextvars
import threading
from contextlib import suppress

import anyio
import pytest

import trimaran
from tests.lib.client.blocking.ends import in_thread, until
from tests.lib.client.embedded.programs import run
from tests.lib.client.ends import SOON_S
from tests.lib.client.recipes.several import client_of, until_keys
from trimaran import Put, errors
from trimaran.client import Client, ClientClosed
from trimaran_client.calls.backend import View
from trimaran_client.life.detached import delaying_close, start_clean_up
from trimaran_client.process.forking import Process
from trimaran_client.queues.delivery import Delivery

pytestmark = pytest.mark.anyio
FOREVER_S = 3600


@pytest.fixture
def server(tmp_path):
    """Its queue "q" has two jobs."""
    with trimaran.open_node_blocking(storage="memory", listen_client_urls=f"unix://{tmp_path}/s") as node:
        node.txn(success=[node.work_queue("q").enqueue_op(b"") for _ in range(2)])
        yield node


def left(server):
    """The kinds of the queue's keys."""
    return [kv.name.split("/")[1] for kv in server.get_prefix("q/")]


def ordinary(job):
    if job.attempt < 4:
        raise (ValueError(), SystemExit(1), asyncio.CancelledError())[job.attempt - 1]
    return job.ack(Put(f"done/{job.attempt}"))


async def in_loop(job):
    await ordinary(job)


@pytest.mark.parametrize("function", [in_loop, lambda job: in_loop(job), lambda job: bool(ordinary(job))])
async def test_consumer_survives_errors_and_outages(end, monkeypatch, caplog, function):
    class Failing(View):
        async def do(self, op, *, endpoint=None):
            if failures:
                raise failures.pop()
            return await self.inner.do(op)

    monkeypatch.setattr("trimaran_client.background.worker.CLOCK_POLL_S", 0)
    failures = [errors.PermissionDenied(), errors.NoLeader()]
    async with client_of(end) as client:
        await client.work_queue("q").enqueue(b"")
        consumer = Client(Failing(client.backend)).work_queue("q", retry_delay_s=0).consume(function)
        await until_keys(client, "done/", 1)
        await consumer.stop()
        assert [kv.key for kv in await client.get_prefix("")] == [b"done/4"]
    assert (caplog.text.count("failed on job"), caplog.text.count("cannot run")) == (3, 1)


async def test_job_inherits_no_context_variable_from_the_previous_one(server):
    async def work(job):
        seen.append(tenant.get(None))
        tenant.set(job.id)

    seen, tenant = [], contextvars.ContextVar("tenant")
    async with trimaran.connect(server.client_urls) as client:
        client.work_queue("q").consume(work)
        await until_keys(client, "q/", 0)
    assert seen == [None, None]


def test_each_call_adds_a_consumer(server):
    async def meet(_job):
        await asyncio.to_thread(barrier.wait)

    barrier = threading.Barrier(3, timeout=SOON_S)
    consumers = [server.work_queue("q").consume(each) for each in (meet, lambda _: barrier.wait())]
    barrier.wait()
    for consumer in consumers:
        consumer.stop()
        consumer.wait()
    assert left(server) == []


def test_consumers_can_stop_each_other(server):
    def stop_both(_job):
        barrier.wait()
        for each in consumers:
            each.stop()

    barrier = threading.Barrier(3, timeout=SOON_S)
    consumers = [server.work_queue("q").consume(stop_both) for _ in range(2)]
    barrier.wait()
    until(lambda: not left(server))


def test_jobs_keep_their_order_while_the_clock_is_frozen(server, monkeypatch):
    monkeypatch.setattr("trimaran_client.process.system.SYSTEM.unix_time_ns", lambda: 10**18)
    ids = [server.work_queue("frozen").enqueue(b"") for _ in range(20)]
    assert ids == sorted(ids)


def test_slow_job_and_its_refused_acknowledgement_are_logged(monkeypatch, caplog):
    def work(_job):
        until(lambda: "still running job" in caplog.text)
        for size in (100_000, 3_000, 0):
            with suppress(errors.NoSpace):
                for number in range(1000):
                    node.put(f"{size}/{number}", bytes(size))

    monkeypatch.setattr("trimaran_client.queues.consumer._SLOW_S", 0)
    with trimaran.open_node_blocking(storage="memory", quota_backend_bytes=2**20) as node:
        node.work_queue("q").enqueue(b"")
        node.work_queue("q").consume(work)
        until(lambda: "could not acknowledge" in caplog.text and "raise its quota" in caplog.text)


def test_mistakes_are_raised_by_the_call(server):
    for function in (None, lambda: None, lambda _: (yield)):
        with pytest.raises(TypeError, match="takes the job"):
            server.work_queue("q").consume(function)
    with pytest.raises(ValueError, match="stop_timeout_s"):
        server.work_queue("q", stop_timeout_s=-1)


def by_hand(queue, function):
    def loop():
        while True:
            with queue.take() as job:
                function(job)

    in_thread(loop)


starts = pytest.mark.parametrize("start", [trimaran.recipes.BlockingWorkQueue.consume, by_hand])


@starts
def test_closing_waits_for_the_current_job_and_takes_no_other(server, start):
    def work(_job):
        began.set()
        until(lambda: client._inner.backend.lives.at(client._portal.thread_id).is_closing)
        (inner := client.work_queue("inner")).enqueue(b"")
        with client.lock("lock"), inner.take():
            pass

    began = threading.Event()
    with trimaran.connect_blocking(server.client_urls) as client:
        for name in ("q", "idle"):
            start(client.work_queue(name, stop_timeout_s=FOREVER_S), work)
        assert began.wait(SOON_S)
    assert (left(server), server.leases()) == (["jobs"], ())


@starts
def test_job_that_outlasts_the_limit_is_given_back_with_a_warning(server, caplog, start):
    jobs, finish = [], threading.Event()
    with trimaran.connect_blocking(server.client_urls) as client:
        start(client.work_queue("q", stop_timeout_s=0), lambda job: (jobs.append(job), finish.wait()))
        until(lambda: jobs)
    assert (jobs[0].lost, left(server), caplog.text.count("stop_timeout_s")) == (True, ["jobs", "jobs"], 1)
    finish.set()


def test_stop_keeps_the_job_of_a_thread_that_outlasts_the_limit(server):
    jobs, finish = [], threading.Event()
    consumer = server.work_queue("q", stop_timeout_s=0).consume(lambda job: (jobs.append(job), finish.wait()))
    until(lambda: jobs)
    consumer.stop()
    assert (jobs[0].lost, "claims" in left(server)) == (True, True)
    finish.set()
    consumer.wait()
    assert left(server) == ["jobs", "jobs"]


@pytest.mark.parametrize("is_consumer", [False, True])
async def test_async_client_waits_for_the_current_job(server, is_consumer):
    async def work(_job):
        began.set()
        life = client.backend.lives.here()
        await anyio.to_thread.run_sync(until, lambda: life.is_closing)

    async def loop():
        with suppress(ClientClosed):
            while True:
                async with queue.take() as job:
                    await work(job)

    began = anyio.Event()
    async with anyio.create_task_group() as tasks, trimaran.connect(server.client_urls) as client:
        queue = client.work_queue("q", stop_timeout_s=FOREVER_S)
        queue.consume(work) if is_consumer else tasks.start_soon(loop)
        await began.wait()
    assert left(server) == ["jobs"]


@pytest.mark.parametrize("step", ["_front", "_claim"])
async def test_take_that_is_still_running_after_the_drain_gets_no_job(server, monkeypatch, step):
    async def until_drained():
        is_paused.set()
        life = client.backend.lives.here()
        await anyio.to_thread.run_sync(until, lambda: life.tasks_end_at < float("inf"))

    async def late_front(*arguments, real=Delivery._front):
        await until_drained()
        return await real(*arguments)

    async def late_claim(*arguments, real=Delivery._claim):
        job = await real(*arguments)
        await until_drained()
        return job

    async def take():
        try:
            with suppress(ClientClosed):
                async with client.work_queue("q").take() as job:
                    taken.append(job.id)
        finally:
            has_ended.set()

    taken, is_paused, has_ended = [], anyio.Event(), anyio.Event()
    monkeypatch.setattr(Delivery, step, late_front if step == "_front" else late_claim)
    async with anyio.create_task_group() as tasks, trimaran.connect(server.client_urls) as client:
        if step == "_front":  # a close does not wait for a read, but it does for a slow release
            start_clean_up(client.backend, has_ended.wait)
        tasks.start_soon(take)
        await is_paused.wait()
    assert (taken, left(server)) == ([], ["jobs", "jobs"])


async def test_close_does_not_wait_forever_for_a_claim(server, monkeypatch):
    async def hanging_claim(*_):
        is_claiming.set()
        await anyio.sleep_forever()

    async def take():
        with pytest.raises(ClientClosed):
            await client.work_queue("q").take().__aenter__()
        has_raised.set()

    is_claiming, has_raised = anyio.Event(), anyio.Event()
    monkeypatch.setattr(Delivery, "_claim", hanging_claim)
    monkeypatch.setattr("trimaran_client.life.detached.CLEAN_UP_S", 0.05)
    async with anyio.create_task_group() as tasks, trimaran.connect(server.client_urls) as client:
        tasks.start_soon(take)
        await is_claiming.wait()
    assert has_raised.is_set()


async def test_forked_child_does_not_wait_for_a_claim_of_its_parent(server, monkeypatch):
    async with trimaran.connect(server.client_urls) as client:
        calls = client.backend.lives
        with delaying_close(client.backend), monkeypatch.context() as in_child:
            assert len(calls.here().tasks) == 1
            in_child.setattr(Process, "current", Process())
            assert not calls.here().tasks


async def test_async_function_is_cancelled_at_the_limit(server):
    async def work(_job):
        began.set()
        await anyio.sleep_forever()

    began = anyio.Event()
    async with trimaran.connect(server.client_urls) as client:
        client.work_queue("q", stop_timeout_s=0).consume(work)
        await began.wait()
    assert left(server) == ["jobs", "jobs"]


async def test_closing_does_not_wait_for_the_closers_own_block(server):
    blocking, client = trimaran.connect_blocking(server.client_urls), await trimaran.connect(server.client_urls)
    with blocking.work_queue("q", stop_timeout_s=FOREVER_S).take():
        blocking.close()
    with pytest.raises(trimaran.recipes.JobLost):
        async with client.work_queue("q", stop_timeout_s=FOREVER_S).take():
            await client.aclose()
    assert server.work_queue("q").count() == 2


PROGRAM = """
import asyncio, os, signal, sys, threading, time, trimaran, trimaran_client.life.in_progress, warnings
warnings.simplefilter("ignore", ResourceWarning)
trimaran_client.life.in_progress.GRACE_S = 600
queue = trimaran.connect_blocking(sys.argv[1]).work_queue("q", stop_timeout_s=600)
began = threading.Event()

def until(condition):
    began.set()
    while not condition():
        time.sleep(0.01)

def work(_job):
    until(lambda: trimaran_client.life.in_progress.in_progress().is_exiting or not threading.main_thread().is_alive())

async def work_in_pool(job):
    work(job)
    await asyncio.to_thread(int)

def work_in_process(job):
    work(job)
    from concurrent.futures import ProcessPoolExecutor
    from multiprocessing import get_context
    with ProcessPoolExecutor(1, get_context("spawn")) as pool:
        pool.submit(int).result()

def loop():
    for _ in range(2):
        try:
            with queue.take(timeout_s=0) as job:
                work(job)
        except trimaran.client.ClientClosed:
            pass
"""


@pytest.mark.long
@pytest.mark.parametrize(
    ("start", "expected"),
    [
        ("queue.consume(work)", ["jobs"]),
        ("queue.consume(work_in_pool)", ["jobs"]),
        ("queue.consume(work_in_process)", ["jobs"]),
        ("threading.Thread(target=loop, daemon=True).start()", ["jobs"]),
        ("threading.Thread(target=loop).start()", []),
        ("(own := queue.take()).__enter__(); began.set()", ["jobs", "jobs"]),
    ],
)
def test_exit_waits_for_the_current_job_and_takes_no_other(server, tmp_path, start, expected):
    run(f"{PROGRAM}\n{start}\nbegan.wait()", tmp_path, *server.client_urls)
    assert left(server) == expected


@pytest.mark.long
@pytest.mark.parametrize("wait", ["queue.consume(terminate).wait()", "asyncio.run(main())"])
def test_wait_returns_after_sigterm_and_the_current_job(server, tmp_path, wait):
    program = f"""{PROGRAM}
def terminate(_job):
    until(lambda: callable(signal.getsignal(signal.SIGTERM)))
    warnings.simplefilter("ignore", DeprecationWarning)
    child = os.fork() or os._exit(callable(signal.getsignal(signal.SIGTERM)))
    print(os.waitpid(child, 0)[1])
    os.kill(os.getpid(), signal.SIGTERM)
    until(lambda: trimaran_client.life.closing.CURRENT_WORKER.get().is_stopping)

async def main():
    async with trimaran.connect(sys.argv[1]) as client:
        await client.work_queue("q", stop_timeout_s=600).consume(terminate).wait()

{wait}
print(queue.count(), signal.getsignal(signal.SIGTERM).name)
"""
    assert run(program, tmp_path, *server.client_urls) == ["0", "1 SIG_DFL"]


@pytest.mark.long
@pytest.mark.parametrize(
    ("function", "expected"), [("work", []), ("work_in_pool", ["jobs"]), ("lambda job: work(job).fails", ["jobs"])]
)
def test_job_during_a_slow_exit_hook_is_done_or_given_back_uncounted(server, tmp_path, function, expected):
    program = f"""{PROGRAM}
import atexit, logging
logging.disable()
trimaran_client.life.in_progress.GRACE_S = 0
consumer = queue.consume({function})

@atexit.register
def slow_hook():
    queue.enqueue(b"")
    began.wait()
    consumer.stop()
"""
    server.delete_prefix("q/")
    run(program, tmp_path, *server.client_urls)
    assert left(server) == expected


@pytest.mark.long
def test_loop_that_ends_with_its_client_open_interrupts_the_job_without_an_error(server, tmp_path):
    program = f"""{PROGRAM}
import logging
logging.disable(logging.WARNING)

async def forever(_job):
    began.set()
    await asyncio.sleep(600)

async def main():
    (await trimaran.connect(sys.argv[1])).work_queue("q").consume(forever)
    await asyncio.to_thread(began.wait)

asyncio.run(main())
"""
    assert (run(program, tmp_path, *server.client_urls), left(server)) == ([], ["jobs", "jobs"])
