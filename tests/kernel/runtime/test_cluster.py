"""A cluster of nodes in one process, with links in memory."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
import trio

from tests.system.durability.nodes import call, put
from trimaran.api.errors import LearnerNotReady, Stopped
from trimaran.api.messages import (
    HashKVRequest,
    MemberAddRequest,
    MemberListRequest,
    MemberPromoteRequest,
    MemberRemoveRequest,
    RangeRequest,
)
from trimaran.runtime.base.config import ConfigError
from trimaran_server.node import Node
from trimaran_testing.cluster import LocalCluster, open_cluster

RANGE = "/etcdserverpb.KV/Range"
ADD = "/etcdserverpb.Cluster/MemberAdd"
LIST = "/etcdserverpb.Cluster/MemberList"
REMOVE = "/etcdserverpb.Cluster/MemberRemove"
PROMOTE = "/etcdserverpb.Cluster/MemberPromote"
HASH_KV = "/etcdserverpb.Maintenance/HashKV"

QUICK: dict[str, Any] = {"heartbeat_interval_s": 0.05, "election_timeout_s": 0.5, "strict_reconfig_check": False}


async def value(node: Node, key: bytes) -> bytes | None:
    kvs = (await call(node, RANGE, RangeRequest(key=key))).answer.kvs
    return kvs[0].value if kvs else None


async def promote(node: Node, learner: int) -> None:
    """Promote a learner as soon as its log is close enough to the leader's."""
    with trio.fail_after(30):
        while (asked := await call(node, PROMOTE, MemberPromoteRequest(ID=learner))).status != (0, ""):
            assert asked.status == (int(LearnerNotReady.code), LearnerNotReady.text)
            await trio.sleep(0.02)


def others(cluster: LocalCluster, node: Node) -> list[str]:
    return [name for name, each in cluster.nodes.items() if each is not node]


@pytest.mark.parametrize("storage", ["memory", "sqlite"])
def test_write_to_one_member_reaches_every_member(storage: str, tmp_path: Path) -> None:
    async def main() -> None:
        async with open_cluster(3, tmp_path, storage=storage, **QUICK) as cluster:
            for n, node in enumerate(cluster.nodes.values()):
                assert await put(node, b"k%d" % n, b"v")
            for node in cluster.nodes.values():
                assert [await value(node, b"k%d" % n) for n in range(3)] == [b"v"] * 3

    trio.run(main)


def test_a_member_that_was_away_catches_up_by_snapshot_and_again_after_a_restart(tmp_path: Path) -> None:
    async def main() -> None:
        settings = {**QUICK, "snapshot_count": 5}
        async with open_cluster(3, tmp_path, storage="sqlite", **settings) as cluster:
            assert cluster.leader is not None
            away = others(cluster, cluster.leader)[0]
            await cluster.stop(away)
            for n in range(40):
                assert await put(cluster.leader, b"k%d" % n, b"v" * 10_000)
            leader = cluster.leader.member
            leader.replication.truncate(
                leader.machine.applied_index
            )  # the entries kept for members that are slightly behind
            node = await cluster.start(away)
            assert await value(node, b"k39") == b"v" * 10_000
            assert node.member.consensus.first_index > 30, "the entries were gone, so the state was sent"
            await cluster.stop(away)
            node = await cluster.start(away)
            assert await put(node, b"again", b"v")
            for each in cluster.nodes.values():
                await value(each, b"again")  # a linearizable read: the member now has all data
            request = HashKVRequest(revision=node.member.store.revision)
            hashes = {(await call(each, HASH_KV, request)).answer.hash for each in cluster.nodes.values()}
            assert len(hashes) == 1

    trio.run(main)


def test_a_member_whose_data_is_gone_does_not_come_back_under_its_id(tmp_path: Path) -> None:
    """It has lost its votes and log entries. A store in memory loses everything at a stop."""

    async def main() -> None:
        async with open_cluster(3, tmp_path, **QUICK) as cluster:
            assert cluster.leader is not None
            away = others(cluster, cluster.leader)[0]
            await cluster.stop(away)
            await cluster.start(away)

    with pytest.raises(BaseExceptionGroup) as raised:
        trio.run(main)
    assert raised.group_contains(ConfigError, match="was started before, but its data is missing")


def test_members_join_become_voters_and_leave(tmp_path: Path) -> None:
    async def main() -> None:
        async with open_cluster(1, tmp_path, storage="sqlite", **QUICK) as cluster:
            (first,) = cluster.nodes.values()
            assert await put(first, b"k", b"v")
            for name in ("m2", "m3"):
                request = MemberAddRequest(peerURLs=[f"local://{name}:1"], isLearner=True)
                added = (await call(first, ADD, request)).answer.member.ID
                cluster.add(name)
                await cluster.until(lambda name=name: name in cluster.nodes)  # type: ignore[misc]
                await promote(first, added)
                await cluster.until(lambda name=name: not cluster.nodes[name].member.is_learner)  # type: ignore[misc]
                assert await value(cluster.nodes[name], b"k") == b"v"
            listed = (await call(first, LIST, MemberListRequest(linearizable=True))).answer.members
            assert sorted((member.name, member.isLearner) for member in listed) == [
                ("m1", False),
                ("m2", False),
                ("m3", False),
            ]
            gone = cluster.nodes["m2"]
            await call(first, REMOVE, MemberRemoveRequest(ID=gone.member.id))
            await cluster.until(lambda: "m2" not in cluster.nodes)
            assert await put(first, b"k", b"w")

    trio.run(main)


@pytest.mark.long
def test_blackholed_link_is_redialed(tmp_path: Path) -> None:
    """A network that drops packets reports no error, and its links stay blocked long after it is repaired."""

    async def main() -> None:
        async with open_cluster(3, tmp_path, **QUICK) as cluster:
            leader = cluster.leader
            assert leader is not None
            name, (deaf, other) = leader.config.name, others(cluster, leader)
            cluster.net.swallow(name, deaf)
            cluster.net.swallow(deaf, other)  # its vote requests are lost
            for n in range(20):
                assert await put(leader, b"k%d" % n, b"v")
            await trio.sleep(1.0)
            cluster.net.heal()
            node = cluster.nodes[deaf]
            await cluster.until(lambda: node.member.store.revision >= 21, within_s=10)

    trio.run(main)


def test_each_open_member_has_a_client(tmp_path: Path) -> None:
    async def main() -> None:
        async with open_cluster(3, tmp_path, storage="sqlite", **QUICK) as cluster:
            old = cluster.clients["m1"]
            await old.put("k", b"v")
            await cluster.stop("m1")
            assert sorted(cluster.clients) == ["m2", "m3"]
            with pytest.raises(Stopped):
                await old.get("k")
            await cluster.start("m1")
            assert (await cluster.clients["m1"].get("k")).value == b"v"

    trio.run(main)
