"""Members whose disks hang."""

import pytest

from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran_client.data.requests import Get
from trimaran_testing.sim.links import peer_url
from trimaran_testing.sim.rpc import Grant, KeepAlive
from trimaran_testing.sim.script import scripted


def test_leader_whose_disk_hangs_during_a_membership_change_hands_over():
    with scripted(strict_reconfig_check=False) as cluster:
        leader = cluster.leader()
        cluster.hang_disk(leader)
        cluster.send_rpc("Cluster/MemberAdd", pb.MemberAddRequest(peerURLs=[peer_url("new")], isLearner=True), leader)
        cluster.run(seconds=2.4)  # two election timeouts, a tick, and the messages of a transfer
        assert not leader.member.is_leader
        assert not leader.node.health()[0]
        cluster.put(b"k", b"v")
        cluster.heal()
        cluster.check_converged()


def test_disks_that_all_hang_cause_no_election_and_cost_no_lease():
    with scripted() as cluster:
        leader, follower = cluster.leader(), cluster.followers()[0]
        term = leader.member.order.term
        lease = cluster.call(Grant(3), follower).id
        cluster.every(0.3, lambda: cluster.send(KeepAlive(lease), follower))
        for host in cluster.hosts:  # a member whose disk hangs before it has written the grant would stall
            cluster.call(Get(b"k"), host)
        for host in cluster.hosts:
            cluster.hang_disk(host)
        with pytest.raises(errors.Timeout):
            cluster.put(b"k", b"")
        cluster.heal()
        assert cluster.call(KeepAlive(lease), follower).ttl_s == 3
        cluster.put(b"k", b"")
        assert [host.member.order.term for host in cluster.hosts] == [term] * 3
