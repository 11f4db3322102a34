"""What clients can rely on across restarts of real processes, with wrong clocks, and over a real network."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from random import Random

import grpc
import pytest

from tests.seeds import fault_seed
from tests.servers import require_tool
from tests.system.cluster.client import Client
from tests.system.cluster.harness import Cluster, cluster_of
from tests.system.cluster.history import Load
from tests.system.cluster.nemeses import SOME, others

pytestmark = [pytest.mark.long, pytest.mark.cluster]

SEED = fault_seed()


@pytest.fixture
def three() -> Iterator[Cluster]:
    with cluster_of(3) as cluster:
        yield cluster


# Restarts that clients must not notice.

PATIENCE_S = 20.0


class RetryingClient:
    """Sends each request to one member after the other until it is answered, as client libraries do."""

    def __init__(self, cluster: Cluster, number: int) -> None:
        self.sent = 0
        self.lost: list[str] = []
        self._number = number
        self._clients = [Client(cluster.members[name].address) for name in cluster.names]
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def _run(self) -> None:
        while not self._stop.wait(0.01):
            key, value = b"retry/%d" % self._number, b"%d" % self.sent
            if not self._send(key, value):
                self.lost.append(value.decode())
            self.sent += 1

    def _send(self, key: bytes, value: bytes) -> bool:
        deadline = time.monotonic() + PATIENCE_S
        at = self._number
        while time.monotonic() < deadline:
            try:
                self._clients[at % len(self._clients)].put(key, value, timeout_s=2.0)
            except grpc.RpcError:
                at += 1
                self._stop.wait(0.02)
                continue
            return True
        return False

    def close(self) -> None:
        self._stop.set()
        self._thread.join()
        for client in self._clients:
            client.close()


def test_a_rolling_restart_under_load_loses_no_request_that_is_retried(three: Cluster) -> None:
    clients = [RetryingClient(three, number) for number in range(3)]
    try:
        for name in three.names:
            assert three.terminate(name) == 0
            three.launch(name)
            three.wait_healthy(name)
    finally:
        for client in clients:
            client.close()
    assert [client.lost for client in clients] == [[], [], []]
    for number, client in enumerate(clients):
        for name in three.names:
            (kv,) = three.client(name).range(b"retry/%d" % number).kvs
            assert kv.value == b"%d" % (client.sent - 1)


# Clocks.


def faketime_library() -> str:
    require_tool("faketime")
    found = sorted(Path("/usr/lib").glob("*/faketime/libfaketime.so.1"))
    assert found, "faketime is installed, and its library is not where Debian has it"
    return str(found[0])


def set_clock(path: Path, offset: str) -> None:
    """Replace the file with a rename, so that a member reads either the old or the new offset."""
    fresh = path.with_suffix(".new")
    fresh.write_text(offset + "\n")
    fresh.replace(path)


@pytest.mark.parametrize("monotonic", [False, True], ids=["wall", "rate"])
def test_clock_skew_has_no_effect(monotonic: bool) -> None:
    """Steps of the wall clock by years; or a monotonic clock that runs a third faster or slower than the others'."""
    library = faketime_library()
    with cluster_of(3, start=False) as cluster:
        clocks = {name: cluster.directory / f"{name}.clock" for name in cluster.names}
        offsets = ("+0 x1.3", "+0 x0.75", "+0") if monotonic else ("+900d", "-900d", "+0")
        for (name, clock), offset in zip(clocks.items(), offsets, strict=True):
            set_clock(clock, offset)
            cluster.members[name].environment = {
                "LD_PRELOAD": library,
                "FAKETIME_TIMESTAMP_FILE": str(clock),
                "FAKETIME_NO_CACHE": "1",
                "FAKETIME_DONT_RESET": "1",
                **({} if monotonic else {"FAKETIME_DONT_FAKE_MONOTONIC": "1", "DONT_FAKE_MONOTONIC": "1"}),
            }
        cluster.start()
        years = {re.findall(r'"timestamp": "(\d+)', cluster.members[name].log_text)[0] for name in cluster.names}
        assert len(years) == (1 if monotonic else 3), "the members do not see the clocks that they were given"
        with Load(cluster, b"clock", Random(SEED)) as load:
            for offset in ("+900d", "-900d", "+0") if not monotonic else ():
                set_clock(clocks[cluster.wait_leader()], offset)
                load.progress(SOME)
            cluster.kill(cluster.wait_leader())
            load.progress(SOME)
            cluster.heal()
            cluster.wait_leader()
            load.progress(SOME)
            load.judge()


