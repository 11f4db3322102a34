"""History never stops a cluster, whichever member has raised the alarm."""

from dataclasses import replace

import pytest

from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran_client.data.requests import Delete, Get
from trimaran_server.upkeep import space_alarm
from trimaran_testing.sim.plan_types import SHARED_LOG
from trimaran_testing.sim.script import MILD, scripted

QUOTA_BYTES, VALUE_BYTES = 400_000, 20_000
SMALL = replace(MILD, quota_bytes=QUOTA_BYTES, value_bytes=VALUE_BYTES)
either_order = pytest.mark.parametrize("order", ["raft", SHARED_LOG])


def write(cluster, through, key=b"key", times=1):
    for number in range(times):
        value = (b"%r" % cluster.now_s).ljust(VALUE_BYTES)
        cluster.put(key.replace(b"#", b"%d" % number), value, through)


def alarm(action, host):
    return pb.AlarmRequest(action=action, memberID=host.id, alarm=pb.AlarmType.NOSPACE)


def fill(cluster, through):
    with pytest.raises(errors.NoSpace):
        write(cluster, through, b"live/#", 100)
    cluster.run_until(lambda: all(host.member.machine.alarms.no_space for host in cluster.hosts))


@either_order
def test_follower_drops_history_for_its_writes(order):
    with scripted(order=order, weather=SMALL) as cluster:
        follower = cluster.followers()[0]
        write(cluster, follower, times=80)
        with pytest.raises(errors.Compacted):
            cluster.call(Get(b"key", revision=2))
        assert not cluster.events(follower, "no_space")


@either_order
def test_first_write_clears_the_alarm_of_a_member_that_is_down(order):
    with scripted(order=order, weather=SMALL) as cluster:
        full, other = cluster.followers()
        fill(cluster, full)
        cluster.crash(full)
        cluster.run_until(lambda: not other.member.is_reachable(full.id))
        assert full.id in other.member.machine.members
        with pytest.raises(errors.NoSpace):
            write(cluster, other)
        cluster.call(Delete(b"live/", b"live0"), other)
        write(cluster, other)


@either_order
def test_member_frees_space_for_its_own_alarm_although_no_write_reaches_it(order):
    with scripted(order=order, weather=SMALL) as cluster:
        full, other = cluster.followers()
        fill(cluster, full)
        cluster.call(Delete(b"live/", b"live0"), other)
        cluster.run_until(lambda: not other.member.machine.alarms.no_space)
        cluster.put(b"key", b"small", other)


@either_order
def test_cluster_that_keeps_its_history_fills_up(order):
    with scripted(order=order, weather=replace(SMALL, keeps_history=True)) as cluster:
        with pytest.raises(errors.NoSpace):
            write(cluster, cluster.leader(), times=80)
        cluster.run(5)
        assert cluster.call(Get(b"key", revision=2)).kvs


def test_manual_alarm_that_was_disarmed_does_not_keep_a_later_one():
    with scripted(weather=SMALL) as cluster:
        leader, (full, other) = cluster.leader(), cluster.followers()
        for action, through in ((pb.AlarmRequest.ACTIVATE, leader), (pb.AlarmRequest.DEACTIVATE, other)):
            cluster.rpc("Maintenance/Alarm", alarm(action, leader), through)
        fill(cluster, full)
        cluster.crash(full)
        cluster.run_until(lambda: not leader.member.is_reachable(full.id))
        cluster.call(Delete(b"live/", b"live0"), leader)
        write(cluster, leader)


def test_manual_alarm_stays_although_an_earlier_one_is_disarmed_just_before_it():
    with scripted(weather=SMALL) as cluster:
        leader = cluster.leader()
        cluster.rpc("Maintenance/Alarm", alarm(pb.AlarmRequest.ACTIVATE, leader), leader)
        for follower in cluster.followers():
            cluster.hang_disk(follower, 0.2)
        for action in (pb.AlarmRequest.DEACTIVATE, pb.AlarmRequest.ACTIVATE):
            cluster.send_rpc("Maintenance/Alarm", alarm(action, leader), leader)
            cluster.run(0.05)
        cluster.run(5)
        assert leader.member.machine.alarms.no_space


