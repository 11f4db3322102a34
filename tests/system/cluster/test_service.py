"""The documented service (docs/examples/service.py) behind a real nginx: it stays available after each kind of failure."""

from __future__ import annotations

import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.servers import REPOSITORY, child_environment, free_port, require_tool
from tests.system.cluster.harness import TOKEN, Cluster, cluster_of, wait_for
from trimaran.api.keyrange import prefix_end

pytestmark = [pytest.mark.long, pytest.mark.cluster]

OUTAGE_S = 60
#: How long nginx keeps a stream open while the server sends nothing.
IDLE_S = 2
NAMES = ("orders-1", "orders-2")

CONFIGURATION = """
daemon off;
pid nginx.pid;
error_log errors.log;
events {{}}
http {{
  access_log off;
  client_body_temp_path body;
  proxy_temp_path proxy; fastcgi_temp_path fastcgi; uwsgi_temp_path uwsgi; scgi_temp_path scgi;
  upstream members {{ {members} }}
  server {{
    listen 127.0.0.1:{port} http2;
    location / {{ grpc_pass grpc://members; grpc_read_timeout {idle}s; }}
  }}
}}
"""


class Nginx:
    """nginx in front of all members, without any setting for etcd."""

    def __init__(self, folder: Path, cluster: Cluster) -> None:
        folder.mkdir()
        self.port = free_port()
        self._command = [require_tool("nginx"), "-p", str(folder), "-c", str(folder / "nginx.conf")]
        self._errors = folder / "errors.log"
        members = " ".join(f"server {member.address};" for member in cluster.members.values())
        text = CONFIGURATION.format(members=members, port=self.port, idle=IDLE_S)
        (folder / "nginx.conf").write_text(text)
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        self._process = subprocess.Popen(self._command)

    def stop(self) -> None:
        if self._process is not None:
            self._process.terminate()
            self._process.wait(30)

    @property
    def idle_streams_ended(self) -> int:
        return self._errors.read_text().count("upstream timed out")


class Instance:
    """The documented program, as a process."""

    def __init__(self, folder: Path, name: str, port: int) -> None:
        self.name = name
        self.output = folder / f"{name}.txt"
        program = str(REPOSITORY / "docs" / "examples" / "service.py")
        with self.output.open("wb") as output:
            self.process = subprocess.Popen(
                [sys.executable, program, name, f"{name}:80", f"http://127.0.0.1:{port}"],
                stdout=output,
                stderr=subprocess.STDOUT,
                env=child_environment(),
            )

    def has_printed(self, line: str) -> bool:
        assert self.process.poll() is None, self.output.read_text()
        return line in self.output.read_text()


class Service:
    def __init__(self, cluster: Cluster, instances: list[Instance]) -> None:
        self._cluster = cluster
        self._instances = instances
        self._changes = 0
        self._leases: set[int] = set()

    def _keys(self, prefix: bytes) -> dict[bytes, Any]:
        found = self._cluster.client(self._cluster.up()[0]).range(prefix, prefix_end(prefix))
        return {kv.value: kv for kv in found.kvs}

    def _registered(self, *, fresh: bool) -> bool:
        """Whether every instance has registered an address and is a candidate, both with the same lease."""
        instances = self._keys(b"orders/instances/")
        leases = {kv.lease for kv in instances.values()}
        candidates = self._keys(b"orders/leader/")
        if (
            len(instances) != len(NAMES)
            or {kv.lease for kv in candidates.values()} != leases
            or len(leases) != len(NAMES)
        ):
            return False
        if fresh and leases & self._leases:
            return False
        self._leases |= leases
        return True

    def check(self, *, fresh: bool = False) -> None:
        """Check that all instances are registered, elect a leader, and see a change of the configuration.

        `fresh`: their leases must be new. The old ones still exist for a while after an outage or a restore.
        """
        wait_for("every instance registered, and candidate or leader", lambda: self._registered(fresh=fresh), 60)
        self._changes += 1
        value = b"%d" % self._changes
        self._cluster.client(self._cluster.wait_leader()).put(b"orders/config/port", value)
        for instance in self._instances:
            wait_for(f"{instance.name} sees the change", lambda: instance.has_printed(f"port {value!r}"), 60)  # noqa: B023


@contextmanager
def running_service(cluster: Cluster, folder: Path, port: int) -> Iterator[Service]:
    instances = [Instance(folder, name, port) for name in NAMES]
    try:
        yield Service(cluster, instances)
    except BaseException:
        sys.stderr.write("\n".join(f"--- {each.name}\n{each.output.read_text()}" for each in instances))
        raise
    finally:
        for each in instances:
            each.process.kill()
            each.process.wait()


def trimaran(*arguments: str) -> None:
    command = [sys.executable, "-m", "trimaran", *arguments]
    done = subprocess.run(command, env=child_environment(), capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr


def restore(cluster: Cluster, snapshot: Path) -> None:
    """Restore as in docs/disaster-recovery.md, for clients that are not restarted."""
    cluster.kill(*cluster.names)
    for member in cluster.members.values():
        cluster.wipe(member.name)
        identity = ["--name", member.name, "--initial-advertise-peer-urls", member.peer_url]
        identity += ["--initial-cluster", member.line, "--initial-cluster-token", TOKEN]
        raised = ["--bump-revision", "1000000000", "--mark-compacted"]
        trimaran("snapshot", "restore", str(snapshot), "--data-dir", str(member.data_dir), *identity, *raised)
    cluster.start()


def test_service_stays_available_after_each_fault(tmp_path: Path) -> None:
    snapshot = tmp_path / "backup.db"
    with cluster_of(3) as cluster:
        cluster.wait_leader()
        nginx = Nginx(tmp_path / "nginx", cluster)
        nginx.start()
        try:
            with running_service(cluster, tmp_path, nginx.port) as service:
                service.check()
                trimaran("snapshot", "save", str(snapshot), "--endpoints", f"http://{cluster.members['m1'].address}")

                ended = nginx.idle_streams_ended
                wait_for("nginx ends idle streams", lambda: nginx.idle_streams_ended > ended)
                service.check()

                nginx.stop()
                nginx.start()
                service.check()

                cluster.kill(cluster.wait_leader())
                service.check()
                cluster.heal()

                cluster.kill(*cluster.names)
                time.sleep(OUTAGE_S)  # the test needs an outage of this length
                cluster.heal()
                service.check(fresh=True)

                restore(cluster, snapshot)
                service.check(fresh=True)
        finally:
            nginx.stop()