# A real network.


def may_have_namespaces() -> bool:
    ip = shutil.which("ip")
    if ip is None or os.geteuid() != 0:
        return False
    name = f"trimaran-probe-{os.getpid()}"
    made = subprocess.run([ip, "netns", "add", name], capture_output=True, check=False).returncode == 0
    if made:
        subprocess.run([ip, "netns", "delete", name], check=False)
    return made


class Namespaces:
    """A network namespace for each member, all on one bridge; `cut` disconnects a member."""

    def __init__(self, names: list[str]) -> None:
        self.tag = f"t{os.getpid() % 10000}"
        self.net = f"10.{os.getpid() % 200 + 20}.77"
        self.names = names
        self._ip("link", "add", self.tag, "type", "bridge")
        self._ip("addr", "add", f"{self.net}.1/24", "dev", self.tag)
        self._ip("link", "set", self.tag, "up")
        for number, name in enumerate(names):
            space, outer = f"{self.tag}{name}", f"{self.tag}o{number}"
            self._ip("netns", "add", space)
            self._ip("link", "add", outer, "type", "veth", "peer", "name", "eth0", "netns", space)
            self._ip("link", "set", outer, "master", self.tag, "up")
            self._ip("-n", space, "addr", "add", f"{self.host(name)}/24", "dev", "eth0")
            self._ip("-n", space, "link", "set", "eth0", "up")
            self._ip("-n", space, "link", "set", "lo", "up")

    def _ip(self, *arguments: str) -> None:
        subprocess.run(["ip", *arguments], check=True, capture_output=True)

    def host(self, name: str) -> str:
        return f"{self.net}.{self.names.index(name) + 2}"

    def prefix(self, name: str) -> tuple[str, ...]:
        return ("ip", "netns", "exec", f"{self.tag}{name}")

    def cut(self, name: str) -> None:
        self._ip("link", "set", f"{self.tag}o{self.names.index(name)}", "down")

    def repair(self, name: str) -> None:
        self._ip("link", "set", f"{self.tag}o{self.names.index(name)}", "up")

    def close(self) -> None:
        for name in self.names:
            subprocess.run(["ip", "netns", "delete", f"{self.tag}{name}"], check=False, capture_output=True)
        subprocess.run(["ip", "link", "delete", self.tag], check=False, capture_output=True)


@pytest.mark.skipif(
    sys.platform != "linux" or not may_have_namespaces(),
    reason="network namespaces need Linux, iproute2 and root; the proxy's faults are in test_faults.py",
)
def test_disconnected_leader_is_replaced_and_rejoins() -> None:
    """Real TCP: packets are lost without a reset, and clients of the leader lose their connection, too."""
    with cluster_of(3, start=False) as cluster:
        spaces = Namespaces(cluster.names)
        try:
            for name, member in cluster.members.items():
                member.host, member.prefix = spaces.host(name), spaces.prefix(name)
                member.peer_url = f"http://{member.host}:{member.peer_port}"
            cluster.identify()
            for name in cluster.names:
                cluster.launch(name)
            leader = cluster.wait_leader()
            with Load(cluster, b"cable", Random(SEED)) as load:
                spaces.cut(leader)
                load.progress(SOME)
                cluster.wait_leader(others(cluster, leader))
                spaces.repair(leader)
                cluster.wait_leader()
                load.progress(SOME)
                load.judge()
        finally:
            cluster.kill(*cluster.names)
            spaces.close()
