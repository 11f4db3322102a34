"""Metrics about peers and the leader, also after a snapshot has replaced a member's state."""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import Any

import trio

from tests.system.durability.nodes import call, put
from trimaran.api.messages import LeaseGrantRequest, MemberAddRequest
from trimaran.metrics.histogram import Histogram
from trimaran_server.node import Node
from trimaran_testing.cluster import open_cluster

QUICK: dict[str, Any] = {"heartbeat_interval_s": 0.05, "election_timeout_s": 0.5, "strict_reconfig_check": False}


def value(node: Node, name: str, *labels: str) -> float:
    """A metric's value; for a histogram, the number of observations."""
    for family in node.figures():
        for sample in family.samples if family.name == name else ():
            if sample.labels == labels:
                return sum(sample.value.counts) if isinstance(sample.value, Histogram) else sample.value
    raise AssertionError(f"no {name}{labels}")


def test_members_count_their_links(tmp_path: Path) -> None:
    async def main() -> None:
        async with open_cluster(3, tmp_path, **QUICK) as cluster:
            nodes = list(cluster.nodes.values())
            leader = next(node for node in nodes if node.member.is_leader)
            assert [value(node, "etcd_server_is_leader") for node in nodes].count(1) == 1
            await put(leader, b"k", b"v")
            for node in nodes:
                for other in nodes:
                    if other is node:
                        continue
                    pair = (f"{node.member.id:x}", f"{other.member.id:x}")
                    await cluster.until(partial(value, node, "etcd_network_active_peers", *pair))
                    await cluster.until(partial(value, node, "etcd_network_peer_round_trip_time_seconds", pair[1]))
                    assert value(node, "etcd_network_peer_sent_bytes_total", pair[1]) > 0
                    assert value(node, "etcd_network_known_peers", *pair) == 1
            gone = next(node for node in nodes if node is not leader)
            id = f"{gone.member.id:x}"
            assert value(leader, "etcd_network_peer_received_bytes_total", id) > 0
            name = gone.config.name
            await cluster.stop(name)
            # Messages to a stopped member are dropped and counted; etcd's alert for missing members uses this count.
            await cluster.until(lambda: value(leader, "etcd_network_peer_sent_failures_total", id) > 2)
            pair = (f"{leader.member.id:x}", id)
            assert value(leader, "etcd_network_active_peers", *pair) == 0
            assert value(leader, "etcd_network_disconnected_peers_total", *pair) >= 1
            await cluster.until(lambda: value(leader, "trimaran_raft_lag_entries", id) >= 0)

    trio.run(main)


def test_a_member_keeps_counting_after_installing_a_snapshot(tmp_path: Path) -> None:
    """A new member receives a snapshot: both members count it, and the new one keeps its earlier counts."""

    async def main() -> None:
        async with open_cluster(1, tmp_path, **QUICK) as cluster:
            leader = cluster.nodes["m1"]
            await put(leader, b"k", b"v")
            await call(leader, "/etcdserverpb.Lease/LeaseGrant", LeaseGrantRequest(ID=7, TTL=60))
            await call(leader, "/etcdserverpb.Cluster/MemberAdd", MemberAddRequest(peerURLs=["local://m2:1"]))
            cluster.add("m2")
            await cluster.until(lambda: "m2" in cluster.nodes)
            joined = cluster.nodes["m2"]
            here, there = f"{joined.member.id:x}", f"{leader.member.id:x}"
            await cluster.until(lambda: value(leader, "etcd_network_snapshot_send_success", here) >= 1)
            assert value(joined, "etcd_network_snapshot_receive_success", there) >= 1
            assert value(joined, "etcd_network_snapshot_receive_inflights_total", there) == 0
            assert value(joined, "trimaran_leases") == 1
            assert value(joined, "etcd_debugging_mvcc_keys_total") == 1
            await put(joined, b"k", b"w")
            assert joined.metrics is joined.member.machine.metrics is joined.member.store.metrics
            assert value(joined, "etcd_mvcc_put_total") == joined.metrics.puts >= 1

    trio.run(main)
