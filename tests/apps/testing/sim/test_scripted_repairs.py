"""A member repairs its damaged state or state cache, even during a partition, a snapshot or a lack of disk space."""

import pytest

from trimaran.disk.space import NoSpaceError
from trimaran.runtime.cluster import repair_policy
from trimaran_client.data.requests import Put
from trimaran_server.shared_log.core import SnapshotPace
from trimaran_testing.sim.plan_types import SHARED_LOG, Features
from trimaran_testing.sim.script import scripted

CACHED = Features(state_cache=True)


def test_member_is_repaired_while_it_is_cut_off():
    with scripted(order=SHARED_LOG, features=CACHED) as cluster:
        cluster.put(b"k", b"v")
        host = cluster.followers()[0]
        cluster.check_converged()
        cluster.damage(host, "record value")
        cluster.isolate(host)
        cluster.world.damage.read_everything()
        cluster.wait_for_event(host, "state_damaged")
        cluster.run(seconds=10)  # longer than a request may wait
        assert not host.in_service
        cluster.heal()
        cluster.wait_for_event(host, "repair_finished")
        assert cluster.get(b"k", host) == b"v"
        cluster.check_converged()


def test_member_continues_after_a_read_error_while_it_saves_a_snapshot():
    with scripted(order=SHARED_LOG, features=CACHED) as cluster:
        leader = cluster.leader()
        cluster.put(b"k", b"v")
        cluster.run(seconds=5)
        cluster.fail_disk(leader, "snapshot.read")
        leader.member.order.pace = SnapshotPace(0, 0.0)
        cluster.put(b"other", b"v", leader)
        assert "Input/output error" in cluster.wait_for_event(leader, "snapshot_failed")["error"]
        cluster.put(b"third", b"v", leader)
        cluster.wait_for_event(leader, "snapshot_saved")
        assert not cluster.events(leader, "order_failed")


def test_member_is_repaired_when_it_finds_damage_while_it_saves_a_snapshot():
    with scripted(order=SHARED_LOG, features=CACHED) as cluster:
        leader = cluster.leader()
        cluster.put(b"k", b"v")
        cluster.check_converged()
        cluster.damage(leader, "record value")
        leader.member.order.pace = SnapshotPace(0, 0.0)
        cluster.send(Put(b"other", b"v"), leader)
        assert "does not match its checksum" in cluster.wait_for_event(leader, "snapshot_failed")["error"]
        cluster.wait_for_event(leader, "repair_finished")
        assert cluster.get(b"k", leader) == b"v"
        cluster.check_converged()


@pytest.mark.parametrize("which", [0, 1])
def test_member_that_waits_for_its_repair_does_not_lead(monkeypatch, which):
    monkeypatch.setattr(repair_policy, "delay_s", lambda _recent: 30.0)  # as after many repairs
    with scripted(order=SHARED_LOG, features=CACHED) as cluster:
        leader, followers = cluster.leader(), cluster.followers()
        damaged, healthy = followers[which], followers[1 - which]
        cluster.put(b"k", b"v")
        cluster.check_converged()
        cluster.run(seconds=3)
        cluster.damage(damaged, "record value")
        cluster.world.damage.read_everything()
        cluster.wait_for_event(damaged, "state_damaged")
        cluster.stop(leader)
        cluster.run(seconds=15)
        assert (damaged.member.is_leader, healthy.member.is_leader) == (False, True)
        cluster.run(seconds=30)


@pytest.mark.parametrize("features", [Features(), Features(encrypted=True)], ids=str)
def test_repair_backs_off_on_a_full_disk_until_space_is_freed(features):
    with scripted(features=features) as cluster:
        cluster.put(b"k", b"v")
        host = cluster.followers()[0]
        cluster.check_converged()
        cluster.damage(host, "record value")
        cluster.fault("nearly full", host, value=2000)
        cluster.world.damage.read_everything()
        cluster.run(seconds=45)
        assert [each["seconds"] for each in cluster.events(host, "repair_waiting")] == [1, 2, 4, 8, 16, 32]
        cluster.heal()
        cluster.run(seconds=5)
        assert cluster.events(host, "repair_finished")
        assert cluster.get(b"k", host) == b"v"


def test_fluctuating_space_that_never_suffices_does_not_defeat_the_backoff(monkeypatch):
    async def fetch(*_):
        raise NoSpaceError("the snapshot does not fit")

    monkeypatch.setattr(repair_policy.Repair, "fetch", fetch)
    with scripted() as cluster:
        cluster.put(b"k", b"v")
        host = cluster.followers()[0]
        cluster.check_converged()
        cluster.damage(host, "record value")
        cluster.world.damage.read_everything()
        for free_bytes in (1 << 30, 1 << 31) * 10:
            host.volume.room_bytes = free_bytes
            cluster.run(seconds=3)
        assert len(cluster.events(host, "repair_waiting")) == 6
