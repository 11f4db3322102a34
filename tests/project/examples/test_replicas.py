"""docs/examples/replicas.py as three uvicorn processes: killing the scheduler in the middle of a job loses no job."""

import json
import socket
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from urllib.request import urlopen

import pytest

import trimaran
from tests.servers import REPOSITORY, child_environment
from tests.system.cluster.harness import wait_for
from trimaran.client import JSON
from trimaran_testing.failover import open_cluster_blocking

pytestmark = pytest.mark.long

EXAMPLES = REPOSITORY / "docs" / "examples"


@contextmanager
def replica(endpoints):
    """Yields the process and its URL. Requests wait in the socket's backlog until it has started."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        fd, url = listener.fileno(), f"http://127.0.0.1:{listener.getsockname()[1]}"
        command = [sys.executable, "-m", "uvicorn", "replicas:app", "--app-dir", EXAMPLES, "--fd", str(fd)]
        environment = child_environment() | {"ENDPOINTS": ",".join(endpoints)}
        process = subprocess.Popen(command, env=environment, pass_fds=[fd])
    with process:
        try:
            yield process, url
        finally:
            process.kill()


def request(url, data=None):
    with urlopen(url, data, timeout=60) as response:
        return json.load(response)


def ids(client, prefix):
    return {kv.name.removeprefix(prefix) for kv in client.get_prefix(prefix)}


def test_example_is_short():
    assert len((EXAMPLES / "replicas.py").read_text().splitlines()) < 80


def test_no_job_is_lost_when_the_scheduler_is_killed_during_a_job(tmp_path):
    with ExitStack() as stack:
        cluster = stack.enter_context(open_cluster_blocking(3, tmp_path))
        client = stack.enter_context(trimaran.connect_blocking(cluster.endpoints))
        settings, election = client.typed(JSON), client.election("shop/scheduler")
        # The first replica runs alone, so it becomes the scheduler, and only its job never ends.
        settings.put("shop/config", {"interval_s": 0.5, "work_s": 3600})
        victim, url = stack.enter_context(replica(cluster.endpoints))
        posted = {request(f"{url}/jobs/order", b"") for _ in range(3)}
        wait_for("it has a job", lambda: client.get_prefix("shop/queue/claims/").kvs)
        scheduler = next(iter(election.observe())).value
        victim.kill()
        victim.wait()

        settings.put("shop/config", {"interval_s": 0.5, "work_s": 1})
        replicas = [stack.enter_context(replica(cluster.endpoints)) for _ in range(2)]
        posted |= {request(f"{url}/jobs/order", b"") for _, url in replicas for _ in range(3)}
        settings.put("shop/config", {"interval_s": 0.5, "work_s": 0.01})
        settings.put("shop/config", {"interval_s": -1})
        for _, url in replicas:
            wait_for("the last valid configuration", lambda url=url: request(f"{url}/config")["work_s"] == 0.01)
        cluster.restart(cluster.leader())
        successor = next(each for each in election.observe() if each.value != scheduler)
        with client.watch_prefix("shop/queue/jobs/", deletes=False) as added:
            assert added.next(60).revision > successor.fencing_token

        waiting = ids(client, "shop/queue/jobs/") | posted
        wait_for("these jobs are done", lambda: waiting <= ids(client, "shop/results/"))
        for process, _ in replicas:
            process.terminate()
            process.wait(60)
        assert not client.get_prefix("shop/scheduler/").kvs, "a replica that stops resigns immediately"

        with client.history("shop/queue/", prefix=True) as history:
            puts = [event.kv for change in history for event in change.events if event.kv.version]
        jobs = {kv.name.rpartition("/")[2] for kv in puts if "/jobs/" in kv.name}
        results = {kv.name.rpartition("/")[2]: kv.version for kv in client.get_prefix("shop/results/")}
        assert posted < jobs
        assert results == dict.fromkeys(jobs - ids(client, "shop/queue/jobs/"), 1)
        assert any("/attempts/" in kv.name and kv.version > 1 for kv in puts), "no job was delivered again"
