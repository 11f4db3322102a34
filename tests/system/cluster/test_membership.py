"""Real members that join, leave, get SIGTERM, or are forced to form a new cluster."""

from __future__ import annotations

import os
import subprocess
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from random import Random

import pytest

from tests.lib.server.metrics.scraping import scrape
from tests.seeds import fault_seed
from tests.servers import require_tool
from tests.system.cluster.client import Client
from tests.system.cluster.harness import Cluster, cluster_of, events, wait_for
from tests.system.cluster.history import Load, check_hashes, eventually
from tests.system.cluster.proxy import Policy

pytestmark = [pytest.mark.long, pytest.mark.cluster]

SEED = fault_seed()
SOME = 30


@pytest.fixture
def three() -> Iterator[Cluster]:
    with cluster_of(3, "--no-strict-reconfig-check") as cluster:
        yield cluster


def test_member_joins_with_the_flags_that_etcdctl_prints() -> None:
    with cluster_of(1, memory=True) as cluster:
        joining = cluster.describe()
        added = subprocess.run(
            [
                *(require_tool("etcdctl"), "--endpoints", cluster.members["m1"].address),
                *("member", "add", joining.name, "--peer-urls", joining.peer_url),
            ],
            env={**os.environ, "ETCDCTL_API": "3"},
            capture_output=True,
            text=True,
            check=True,
        ).stdout
        told = dict(line.split("=", 1) for line in added.splitlines() if line.startswith("ETCD_"))
        joining.line, joining.existing = told["ETCD_INITIAL_CLUSTER"].strip('"'), True
        assert told["ETCD_INITIAL_CLUSTER_STATE"].strip('"') == "existing"
        cluster.launch(joining.name)
        cluster.wait_healthy(joining.name)
        revision = cluster.client(joining.name).put(b"k", b"v").header.revision
        cluster.wait_applied(revision)
        check_hashes(cluster, revision)
        names = {member.name for member in cluster.client("m1").members()}
        assert names == {"m1", joining.name}


def test_members_come_and_go_under_load_and_the_removed_leader_stops_itself(three: Cluster) -> None:
    chance = Random(SEED)
    with Load(three, b"load", chance) as load:
        joining = three.add(through=three.wait_leader(), learner=True)
        three.join(joining.name)
        three.wait_healthy(joining.name)
        eventually("the promotion", lambda: three.client(three.wait_leader()).member_promote(joining.id))
        load.come(joining.name)
        load.progress(SOME)
        leader = three.wait_leader()
        load.leave(leader)
        three.client(leader).member_remove(three.members[leader].id)
        assert three.wait_exit(leader) == 0
        assert "permanently removed from the cluster" in three.members[leader].log_text
        three.forget(leader)
        load.progress(SOME)
        three.wait_leader()
        load.judge()


def test_a_data_directory_is_not_started_twice() -> None:
    with cluster_of(1) as cluster:
        twin = cluster.describe()
        twin.directory = cluster.members["m1"].directory
        log = twin.directory.parent / "twin"
        log.mkdir()
        first = cluster.members["m1"]
        twin.line = f"{twin.name}={twin.peer_url}"
        cluster.launch(twin.name)
        assert cluster.wait_exit(twin.name) != 0
        assert "is in use by process" in first.log_text
        cluster.client("m1").put(b"k", b"v")
        del cluster.members[twin.name]


def fill(cluster: Cluster, name: str, writes: int, bytes_each: int = 256) -> int:
    """Put this many keys, with many requests at a time; returns the last revision."""
    client = cluster.client(name)
    with ThreadPoolExecutor(32) as pool:
        answers = pool.map(
            lambda number: client.put(b"fill/%05d" % number, b"x" * bytes_each, timeout_s=10), range(writes)
        )
        return max(int(answer.header.revision) for answer in answers)


def log_entries(cluster: Cluster, name: str) -> float:
    return scrape(f"http://{cluster.members[name].address}")["trimaran_raft_log_entries"].value()


def test_interrupted_snapshot_transfer_is_retried() -> None:
    with cluster_of(3, "--snapshot-count", "100") as cluster:
        late = cluster.followers()[0]
        cluster.kill(late)
        leader = cluster.wait_leader(cluster.up())
        # More entries than the leader keeps for followers that lag a little.
        written = 5600
        fill(cluster, leader, written)
        # Until the leader notices that the follower is down, it keeps every entry for it.
        while max(log_entries(cluster, name) for name in cluster.up()) >= written:
            assert written < 50_000, "the log is never truncated"
            fill(cluster, leader, 200)
            written += 200
        policy = Policy(snapshot_bytes_max=200_000)
        senders = cluster.up()  # the leader may have changed meanwhile
        cluster.network.set(senders, [late], policy)
        cluster.launch(late)
        wait_for("the snapshot is cut off", lambda: cluster.network.snapshots_broken)
        # Meanwhile the leader still answers requests.
        revision = cluster.client(leader).put(b"meanwhile", b"v").header.revision
        cluster.wait_healthy(late)
        cluster.wait_applied(revision)
        check_hashes(cluster, revision)
        assert any(events(cluster, name, "snapshot_not_sent") for name in senders)
        assert events(cluster, late, "snapshot_installed")


def test_sigterm_of_the_leader_hands_leadership_over_first(three: Cluster) -> None:
    leader = three.wait_leader()
    term = three.client(leader).status().raftTerm
    assert three.terminate(leader) == 0
    (handed,) = events(three, leader, "leadership_handed_over")
    assert handed["done"]
    heir = three.wait_leader(three.up())
    assert three.members[heir].id == int(handed["to"], 16)
    assert three.client(heir).status().raftTerm == term + 1


def test_no_write_at_the_others_fails_when_the_leader_is_stopped(three: Cluster) -> None:
    """The stopping leader passes on what they have sent to it."""
    leader = three.wait_leader()
    stopped = threading.Event()

    def write(number: int) -> int:
        with Client(three.members[three.names[number % 3]].address) as client:
            count = 0
            while not stopped.is_set():
                client.put(b"k%d" % number, b"v")  # raises if it fails
                count += 1
            return count

    with ThreadPoolExecutor(12) as pool:
        writing = [pool.submit(write, number) for number in range(12) if three.names[number % 3] != leader]
        try:
            wait_for("writes", lambda: three.client(leader).range(b"k", b"l").count == len(writing))
            assert three.terminate(leader) == 0
            heir = three.client(three.wait_leader(three.up()))
            revision = heir.put(b"next", b"v").header.revision
            wait_for("more writes", lambda: heir.range(b"next").header.revision > revision + 100)
        finally:
            stopped.set()
        assert all(each.result() > 0 for each in writing)


def test_force_new_cluster_continues_alone_and_accepts_new_members(three: Cluster) -> None:
    revision = fill(three, "m1", 50)
    three.wait_applied(revision)
    three.kill(*three.names)
    three.launch("m1", "--force-new-cluster")
    three.wait_healthy("m1")
    assert three.client("m1").range(b"fill/", b"fill0").header.revision == revision
    assert [member.name for member in three.client("m1").members()] == ["m1"]
    assert three.terminate("m1") == 0
    for lost in ("m2", "m3"):
        three.forget(lost)
    three.start(["m1"])
    joining = three.add(through="m1")
    three.join(joining.name)
    three.wait_healthy(joining.name)
    revision = three.client(joining.name).put(b"k", b"v").header.revision
    three.wait_applied(revision)
    check_hashes(three, revision)
