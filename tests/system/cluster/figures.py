"""`python -m tests.system.cluster.figures`: clusters of trimaran and etcd side by side on this machine, with etcd's timers.

- how long a client that retries cannot write when the leader is killed with kill -9;
- the same, for trimaran alone, when a leader is paused, cut off or receives nothing, when a follower comes back, and
  when a majority was away;
- how long a fourth member takes from its start until it has all of 100,000 keys of 256 bytes.

The two take turns, so other work on the machine affects both. Figures of a loaded machine say little.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import statistics
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import grpc

from tests.evidence import real_disk
from tests.servers import Server, free_port, require_tool
from tests.system.cluster.client import Client
from tests.system.cluster.harness import Cluster, cluster_of, wait_for
from tests.system.cluster.proxy import Policy, Rule
from trimaran.api import messages as pb

TIMERS = ("--heartbeat-interval", "100", "--election-timeout", "1000")
VALUE_BYTES = 256
PUTS_A_TXN = 100
WRITERS = 16
#: How long a follower is cut off, or a majority paused.
AWAY_S = 3.0


@dataclass
class Node:
    name: str
    server: Server
    peer_url: str
    client: Client


class Side:
    """Three members of one kind, connected without a proxy."""

    def __init__(self, kind: str, directory: Path, command: Sequence[str]) -> None:
        self.kind = kind
        self._directory = directory
        self._command = command
        self.nodes: list[Node] = []
        urls = {f"n{n}": f"http://127.0.0.1:{free_port()}" for n in range(3)}
        for name in urls:
            self._describe(name, urls, "new")
        for node in self.nodes:
            node.server.launch()
        for node in self.nodes:
            node.server.wait_healthy()

    def _describe(self, name: str, urls: dict[str, str], state: str) -> Node:
        url = f"http://127.0.0.1:{free_port()}"
        line = ",".join(f"{each}={peer}" for each, peer in urls.items())
        flags = ["--name", name, "--data-dir", str(self._directory / name / "data")]
        flags += ["--listen-client-urls", url, "--advertise-client-urls", url, "--listen-peer-urls", urls[name]]
        flags += ["--initial-advertise-peer-urls", urls[name], "--initial-cluster", line]
        flags += ["--initial-cluster-state", state, *TIMERS]
        server = Server(self.kind, [*self._command, *flags], url, self._directory / name)
        node = Node(name, server, urls[name], Client(server.address))
        self.nodes.append(node)
        return node

    def leader(self) -> Node:
        def agreed() -> Node | None:
            answers = [node.client.status(1.0) for node in self.nodes]
            leaders = {answer.leader for answer in answers}
            by_id = {answer.header.member_id: node for node, answer in zip(self.nodes, answers, strict=True)}
            return by_id.get(leaders.pop()) if len(leaders) == 1 else None

        return wait_for("a leader", agreed)

    def kill_leader(self) -> tuple[float, float]:
        """(seconds until the others agree on another leader, seconds until a write succeeds), both from the kill."""
        leader = self.leader()
        others = [node for node in self.nodes if node is not leader]
        others[0].client.put(b"before", b"v")
        leader.server.kill()
        began = time.monotonic()
        with ThreadPoolExecutor(1) as pool:
            written = pool.submit(self._first_write, others, began)
            gone = leader.client
            self.nodes.remove(leader)
            self.leader()
            elected = time.monotonic() - began
            gap = written.result()
        self.nodes.append(leader)
        gone.close()
        leader.client = Client(leader.server.address)
        leader.server.launch()
        leader.server.wait_healthy()
        self.leader()
        return elected, gap

    @staticmethod
    def _first_write(nodes: Sequence[Node], began: float) -> float:
        """Write with a timeout of 0.25 s, and try the other member after each failure."""
        for at in range(10_000):
            try:
                nodes[at % len(nodes)].client.put(b"after", b"v", timeout_s=0.25)
            except grpc.RpcError:
                time.sleep(0.005)
                continue
            return time.monotonic() - began
        raise AssertionError("no write succeeded")

    def fill(self, keys: int) -> None:
        client = self.leader().client
        value = b"x" * VALUE_BYTES

        def write(first: int) -> None:
            puts = [pb.PutRequest(key=b"key/%08d" % n, value=value) for n in range(first, first + PUTS_A_TXN)]
            request = pb.TxnRequest(success=[pb.RequestOp(request_put=put) for put in puts])
            client.call("KV/Txn", request, pb.TxnResponse, 30.0)

        with ThreadPoolExecutor(WRITERS) as pool:
            list(pool.map(write, range(0, keys, PUTS_A_TXN)))

    def join(self, keys: int) -> float:
        """Seconds from the start of a new member until it answers for all the keys."""
        urls = {node.name: node.peer_url for node in self.nodes}
        urls["n3"] = f"http://127.0.0.1:{free_port()}"
        wait_for("a cluster that takes a member", lambda: self.leader().client.member_add(urls["n3"]))
        node = self._describe("n3", urls, "existing")
        began = time.monotonic()
        node.server.launch()
        request = pb.RangeRequest(key=b"key/", range_end=b"key0", count_only=True, serializable=True)

        def there() -> bool:
            return bool(node.client.call("KV/Range", request, pb.RangeResponse, 5.0).count == keys)

        wait_for("the keys", there, 120.0)
        return time.monotonic() - began

    def close(self) -> None:
        for node in self.nodes:
            node.server.kill()
            node.client.close()


@contextlib.contextmanager
def side(kind: str) -> Iterator[Side]:
    commands = {"trimaran": [sys.executable, "-m", "trimaran", "serve"], "etcd": [require_tool("etcd")]}
    with real_disk("figures-") as directory:
        made = Side(kind, directory, commands[kind])
        try:
            yield made
        finally:
            made.close()


def summary(figures: Sequence[float]) -> str:
    return f"median {statistics.median(figures):.2f} s, worst {max(figures):.2f} s of {len(figures)}"


def elections(kinds: Sequence[str], kills: int, say: Callable[[str], None]) -> None:
    with contextlib.ExitStack() as stack:
        sides = [stack.enter_context(side(kind)) for kind in kinds]
        found: dict[str, list[tuple[float, float]]] = {kind: [] for kind in kinds}
        for _ in range(kills):
            for each in sides:
                found[each.kind].append(each.kill_leader())
    for kind, pairs in found.items():
        say(f"{kind:9} without a leader after kill -9: {summary([elected for elected, _ in pairs])}")
        say(f"{kind:9} no write by a client that retries: {summary([gap for _, gap in pairs])}")


class Writer:
    """Writes all the time, through one member until it fails, and records when each write was acknowledged."""

    def __init__(self, cluster: Cluster) -> None:
        self._clients = [Client(cluster.members[name].address) for name in cluster.names]
        self._at: list[float] = []
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def _run(self) -> None:
        at = 0
        while not self._stop.wait(0.005):
            try:
                self._clients[at % len(self._clients)].put(b"k", b"v", timeout_s=0.25)
            except grpc.RpcError:
                at += 1
            else:
                self._at.append(time.monotonic())

    def gap_after(self, since: float) -> float:
        """The longest time without an acknowledged write, in seconds, after `since`.

        Waits until writes are steady: more than 10 in the last second, and the last one at most 0.3 s ago.
        """
        wait_for("writes without a gap", lambda: self._steady(since))
        at = [since, *[moment for moment in self._at if moment >= since]]
        return max(after - before for before, after in itertools.pairwise(at))

    def _steady(self, since: float) -> bool:
        now = time.monotonic()
        recent = [moment for moment in list(self._at) if moment >= now - 1.0]
        return now - since > 2.0 and len(recent) > 10 and now - recent[-1] < 0.3

    def close(self) -> None:
        self._stop.set()
        self._thread.join()
        for client in self._clients:
            client.close()


def pause_leader(cluster: Cluster) -> float:
    cluster.pause(cluster.wait_leader())
    return time.monotonic()


def cut_leader_off(cluster: Cluster) -> float:
    leader = cluster.wait_leader()
    cluster.network.set(cluster.names, [leader], Policy(Rule.SILENT))
    cluster.network.set([leader], cluster.names, Policy(Rule.SILENT))
    return time.monotonic()


def deafen_leader(cluster: Cluster) -> float:
    cluster.network.set(cluster.names, [cluster.wait_leader()], Policy(Rule.SILENT))
    return time.monotonic()


def bring_follower_back(cluster: Cluster) -> float:
    follower = cluster.followers()[0]
    cluster.network.set(cluster.names, [follower], Policy(Rule.SILENT))
    cluster.network.set([follower], cluster.names, Policy(Rule.SILENT))
    time.sleep(AWAY_S)
    cluster.network.heal()
    return time.monotonic()


def resume_majority(cluster: Cluster) -> float:
    away = cluster.names[:2]
    cluster.pause(*away)
    time.sleep(AWAY_S)
    cluster.resume(*away)
    return time.monotonic()


def start_all_again(cluster: Cluster) -> float:
    cluster.kill(*cluster.names)
    for name in cluster.names:
        cluster.launch(name)
    return time.monotonic()


def gaps(rounds: int, say: Callable[[str], None]) -> None:
    faults = [pause_leader, cut_leader_off, deafen_leader, bring_follower_back, resume_majority, start_all_again]
    with cluster_of(3) as cluster:
        for fault in faults:
            found = []
            for _ in range(rounds):
                with contextlib.closing(Writer(cluster)) as writer:
                    found.append(writer.gap_after(fault(cluster)))
                cluster.heal()
                cluster.wait_leader()
            say(f"trimaran  no write after {fault.__name__}: {summary(found)}")


def joins(kinds: Sequence[str], keys: int, rounds: int, say: Callable[[str], None]) -> None:
    found: dict[str, list[float]] = {kind: [] for kind in kinds}
    for _ in range(rounds):
        for kind in kinds:
            with side(kind) as each:
                each.fill(keys)
                found[kind].append(each.join(keys))
    for kind, figures in found.items():
        say(f"{kind:9} a new member has {keys:,} keys of {VALUE_BYTES} bytes: {summary(figures)}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--kills", type=int, default=20)
    parser.add_argument("--keys", type=int, default=100_000)
    parser.add_argument("--joins", type=int, default=3)
    parser.add_argument("--rounds", type=int, default=10, help="of each other fault")
    parser.add_argument("--only", choices=["trimaran", "etcd"])
    chosen = parser.parse_args()
    kinds = [chosen.only] if chosen.only else ["trimaran", "etcd"]

    def say(line: str) -> None:
        sys.stdout.write(line + "\n")
        sys.stdout.flush()

    if chosen.kills:
        elections(kinds, chosen.kills, say)
    if chosen.rounds and "trimaran" in kinds:
        gaps(chosen.rounds, say)
    if chosen.joins:
        joins(kinds, chosen.keys, chosen.joins, say)
    uptime = subprocess.run(["uptime"], capture_output=True, text=True, check=False).stdout
    say(f"this machine meanwhile: {uptime.strip()}")


if __name__ == "__main__":
    main()
