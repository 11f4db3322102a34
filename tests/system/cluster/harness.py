"""Clusters of real processes, and what tests do to them: start, stop, kill, pause, wipe, cut off, add and remove.

Owns processes, their directories, ports and the network between them; closing a `Cluster` leaves nothing behind.
Waits end when a condition is true, or at a deadline with an error that names the condition, never after a fixed time.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import shutil
import signal
import ssl
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import Any, TypeVar

import grpc
import pytest

from tests.evidence import real_disk
from tests.servers import Server, free_port
from tests.system.cluster.client import Client, Credentials
from tests.system.cluster.proxy import Network
from trimaran.state.membership import initial_members

T = TypeVar("T")

#: Short enough for quick tests; an election timeout is ten heartbeats, so that a busy machine keeps its leader.
HEARTBEAT_MS = 100
ELECTION_MS = 1000
TIMERS = ("--heartbeat-interval", str(HEARTBEAT_MS), "--election-timeout", str(ELECTION_MS))
TOKEN = "tests"
WITHIN_S = 30.0
#: Text that a member's log may never contain, whatever the test did to the member.
CRASH_MARKS = ("Traceback (most recent call last)", "AssertionError", "Exception Group", "never awaited")


class ClusterFailedError(AssertionError):
    """A condition did not become true in time; the text ends with the members' logs."""


def wait_for(what: str, condition: Callable[[], T | None], within_s: float = WITHIN_S) -> T:
    """The first true value of `condition`. If a member cannot be asked yet, this tries again."""
    deadline = time.monotonic() + within_s
    last: object = None
    while True:
        try:
            value = condition()
        except grpc.RpcError as error:
            value, last = None, f"{error.code()} {error.details()}"
        if value:
            return value
        if time.monotonic() > deadline:
            raise ClusterFailedError(f"{what}: not within {within_s:g} s; the last answer was {last!r}")
        # The interval between two checks of a condition.
        time.sleep(0.02)


@dataclass(eq=False)
class MemberProcess:
    """One member: its directory, and its process while it runs."""

    name: str
    directory: Path
    client_port: int
    peer_port: int
    peer_url: str
    id: int = 0
    flags: Sequence[str] = ()
    server: Server | None = None
    paused: bool = False
    environment: dict[str, str] = field(default_factory=dict)
    prefix: Sequence[str] = ()
    host: str = "127.0.0.1"
    #: `--initial-cluster` and its state, as this member was first started.
    line: str = ""
    existing: bool = False

    @property
    def address(self) -> str:
        return f"{self.host}:{self.client_port}"

    @property
    def data_dir(self) -> Path:
        return self.directory / "data"

    @property
    def running(self) -> bool:
        return self.server is not None and self.server.process is not None

    def resident_mib(self) -> int:
        assert self.server is not None
        assert self.server.process is not None
        status = Path(f"/proc/{self.server.process.pid}/status")
        found = re.search(r"VmRSS:\s+(\d+) kB", status.read_text() if status.exists() else "")
        return int(found[1]) // 1024 if found else 0

    @property
    def log_text(self) -> str:
        path = self.directory / "server.log"
        return path.read_text(errors="replace") if path.exists() else ""


