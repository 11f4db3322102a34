"""Members that leave, come back with an empty disk, belong to another cluster, or need a snapshot."""

import pytest

from trimaran.runtime.failure import NodeRemovedError
from trimaran_testing.sim.links import peer_url
from trimaran_testing.sim.script import scripted

REMOVED = "permanently removed from the cluster"


def assert_stops_as_removed(cluster, host):
    error = cluster.wait_for_error(host)
    assert isinstance(error, NodeRemovedError)
    assert REMOVED in str(error)


def test_member_removed_while_down_is_notified_and_does_not_disrupt_the_cluster():
    with scripted(strict_reconfig_check=False) as cluster:
        leader, gone = cluster.leader(), cluster.followers()[0]
        cluster.crash(gone)
        cluster.remove_member(gone)
        term = leader.member.order.term
        cluster.launch(gone)
        assert_stops_as_removed(cluster, gone)
        cluster.put(b"k", b"v", leader)
        assert cluster.leader().member.order.term == term


def test_wiped_member_is_refused_but_can_join_as_a_new_member():
    """A member that lost its disk must not vote with its old ID."""
    with scripted(strict_reconfig_check=False, clients=["keys", "transactions", "watches"]) as cluster:
        cluster.run(seconds=3)
        wiped = cluster.followers()[0]
        cluster.wipe(wiped)
        cluster.launch(wiped)
        error = cluster.wait_for_error(wiped)
        assert not isinstance(error, NodeRemovedError)
        assert "was started before, but its data is missing" in str(error)
        cluster.remove_member(wiped)
        joining = cluster.add_member()
        cluster.start(joining)
        cluster.put(b"after", b"v", joining)
        cluster.run(seconds=1)
        cluster.check_converged()


@pytest.mark.parametrize("changed", ["token", "members"])
def test_member_of_another_cluster_is_refused_with_a_logged_reason(changed):
    with scripted() as cluster:
        leader, (stranger, other) = cluster.leader(), cluster.followers()
        term = leader.member.order.term
        cluster.wipe(stranger)
        if changed == "members":  # the cluster ID depends on them, and here is one fewer
            listed = ",".join(f"{host.name}={peer_url(host.address)}" for host in (stranger, other))
            cluster.configure(stranger, initial_cluster=listed)
        else:
            cluster.configure(stranger, initial_cluster_token="another")
        cluster.launch(stranger)

        def is_refused():
            refusals = [each for host in cluster.hosts for each in cluster.events(host, "peer_refused")]
            return any("cluster ID mismatch" in each["reason"] for each in refusals)

        cluster.run_until(is_refused)
        cluster.run(seconds=5)
        assert not stranger.serving
        reasons = [each["reason"] for each in cluster.events(stranger, "peer_unreachable")]
        assert any("refused this member: cluster ID mismatch" in reason for reason in reasons)
        cluster.put(b"k", b"v", leader)
        assert leader.member.order.term == term


def test_snapshot_that_could_not_be_sent_is_sent_again():
    with scripted(snapshot_count=10, snapshot_catchup_entries=5) as cluster:
        leader, late = cluster.leader(), cluster.followers()[0]
        cluster.crash(late)
        cluster.run(seconds=10)  # the leader keeps the entries that a recently active follower needs
        for number in range(50):
            cluster.put(b"fill/%02d" % number, b"x" * 256)
        cluster.run(seconds=1)
        cluster.fault("snapshots break")
        cluster.launch(late)
        cluster.wait_for_event(leader, "snapshot_not_sent")
        cluster.put(b"meanwhile", b"v", leader)
        cluster.heal()
        cluster.check_converged()
        assert cluster.events(late, "snapshot_installed")


def test_a_member_of_the_old_cluster_is_kept_out_of_one_that_was_forced():
    with scripted() as cluster:
        forced, old, _ = cluster.hosts
        cluster.check_converged()
        cluster.crash(*cluster.hosts)
        cluster.configure(forced, force_new_cluster=True)
        cluster.start(forced)
        cluster.launch(old)
        assert_stops_as_removed(cluster, old)
        cluster.put(b"k", b"v", forced)
