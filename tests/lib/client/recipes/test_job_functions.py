"""A job's function behaves like ordinary Python: in its event loop, with its memory, and beside process pools."""

import asyncio
import gc
import logging
import subprocess
import sys
import threading
import weakref
from contextlib import suppress
from datetime import timedelta

import anyio
import pytest

import trimaran
from tests.lib.client.blocking.ends import until
from tests.lib.client.ends import SOON_S
from tests.lib.client.recipes.several import client_of, until_keys
from tests.servers import child_environment
from trimaran.recipes import LockLost

pytestmark = pytest.mark.anyio


@pytest.fixture
def node():
    with trimaran.open_node_blocking(storage="memory") as opened:
        yield opened


def test_async_jobs_and_periodic_runs_share_a_loop_that_outlasts_exits(node):
    async def leave():
        sys.exit(1)

    async def work(job=None):
        loops.append(asyncio.get_running_loop())
        if job and job.attempt == 1:
            await asyncio.create_task(leave())

    loops = []
    for name in ("a", "b"):
        queue = node.work_queue(name, retry_delay_s=0)
        queue.enqueue(b"")
        queue.consume(work, idle_timeout_s=0).wait()
    node.periodic("report", 3600, work)
    until(lambda: len(loops) == 5)
    assert (len(set(loops)), loops[0].is_running()) == (1, True)


def test_loss_in_one_async_job_does_not_fail_the_calls_of_another(node):
    async def loses(_job):
        with pytest.raises(LockLost), node.lock("lock") as lock, lock.cancel_on_loss():  # noqa: PT012
            await asyncio.to_thread(node.delete, lock.key)
            await asyncio.to_thread(until, lambda: lock.lost)
            is_lost.set()
            await asyncio.to_thread(has_written.wait, SOON_S)

    async def writes(_job):
        await asyncio.to_thread(is_lost.wait, SOON_S)
        node.put("written", b"")
        has_written.set()

    is_lost, has_written = threading.Event(), threading.Event()
    queues = [node.work_queue(name, attempts_max=1) for name in ("a", "b")]
    for queue, function in zip(queues, (loses, writes), strict=True):
        queue.enqueue(b"")
        queue.consume(function)
    until(lambda: not any(queue.count() for queue in queues))
    assert (queues[1].dead_letters(), bool(node.get("written"))) == ([], True)


def test_async_jobs_do_not_run_out_of_threads_and_a_loss_stays_in_its_thread(node):
    def lose():
        with suppress(LockLost), node.lock("lock") as lock, lock.cancel_on_loss():
            try:
                node.delete(lock.key)
                lock.wait_lost()
            finally:
                barrier.wait()
                barrier.wait()

    def write():
        barrier.wait()
        node.put("key", b"")
        barrier.wait()

    async def work(_job):
        await asyncio.gather(*map(asyncio.to_thread, [lose, *[write] * 49]))

    barrier, queue = threading.Barrier(50, timeout=SOON_S), node.work_queue("q", attempts_max=1)
    queue.enqueue(b"")
    queue.consume(work, idle_timeout_s=0).wait()
    assert queue.dead_letters() == []


def test_blocking_wait_that_holds_up_other_async_jobs_ends(node, monkeypatch):
    async def gives(_job):
        began.set()
        await asyncio.to_thread(is_waiting.wait, SOON_S)
        node.queue("values").enqueue(b"")

    async def waits(_job):
        is_waiting.set()
        node.queue("values").dequeue()

    monkeypatch.setattr("trimaran_client.process.shared_loop.BLOCKING_S", 0.5)
    began, is_waiting = threading.Event(), threading.Event()
    giving, waiting = node.work_queue("a"), node.work_queue("b", attempts_max=1)
    giving.enqueue(b""), waiting.enqueue(b"")
    giving.consume(gives)
    assert began.wait(SOON_S)
    waiting.consume(waits)
    until(lambda: not giving.count() and not waiting.count())
    assert "held up the other async jobs" in waiting.dead_letters()[0].error


class Upload:
    pass


@pytest.fixture
def failing(monkeypatch):
    """Two functions that fail, and their locals that are still alive. Nothing collects cycles, or keeps log records."""

    def ordinary(_job):
        upload = Upload()
        alive.add(upload)
        calls.append(None)
        raise ValueError

    async def in_loop(job):
        ordinary(job)

    alive, calls = weakref.WeakSet(), []
    gc.disable()
    monkeypatch.setattr(logging.getLogger("trimaran.client"), "callHandlers", lambda _record: None)
    yield {"ordinary": ordinary, "async": in_loop}, lambda count: len(calls) == count and not alive
    gc.enable()


