"""Workers of the previous release and of this build share a lock and a queue."""

import subprocess
import sys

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
