"""Faults of tests/known-faults.md that involve several parts of the kernel."""

import threading

import pytest
import trio

from tests.kernel.state.world import World
from tests.system.durability.nodes import call
from trimaran.api import messages as pb
from trimaran.runtime.storage.checked_state import CheckedState
from trimaran_testing.cluster import open_cluster


@pytest.mark.parametrize("steps", range(10))
def test_restart_at_any_step_of_a_compaction_keeps_the_revision(steps):
    world = World()
    for number in range(6):
        world.put(b"%d" % (number % 2), b"value")
    for key in (b"0", b"1"):
        world.ask(pb.DeleteRangeRequest(key=key), pb.DeleteRangeResponse)
    world.compact(9)
    for _ in range(steps):
        world.flush()
        world.machine.compaction_step(1)
    for _ in range(2):
        world.restart()
        assert (world.machine.store.revision, world.machine.store.compact_revision) == (9, 9)
        world.finish_compactions(3)


def test_restarted_member_reuses_no_request_id(tmp_path):
    """The IDs of each kind count up from a start that is drawn at random."""

    async def main():
        starts = []
        async with open_cluster(1, tmp_path, storage="sqlite") as cluster:
            [name] = cluster.nodes
            for _ in range(2):
                await cluster.stop(name)
                member = (await cluster.start(name)).member
                starts.append([each._serial >> 32 for each in (member.reads, member.leadership, member.proposals)])
        assert all(before != after for before, after in zip(*starts, strict=True))

    trio.run(main)


@pytest.mark.parametrize("storage", ["sqlite", "lmdb"])
def test_snapshot_brings_auth_and_negative_leases_during_a_defragmentation(storage, tmp_path, monkeypatch):
    may_continue, steps = threading.Event(), []
    defragment, install = CheckedState.defragment, CheckedState.install

    def slow_defragment(state):
        steps.append("defragmenting")
        may_continue.wait()
        defragment(state)
        steps.append("defragmented")

    def recorded_install(state, *content):
        steps.append("installing")
        install(state, *content)

    async def main():
        async with open_cluster(3, tmp_path, storage=storage) as cluster, trio.open_nursery() as nursery:
            name, node = next(each for each in cluster.nodes.items() if each[1] is not cluster.leader)
            cluster.net.isolate(name, [other for other in cluster.nodes if other != name])
            for rpc, request in (
                ("Lease/LeaseGrant", pb.LeaseGrantRequest(ID=-7, TTL=3600)),
                ("KV/Put", pb.PutRequest(key=b"leased", value=b"value", lease=-7)),
                ("Auth/UserAdd", pb.AuthUserAddRequest(name="root", options={"no_password": True})),
                ("Auth/UserGrantRole", pb.AuthUserGrantRoleRequest(user="root", role="root")),
                ("Auth/AuthEnable", pb.AuthEnableRequest()),
            ):
                assert (await call(cluster.leader, f"/etcdserverpb.{rpc}", request)).status == (0, "")
            leader = cluster.leader.member
            leader.replication.truncate(leader.machine.applied_index)
            monkeypatch.setattr(CheckedState, "defragment", slow_defragment)
            monkeypatch.setattr(CheckedState, "install", recorded_install)
            try:
                nursery.start_soon(call, node, "/etcdserverpb.Maintenance/Defragment", pb.DefragmentRequest())
                await cluster.until(lambda: steps)
                cluster.net.heal()
                await cluster.until(lambda: node.member.consensus.installing)
            finally:
                may_continue.set()
            await cluster.until(lambda: node.member.machine.auth.enabled)
            assert steps == ["defragmenting", "defragmented", "installing"]
            await cluster.stop(name)
            machine = (await cluster.start(name)).member.machine
            assert (machine.auth.enabled, machine.auth.revision) == (True, leader.machine.auth.revision)
            assert list(machine.lessor.keys_of(-7)) == [b"leased"]

    trio.run(main)