@pytest.mark.parametrize("kind", ["ordinary", "async"])
def test_failed_run_frees_its_locals_without_the_garbage_collector(node, failing, kind):
    functions, are_freed = failing
    queue = node.work_queue("q", attempts_max=1)
    queue.enqueue(b"")
    queue.consume(functions[kind])
    node.periodic("report", 3600, functions[kind])
    until(lambda: are_freed(2))


@pytest.mark.parametrize("kind", ["ordinary", "async"])
async def test_failed_run_of_an_async_client_frees_its_locals(end, failing, kind):
    functions, are_freed = failing
    async with client_of(end) as client:
        queue = client.work_queue("q", attempts_max=1)
        await queue.enqueue(b"")
        queue.consume(functions[kind])
        client.periodic("report", 3600, functions[kind])
        await until_keys(client, "q/.dead/", 1)
        await anyio.to_thread.run_sync(until, lambda: are_freed(2))


async def test_ttl_with_a_fraction_is_rounded_up(end):
    async with client_of(end) as client:
        queue = client.work_queue("q", ttl_s=59.2)
        await queue.enqueue(b"")
        await client.put("key", b"", ttl_s=timedelta(seconds=59.5))
        async with queue.take() as job, client.lock("lock", ttl_s=59.01) as lock, client.lease(ttl_s=60.0) as lease:
            of_key = await client.lease_time_to_live((await client.get("key")).lease)
            assert [job.session.ttl_s, lock.session.ttl_s, lease.ttl_s, of_key.granted_ttl_s] == [60] * 4
        with pytest.raises(ValueError, match="finite"):
            client.work_queue("q", ttl_s=float("inf"))


JOBS = """
import logging, os, threading, trimaran

class Noticing(logging.Handler):
    def emit(self, record):
        if "process pool" in record.getMessage():
            decided.set()

def work(job):
    job.ack(trimaran.Put("ran/" + job.id))
    decided.set()

def declare():
    return store.work_queue(f"q{os.getpid()}").consume(work)

def has_run(declares=False):
    if declares:
        declare()
    job_id = store.work_queue(f"q{os.getpid()}").enqueue(b"")
    decided.wait()
    store.close()
    with trimaran.connect_blocking(os.environ["URL"]) as client:
        print(bool(client.get("ran/" + job_id)), flush=True)

decided = threading.Event()
logging.getLogger("trimaran.client").addHandler(Noticing())
logging.getLogger("trimaran.client").setLevel(logging.INFO)
store = trimaran.connect_blocking(os.environ["URL"])
if not os.environ.get("IN_TASK"):
    declare()
"""
#: A fork server is never told that it is no pool's child, so this asks whether a job would wait for that.
ASKING = """
from trimaran_client.background.pools import is_importing_in_child, is_pool_child
print(not is_importing_in_child() or is_pool_child() is False, flush=True)
"""
MAIN = """
import multiprocessing, os, sys
from concurrent.futures import ProcessPoolExecutor
{imports}

def task():
    import jobs
    jobs.has_run("IN_TASK" in os.environ)

if __name__ == "__main__":
    context = multiprocessing.get_context(sys.argv[1])
    if sys.argv[2] == "preloading":
        context.set_forkserver_preload(["asking"])
        (child := context.Process()).start()
        child.join()
    elif sys.argv[2] == "Pool":
        with context.Pool(1) as pool:
            pool.apply(task)
    elif sys.argv[2] == "executor":
        context.set_forkserver_preload([])  # or newer Pythons import the main module only in the fork server
        with ProcessPoolExecutor(1, context) as pool:
            pool.submit(task).result()
    else:
        (child := context.Process(target=task)).start()
        child.join()
"""


@pytest.mark.long
@pytest.mark.parametrize(
    ("method", "child", "declared", "runs"),
    [
        ("spawn", "Pool", "with the main module", False),
        ("forkserver", "executor", "with the main module", False),
        ("spawn", "executor", "with the task's module", False),
        ("spawn", "executor", "by the task", True),
        ("forkserver", "preloading", "with the task's module", False),
        ("spawn", "Process", "with the main module", True),
        ("spawn", "Process", "with the task's module", True),
    ],
)
def test_child_of_a_pool_runs_only_the_consumers_that_it_asks_for(tmp_path, method, child, declared, runs):
    (tmp_path / "jobs.py").write_text(JOBS)
    (tmp_path / "asking.py").write_text(ASKING)
    (tmp_path / "main.py").write_text(MAIN.format(imports="import jobs" * (declared == "with the main module")))
    with trimaran.open_node_blocking(storage="memory", listen_client_urls="http://127.0.0.1:0") as server:
        variables = {"URL": server.client_urls[0]} | ({"IN_TASK": "1"} if declared == "by the task" else {})
        command = [sys.executable, "main.py", method, child]
        printed = subprocess.check_output(
            command, cwd=tmp_path, env=child_environment() | variables, timeout=2 * SOON_S
        )
    assert printed.split() == [str(runs).encode()]