class Cluster:
    """See the module. Members are named m1, m2 and so on; all methods take these names."""

    def __init__(self, network: Network, directory: Path, size: int, flags: Sequence[str] = ()) -> None:
        self.network = network
        self.directory = directory
        self.flags = [*TIMERS, "--initial-cluster-token", TOKEN, *flags]
        self.members: dict[str, MemberProcess] = {}
        self._clients: dict[str, Client] = {}
        self._numbers = 0
        self.credentials = Credentials()
        for _ in range(size):
            self.describe()
        self.identify()

    # Descriptions of members.

    def identify(self) -> None:
        """Compute the first members' ids from their peer URLs, and tell the proxies and each member's command line."""
        urls: dict[str, Sequence[str]] = {name: (member.peer_url,) for name, member in self.members.items()}
        for info in initial_members(dict(urls), TOKEN):
            self._identify(self.members[info.name], info.id)
        for member in self.members.values():
            member.line = self.line()

    @property
    def names(self) -> list[str]:
        return list(self.members)

    def describe(self, flags: Sequence[str] = ()) -> MemberProcess:
        """Describe a new member: it is not started, and belongs to no cluster yet."""
        self._numbers += 1
        name = f"m{self._numbers}"
        peer_port = free_port()
        peer_url = f"http://127.0.0.1:{self.network.add(name, peer_port)}"
        member = MemberProcess(name, self.directory / name, free_port(), peer_port, peer_url, flags=flags)
        self.members[name] = member
        return member

    def forget(self, name: str) -> None:
        self.kill(name)
        self._drop_client(name)
        del self.members[name]

    def _identify(self, member: MemberProcess, id: int) -> None:
        member.id = id
        self.network.know(id, member.name)

    def line(self, names: Iterable[str] | None = None) -> str:
        """`--initial-cluster` of these members."""
        return ",".join(f"{name}={self.members[name].peer_url}" for name in names or self.members)

    def by_id(self, id: int) -> str:
        return next(name for name, member in self.members.items() if member.id == id)

    # Processes.

    def launch(self, name: str, *extra: str) -> Server:
        """Start the process, without waiting until it is ready."""
        member = self.members[name]
        assert not member.running, f"{name} runs already"
        authority = self.credentials.authority
        tls = ssl.create_default_context(cadata=authority.decode()) if authority else None
        url = f"{'https' if tls else 'http'}://{member.address}"
        command = [*member.prefix, sys.executable, "-m", "trimaran", "serve", "--name", name]
        command += ["--data-dir", str(member.data_dir), "--listen-client-urls", url]
        command += ["--listen-peer-urls", f"http://{member.host}:{member.peer_port}"]
        command += ["--initial-advertise-peer-urls", member.peer_url, "--initial-cluster", member.line]
        command += ["--initial-cluster-state", "existing" if member.existing else "new"]
        command += [*self.flags, *member.flags, *extra]
        member.server = Server("trimaran", command, url, member.directory, tls, member.environment)
        member.server.launch()
        return member.server

    def start(self, names: Iterable[str] | None = None) -> None:
        """Start these members (default: all), and wait until each is healthy."""
        chosen = list(names if names is not None else self.members)
        for name in chosen:
            self.launch(name)
        for name in chosen:
            self.wait_healthy(name)

    def wait_healthy(self, name: str, within_s: float = WITHIN_S) -> None:
        server = self.members[name].server
        assert server is not None
        assert server.process is not None
        process = server.process

        def healthy() -> bool:
            if process.poll() is not None:
                raise ClusterFailedError(f"{name} ended with code {process.returncode}\n{server.log_tail()}")
            return server.healthy()

        try:
            wait_for(f"{name} is healthy", healthy, within_s)
        except ClusterFailedError:
            server.abort()
            raise

    def abort(self, *names: str) -> None:
        """End the processes with a dump of their stacks in their logs."""
        for name in names:
            if self.members[name].running:
                self.resume(name)
                self.members[name].server.abort()

    def kill(self, *names: str) -> None:
        """Kill with kill -9; returns when the processes are gone."""
        for name in names:
            member = self.members[name]
            if member.server is not None:
                member.server.kill()
            member.paused = False

    def terminate(self, name: str, within_s: float = 15.0) -> int:
        """Stop with SIGTERM; returns the exit code."""
        server = self.members[name].server
        assert server is not None
        assert server.process is not None
        server.process.terminate()
        return self.wait_exit(name, within_s)

    def wait_exit(self, name: str, within_s: float = 15.0) -> int:
        server = self.members[name].server
        assert server is not None
        assert server.process is not None
        try:
            code = server.process.wait(within_s)
        except subprocess.TimeoutExpired:
            server.abort()
            raise ClusterFailedError(f"{name} did not end within {within_s:g} s\n{server.log_tail()}") from None
        server.kill()
        return code

    def pause(self, *names: str) -> None:
        for name in names:
            self._signal(name, signal.SIGSTOP)
            self.members[name].paused = True

    def resume(self, *names: str) -> None:
        for name in names:
            if self.members[name].paused:
                self._signal(name, signal.SIGCONT)
                self.members[name].paused = False

    def _signal(self, name: str, number: signal.Signals) -> None:
        server = self.members[name].server
        assert server is not None
        assert server.process is not None
        os.kill(server.process.pid, number)

    def wipe(self, name: str) -> None:
        """Delete the data of a stopped member, as if its disk were lost."""
        assert not self.members[name].running
        shutil.rmtree(self.members[name].data_dir, ignore_errors=True)

    def heal(self) -> None:
        """Open every link, continue every paused process, start every stopped member, and wait for all of them."""
        self.network.heal()
        self.resume(*self.members)
        down = [name for name, member in self.members.items() if not member.running]
        for name in down:
            self.launch(name)
        for name in self.members:
            self.wait_healthy(name)

    def close(self) -> None:
        for name in self.members:
            self.kill(name)
        self.disconnect()

    # Requests to members.

    def client(self, name: str) -> Client:
        """A client of this member alone; it is kept and reused."""
        if name not in self._clients:
            self._clients[name] = self.connect(name)
        return self._clients[name]

    def connect(self, name: str, *, retries: bool = True) -> Client:
        """A new client of this member, which the caller closes."""
        return Client(self.members[name].address, self.credentials, retries=retries)

    def disconnect(self) -> None:
        for name in list(self._clients):
            self._drop_client(name)

    def _drop_client(self, name: str) -> None:
        client = self._clients.pop(name, None)
        if client is not None:
            client.close()

    def up(self) -> list[str]:
        return [name for name, member in self.members.items() if member.running and not member.paused]

    def wait_leader(self, among: Iterable[str] | None = None, within_s: float = WITHIN_S) -> str:
        """The running member that these members (default: all that run) agree on as the leader."""

        def agreed() -> str | None:
            asked = list(among) if among is not None else self.up()
            statuses = {name: self.client(name).status(1.0) for name in asked}
            leaders = {status.leader for status in statuses.values()}
            running = {self.members[name].id: name for name in self.up()}
            # Over a shared log, a member has a new id after each start.
            running |= {status.header.member_id: name for name, status in statuses.items()}
            return running.get(leaders.pop()) if len(leaders) == 1 else None

        return wait_for("a leader that all agree on", agreed, within_s)

    def followers(self) -> list[str]:
        leader = self.wait_leader()
        return [name for name in self.members if name != leader]

    def wait_applied(self, revision: int, names: Iterable[str] | None = None) -> None:
        """Wait until each of these members (default: all) has applied up to `revision`."""
        for name in names if names is not None else self.members:
            client = self.client(name)
            wait_for(
                f"revision {revision} on {name}",
                lambda client=client: client.range(b"\0", serializable=True).header.revision >= revision,  # type: ignore[misc]
            )

    # Membership.

    def add(self, *, through: str, learner: bool = False, flags: Sequence[str] = ()) -> MemberProcess:
        """Describe a member and add it to the cluster, without starting it. Retries after "unhealthy cluster"."""
        member = self.describe(flags)
        client = self.client(through)

        def added() -> Any:
            try:
                return client.member_add(member.peer_url, learner=learner)
            except grpc.RpcError as error:
                if error.details() == "Peer URLs already exists":
                    return next(each for each in client.members() if each.peerURLs[0] == member.peer_url)
                raise

        answer = wait_for(f"{member.name} is added", added)
        self._identify(member, answer.member.ID if hasattr(answer, "member") else answer.ID)
        return member

    def join(self, name: str, *extra: str) -> None:
        """Start a member that was added, with the settings that etcd's `member add` prints."""
        member = self.members[name]
        member.line, member.existing = self.line(), True
        self.launch(name, *extra)

    # Reports.

    def crashes(self) -> list[str]:
        """Lines in the logs that only a bug can cause."""
        return [
            f"{name}: {line}"
            for name, member in self.members.items()
            for line in member.log_text.splitlines()
            if any(mark in line for mark in CRASH_MARKS)
        ]

    def summary(self) -> str:
        """For each member, its resident memory and how often each event was logged; for people who check a long run."""
        parts = []
        for name, member in self.members.items():
            kinds = Counter(re.findall(r'"event": "(\w+)"', member.log_text))
            parts.append(f"{name}: {member.resident_mib()} MiB, {dict(kinds.most_common())}")
        return "\n".join(parts)


def events(cluster: Cluster, name: str, event: str) -> list[dict[str, Any]]:
    """The events of one kind in this member's log."""
    lines = cluster.members[name].log_text.splitlines()
    return [json.loads(line) for line in lines if line.startswith("{") and f'"event": "{event}"' in line]


@contextlib.contextmanager
def cluster_of(
    size: int, *flags: str, memory: bool = False, start: bool = True, make: Callable[..., Cluster] = Cluster
) -> Iterator[Cluster]:
    """A running cluster, removed at the end of the block. If the block fails, the members' logs end with their stacks."""
    storage = ("--storage", "memory") if memory else ()
    with real_disk("cluster-") as directory, Network() as network:
        cluster = make(network, directory, size, [*storage, *flags])
        try:
            if start:
                cluster.start()
            yield cluster
            crashes = cluster.crashes()
            assert not crashes, "\n".join(crashes)
        except (Exception, pytest.fail.Exception):
            cluster.abort(*cluster.members)
            raise
        finally:
            cluster.close()


def pick(chance: Random, names: Mapping[str, object] | Sequence[str], count: int) -> list[str]:
    return chance.sample(sorted(names), count)
