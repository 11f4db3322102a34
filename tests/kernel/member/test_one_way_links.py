"""Links that work in one direction: a member keeps working, or sends its clients away."""

import pytest

from tests.kernel.member.cut_links import cut, follows
from tests.kernel.member.plain_cluster import PlainCluster
from trimaran.api.errors import NoLeader
from trimaran.api.learner_policy import LearnerMode, LearnerPolicy
from trimaran.api.messages import MemberAddRequest, WatchCreateRequest, WatchRequest
from trimaran.member.duties.version_keeper import VersionKeeper
from trimaran_server.upkeep import reach


def cluster_with(role, voters=3):
    cluster = PlainCluster(voters)
    cluster.run(6.0)
    chosen = cluster.leader if role == "leader" else cluster.followers[0]
    if role == "learner":
        request = MemberAddRequest(peerURLs=["http://learner:2380"], isLearner=True)
        added = cluster.call(cluster.leader, "/etcdserverpb.Cluster/MemberAdd", request).member.ID
        chosen = cluster.join("learner", added, LearnerPolicy(LearnerMode.READ_ONLY))
    for peer in cluster.alive:
        VersionKeeper(peer.member).start()
        reach.start(peer.member)
    return cluster, chosen


@pytest.mark.parametrize("fault", ["cannot dial", "cannot be dialed"])
@pytest.mark.parametrize("role", ["follower", "learner", "leader"])
def test_member_with_one_way_links_ends_its_watches_and_recovers(role, fault):
    cluster, peer = cluster_with(role)
    term = peer.member.order.term
    watch, stream = peer.stream("/etcdserverpb.Watch/Watch", {"hasleader": "true"})
    stream.on_message(WatchRequest(create_request=WatchCreateRequest(key=b"k")).SerializeToString())
    pairs = [(peer, other) if fault == "cannot dial" else (other, peer) for other in cluster.alive if other is not peer]
    cut(cluster, pairs)
    cluster.run(10.0)
    assert watch.status == (int(NoLeader.code), NoLeader.text)
    assert not peer.member.has_leader
    cut(cluster, [])
    for dialer, listener in pairs:
        dialer.member.link_up(listener.id)
    assert follows(cluster, peer)
    assert role == "leader" or peer.member.order.term == term


def test_short_losses_of_a_link_do_not_add_up():
    cluster, peer = cluster_with("follower")
    for _ in range(5):
        cut(cluster, [(peer, cluster.leader)])
        cluster.run(0.9)
        peer.member.link_up(cluster.leader.id)
        assert peer.member.has_leader


@pytest.mark.parametrize("role", ["follower", "learner"])
def test_leader_that_cannot_dial_a_member_hands_over_once(role):
    cluster, peer = cluster_with(role)
    term = peer.member.order.term
    cut(cluster, [(cluster.leader, peer)])
    cluster.run(20.0)
    assert all(follows(cluster, each) for each in cluster.alive)
    assert peer.member.order.term == term + 1


def test_leader_stays_if_every_successor_would_lose_another_member():
    cluster, leader = cluster_with("leader", voters=5)
    term, (a, b, c, d) = leader.member.order.term, cluster.followers
    cut(cluster, [(leader, a), (b, c), (b, d)])
    cluster.run(20.0)
    assert (cluster.leader, leader.member.order.term) == (leader, term)
