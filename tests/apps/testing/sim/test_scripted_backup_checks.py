"""A snapshot is archived only after a majority has confirmed the leader's state, and a restore gives that state."""

import pytest

from trimaran.api.errors import ApiError
from trimaran_client.data.requests import Delete, Put, Txn
from trimaran_server.upkeep import corruption
from trimaran_testing.sim.plan_types import SHARED_LOG, Fault
from trimaran_testing.sim.rpc import Compact
from trimaran_testing.sim.script import scripted

BACKUP = {"backup": True, "corrupt_check_time_s": 3600.0}


def diverge(cluster, host):
    cluster.world.calm_since_us = 0  # the fault model allows this one only without others
    cluster.world.damage.diverge(Fault(0, 0, 0, "divergence", (cluster.hosts.index(host),), detail="user"))
    cluster.world.calm_since_us = None


def test_snapshots_continue_after_a_follower_is_outvoted():
    with scripted(**BACKUP) as cluster:
        cluster.run(seconds=5)
        leader = cluster.leader()
        diverge(cluster, cluster.followers()[0])
        cluster.put(b"k", b"v")
        assert "members differ" in cluster.wait_for_event(leader, "backup_failed")["error"]
        cluster.forget_events()
        cluster.wait_for_event(leader, "backup_snapshot_saved")


def test_backup_gets_no_snapshot_of_a_leader_that_differs_from_the_majority():
    with scripted(**BACKUP) as cluster:
        cluster.run(seconds=5)
        leader = cluster.leader()
        diverge(cluster, leader)
        cluster.put(b"k", b"v")
        for _ in range(10):
            cluster.run(seconds=1)
            cluster.world.backup.check_points()
        cluster.wait_for_event(leader, "repair_finished")


@pytest.mark.parametrize("order", ["raft", SHARED_LOG])
@pytest.mark.parametrize(("members", "failing"), [(3, [0]), (3, [1, 2]), (5, [1, 2, 3])])
def test_snapshot_waits_until_a_majority_can_be_compared(monkeypatch, order, members, failing):
    hash_kv, silent = corruption.hash_kv, set()

    def hash_or_fail(member, *arguments, **options):
        if member.id in silent:
            raise ApiError("cannot read")
        return hash_kv(member, *arguments, **options)

    monkeypatch.setattr(corruption, "hash_kv", hash_or_fail)
    with scripted(members=members, order=order, **BACKUP) as cluster:
        leader = cluster.leader()
        cluster.wait_for_event(leader, "backup_snapshot_saved")
        cluster.forget_events()
        silent.update([leader, *cluster.followers()][each].id for each in failing)
        cluster.put(b"k", b"v")
        cluster.run(seconds=8)
        assert not cluster.events(leader, "backup_snapshot_saved")
        assert f"{min(silent):x}" in cluster.wait_for_event(leader, "backup_failed")["error"]
        silent.clear()
        cluster.wait_for_event(leader, "backup_snapshot_saved")


@pytest.mark.parametrize(("order", "members"), [("raft", 1), ("raft", 3), (SHARED_LOG, 2)])
def test_snapshots_continue_while_the_cluster_serves_without_a_member(order, members):
    with scripted(members=members, order=order, **BACKUP) as cluster:
        leader = cluster.leader()
        cluster.wait_for_event(leader, "backup_snapshot_saved")
        if members == 1:
            cluster.add_member(learner=True)  # it never starts
        else:
            cluster.crash(cluster.followers()[0])
        cluster.forget_events()
        cluster.put(b"k", b"v", leader)
        cluster.wait_for_event(leader, "backup_snapshot_saved")


def test_restore_is_exact_after_a_compaction_drops_a_deletion_that_no_member_has_saved():
    with scripted(members=1, **BACKUP) as cluster:
        cluster.put(b"deleted", b"v")
        cluster.run(seconds=5)
        cluster.call(Txn((), (Put(b"kept", b"v"), Delete(b"deleted")), ()))
        cluster.put(b"later", b"v")
        cluster.call(Compact(cluster.leader().member.store.revision))
        cluster.run(seconds=5)
        cluster.world.backup.check_points()
