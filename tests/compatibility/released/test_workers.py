"""Workers of the previous release and of this build share a lock and a queue."""

import subprocess
import sys
from contextlib import suppress

import pytest

import trimaran
from tests.compatibility.released.released_build import package_path, released_build
from tests.servers import child_environment

WORKER = """
import sys, trimaran
with trimaran.connect_blocking(sys.argv[1]) as client, client.session() as session:
    with trimaran.recipes.BlockingDoubleBarrier(session, "start", 2):
        for _ in range(50):
            with client.work_queue("jobs", ttl_s=60).take() as job, client.lock("lock"):
                client.put("done", client.get("done").value + job.value)
"""


@pytest.mark.long
def test_workers_of_two_releases_run_each_job_once_and_take_turns(tmp_path):
    earlier = {"PYTHONPATH": package_path(released_build(tmp_path / "release"))}
    with trimaran.open_node_blocking(storage="memory", listen_client_urls=f"unix://{tmp_path}/s") as node:
        queue, command = node.work_queue("jobs"), [sys.executable, "-c", WORKER, *node.client_urls]
        node.txn(success=[trimaran.Put("done"), *(queue.enqueue_op(bytes([number])) for number in range(100))])
        workers = [subprocess.Popen(command, cwd=tmp_path, env=child_environment() | each) for each in (earlier, {})]
        assert [worker.wait() for worker in workers] == [0, 0]
        assert (sorted(node.get("done").value), queue.count()) == (list(range(100)), 0)


EARLIER = """
import sys, trimaran
from contextlib import suppress
with trimaran.connect_blocking(sys.argv[1]) as client, client.semaphore("slots", 2):
    queue = client.work_queue("jobs", retry_delay_s=3600)
    print(queue.enqueue(b"delayed by 0.9", delay_s=3600), flush=True)
    with suppress(TimeoutError), client.semaphore("slots", 2, timeout_s=0):
        print("a third permit")
    with suppress(trimaran.recipes.QueueEmpty):
        while True:
            with suppress(ZeroDivisionError), queue.take(timeout_s=1) as job:
                print(job.value.decode(), job.id, job.attempt, flush=True)
                assert job.value != b"fails" or 1 / 0
"""


@pytest.mark.long
def test_consumer_of_the_previous_release_runs_what_this_one_has_added_or_given_back(tmp_path):
    earlier = child_environment() | {"PYTHONPATH": package_path(released_build(tmp_path / "release"))}
    with trimaran.open_node_blocking(storage="memory", listen_client_urls=f"unix://{tmp_path}/s") as node:
        queue = node.work_queue("jobs", retry_delay_s=0)
        ids = {"deferred": queue.enqueue(b"deferred")}
        with suppress(ZeroDivisionError), queue.take():
            raise ZeroDivisionError
        with queue.take() as job:
            job.defer()
        ids["once"] = queue.enqueue_once("key", b"once", within_s=3600)
        ids["delayed"] = queue.enqueue(b"delayed", delay_s=0.001)
        ids["fails"] = queue.enqueue(b"fails")
        assert queue.cancel(queue.enqueue(b"cancelled"))
        with node.semaphore("slots", 2):
            command = [sys.executable, "-c", EARLIER, *node.client_urls]
            printed = subprocess.run(command, cwd=tmp_path, env=earlier, capture_output=True, text=True, check=True)
        delayed, *taken = printed.stdout.splitlines()
        assert sorted(taken) == sorted(f"{name} {ids[name]} {2 if name == 'deferred' else 1}" for name in ids)
        assert (queue.stats().scheduled, queue.enqueue_once("key", b"", within_s=3600)) == (2, ids["once"])
        assert (queue.cancel(delayed), queue.cancel(ids["fails"]), queue.count()) == (True, True, 0)