@pytest.mark.parametrize("is_disarmed", [False, True])
def test_snapshot_keeps_an_alarm_manual_unless_it_has_ended(is_disarmed):
    short_log = replace(SMALL.config, snapshot_count=10, catch_up_entries=5)
    with scripted(weather=replace(SMALL, config=short_log)) as cluster:
        leader, [follower, _] = cluster.leader(), cluster.followers()
        for through in (leader, follower):  # the leader would clear the alarm of a member that is cut off
            cluster.rpc("Maintenance/Alarm", alarm(pb.AlarmRequest.ACTIVATE, follower), through)
        machine = follower.member.machine
        cluster.isolate(follower)
        cluster.run(10)
        if is_disarmed:
            cluster.rpc("Maintenance/Alarm", alarm(pb.AlarmRequest.DEACTIVATE, follower), leader)
        for _ in range(50):
            cluster.call(Delete(b"missing"), leader)
        cluster.run(1)
        cluster.heal()
        cluster.run_until(lambda: follower.member.machine is not machine)
        assert space_alarm.is_automatic(follower.member) == is_disarmed


def rewrite_until_compacted(cluster, through, compactions):
    """Slowly enough for the background. Returns the shares of the quota that were in use after each write."""
    shares, compacted = [], set()
    while len(compacted) <= compactions:
        assert len(shares) < 1_000
        cluster.put(b"key", (b"%r" % cluster.now_s).ljust(QUOTA_BYTES // 100), through)
        shares.append(through.member.used_bytes / QUOTA_BYTES)
        cluster.run(0.2)
        compacted.add(through.member.store.compact_revision)
    return shares


@either_order
@pytest.mark.parametrize("is_leader", [False, True])
def test_history_is_dropped_before_a_write_has_to_wait_and_most_of_it_stays(order, is_leader):
    with scripted(order=order, weather=SMALL) as cluster:
        through = cluster.leader() if is_leader else cluster.followers()[0]
        shares = rewrite_until_compacted(cluster, through, 3)
        assert 0.88 < max(shares) < 0.95
        assert min(shares[shares.index(max(shares)) :]) > 0.65
        cluster.check_converged()
        assert not any(host.member.store.hashes for host in cluster.hosts), "a hash would delay the space"
        assert sum(len(cluster.events(host, "history_dropped")) for host in cluster.hosts) == 3


def test_follower_with_a_smaller_quota_drops_history_early_but_a_learner_never():
    with scripted(weather=replace(SMALL, quota_bytes=10 * QUOTA_BYTES)) as cluster:
        leader, follower = cluster.leader(), cluster.followers()[0]
        cluster.run(10)  # a member can be added only after its peers have been connected for a while
        cluster.start(cluster.add_member(learner=True, quota_backend_bytes=QUOTA_BYTES // 2))
        cluster.stop(follower)
        cluster.configure(follower, quota_backend_bytes=QUOTA_BYTES)
        cluster.start(follower)
        assert 0.9 < max(rewrite_until_compacted(cluster, follower, 1)) < 0.99
        assert not cluster.events(leader, "history_dropped")


def test_store_that_is_nearly_full_of_current_keys_keeps_its_history_while_writes_fit():
    with scripted(weather=SMALL) as cluster:
        leader = cluster.leader()
        while leader.member.used_bytes < 0.95 * QUOTA_BYTES:
            cluster.put(b"live/%r" % cluster.now_s, bytes(QUOTA_BYTES // 200), leader)
            cluster.run(0.2)
        while leader.member.used_bytes < 0.99 * QUOTA_BYTES:
            cluster.put(b"key", (b"%r" % cluster.now_s).ljust(QUOTA_BYTES // 500), leader)
            cluster.run(0.2)
        cluster.run(60)
        assert leader.member.store.compact_revision < 0
