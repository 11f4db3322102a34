"""Adding, removing and updating members, by etcd's rules and with etcd's error texts."""

from __future__ import annotations

from typing import Any

import pytest

from tests.kernel.member.plain_cluster import PlainCluster, PlainPeer
from trimaran.api import errors
from trimaran.api.errors import ApiError
from trimaran.api.messages import (
    MemberAddRequest,
    MemberListRequest,
    MemberPromoteRequest,
    MemberRemoveRequest,
    MemberUpdateRequest,
    PutRequest,
    RangeRequest,
    StatusRequest,
)
from trimaran.member.base.config import MemberConfig
from trimaran.raft import Message, MessageKind

ADD = "/etcdserverpb.Cluster/MemberAdd"
REMOVE = "/etcdserverpb.Cluster/MemberRemove"
UPDATE = "/etcdserverpb.Cluster/MemberUpdate"
PROMOTE = "/etcdserverpb.Cluster/MemberPromote"
LIST = "/etcdserverpb.Cluster/MemberList"
PUT = "/etcdserverpb.KV/Put"
RANGE = "/etcdserverpb.KV/Range"
STATUS = "/etcdserverpb.Maintenance/Status"


@pytest.fixture
def cluster() -> PlainCluster:
    made = PlainCluster()
    made.run(6.0)  # connected for longer than HEALTH_S
    return made


def status(error: type[ApiError]) -> tuple[int, str]:
    return int(error.code), error.text


def add(cluster: PlainCluster, name: str, by: PlainPeer | None = None, *, learner: bool = False) -> Any:
    request = MemberAddRequest(peerURLs=[f"http://{name}:2380"], isLearner=learner)
    return cluster.call(by or cluster.leader, ADD, request)


def names(cluster: PlainCluster, peer: PlainPeer) -> list[str]:
    listed = cluster.call(peer, LIST, MemberListRequest(linearizable=True))
    return sorted(member.name or member.peerURLs[0] for member in listed.members)


def test_a_second_member_is_added_before_it_has_started() -> None:
    """`etcdctl member add` on a cluster of one: the quorum is then two, though the second has not started."""
    cluster = PlainCluster(1)
    cluster.run(6.0)
    assert len(add(cluster, "m2").members) == 2


def test_a_member_is_added_through_any_member_and_takes_part(cluster: PlainCluster) -> None:
    cluster.call(cluster.leader, PUT, PutRequest(key=b"k"))
    answer = add(cluster, "m4", cluster.followers[0])
    assert (answer.member.name, list(answer.member.peerURLs)) == ("", ["http://m4:2380"])
    assert len(answer.members) == 4
    assert answer.header.revision == 0
    fourth = cluster.join("m4", answer.member.ID)
    assert names(cluster, fourth) == ["m1", "m2", "m3", "m4"]
    assert cluster.call(fourth, RANGE, RangeRequest(key=b"k")).count == 1
    assert cluster.call(fourth, PUT, PutRequest(key=b"k2")).header.revision == 3
    # Three of four members are a quorum: two cannot commit anything.
    for peer in cluster.followers[:2]:
        cluster.stop(peer)
    assert cluster.fails(cluster.alive[0], PUT, PutRequest(key=b"k3"))[0] == int(errors.Timeout.code)


@pytest.mark.parametrize(
    "urls", [[], ["ftp://m4:2380"], ["http://m4"], ["http://m4:2380/path"], ["http://m4:2380", "x"]]
)
def test_invalid_peer_urls_are_refused(cluster: PlainCluster, urls: list[str]) -> None:
    assert cluster.fails(cluster.leader, ADD, MemberAddRequest(peerURLs=urls)) == status(errors.MemberBadURLs)
    own = cluster.leader.id
    assert cluster.fails(cluster.leader, UPDATE, MemberUpdateRequest(ID=own, peerURLs=urls)) == status(
        errors.MemberBadURLs
    )


def test_peer_urls_of_another_member_are_refused(cluster: PlainCluster) -> None:
    request = MemberAddRequest(peerURLs=["http://m2:2380"])
    assert cluster.fails(cluster.followers[0], ADD, request) == status(errors.PeerURLExist)


def test_unknown_member_is_not_found(cluster: PlainCluster) -> None:
    for peer in cluster.peers.values():
        assert cluster.fails(peer, REMOVE, MemberRemoveRequest(ID=7)) == status(errors.MemberNotFound)
        assert cluster.fails(peer, PROMOTE, MemberPromoteRequest(ID=7)) == status(errors.MemberNotFound)
        request = MemberUpdateRequest(ID=7, peerURLs=["http://x:1"])
        assert cluster.fails(peer, UPDATE, request) == status(errors.MemberNotFound)


def test_an_unhealthy_cluster_does_not_grow() -> None:
    """etcd server.go mayAddMember: members connected for five seconds must be a majority, with the new one down."""
    cluster = PlainCluster()
    request = MemberAddRequest(peerURLs=["http://m4:2380"])
    assert cluster.fails(cluster.leader, ADD, request) == status(errors.Unhealthy)
    cluster.run(6.0)
    cluster.stop(cluster.followers[0])
    assert cluster.fails(cluster.leader, ADD, request) == status(errors.Unhealthy)
    four = PlainCluster(4)
    four.run(6.0)
    four.stop(four.followers[0])
    assert len(four.call(four.leader, ADD, MemberAddRequest(peerURLs=["http://m5:2380"])).members) == 5
    loose = PlainCluster(config=MemberConfig(strict_reconfig_check=False))
    assert len(loose.call(loose.leader, ADD, request).members) == 4


def test_unstarted_members_block_further_additions(cluster: PlainCluster) -> None:
    """etcd server.go: of four members one has not started; a fifth would make the quorum three, and three run."""
    add(cluster, "m4")
    cluster.leader.member.link_up(next(m.id for m in cluster.leader.member.machine.members.all() if not m.name))
    cluster.run(6.0)
    add(cluster, "m5")
    newest = [m.id for m in cluster.leader.member.machine.members.all() if not m.name]
    for member in newest:
        cluster.leader.member.link_up(member)
    cluster.run(6.0)
    request = MemberAddRequest(peerURLs=["http://m6:2380"])
    assert cluster.fails(cluster.leader, ADD, request) == status(errors.MemberNotEnoughStarted)


def test_removed_member_stops_and_the_others_continue(cluster: PlainCluster) -> None:
    gone = cluster.followers[0]
    answer = cluster.call(cluster.leader, REMOVE, MemberRemoveRequest(ID=gone.id))
    assert gone.id not in [member.ID for member in answer.members]
    assert gone.member.removed
    assert not cluster.leader.member.removed
    term = cluster.leader.member.consensus.term
    cluster.run(10.0)
    assert cluster.leader.member.consensus.term == term, "nobody was disturbed"
    cluster.stop(gone)
    assert cluster.call(cluster.leader, PUT, PutRequest(key=b"k")).header.revision == 2
    assert cluster.fails(cluster.leader, REMOVE, MemberRemoveRequest(ID=gone.id)) == status(errors.MemberNotFound)


def test_a_leader_may_remove_itself(cluster: PlainCluster) -> None:
    old = cluster.leader
    call = old.start(REMOVE, MemberRemoveRequest(ID=old.id))
    cluster.finish([call])
    assert call.status == (0, "")
    assert old.member.removed
    cluster.stop(old)
    cluster.run(3.0)
    assert names(cluster, cluster.leader) == sorted(peer.name for peer in cluster.alive)
    cluster.call(cluster.leader, PUT, PutRequest(key=b"k"))


def test_a_follower_may_remove_itself(cluster: PlainCluster) -> None:
    leaving = cluster.followers[0]
    response = cluster.call(leaving, REMOVE, MemberRemoveRequest(ID=leaving.id))
    assert {member.ID for member in response.members} == {cluster.leader.id, cluster.followers[1].id}
    assert leaving.id not in cluster.leader.member.machine.members


def test_a_refused_removal_of_itself_is_reported(cluster: PlainCluster) -> None:
    down, leaving = cluster.followers
    cluster.stop(down)
    assert cluster.fails(leaving, REMOVE, MemberRemoveRequest(ID=leaving.id)) == status(errors.Unhealthy)


def test_a_removal_that_would_cost_the_quorum_is_refused(cluster: PlainCluster) -> None:
    """etcd server.go mayRemoveMember: with one of three members down, removing another would leave one of two."""
    down, other = cluster.followers
    cluster.stop(down)
    assert cluster.fails(cluster.leader, REMOVE, MemberRemoveRequest(ID=other.id)) == status(errors.Unhealthy)
    answer = cluster.call(cluster.leader, REMOVE, MemberRemoveRequest(ID=down.id))
    assert len(answer.members) == 2


def test_a_member_moves_to_other_urls(cluster: PlainCluster) -> None:
    moved = cluster.followers[0].id
    request = MemberUpdateRequest(ID=moved, peerURLs=["http://b:2", "http://a:1"])
    answer = cluster.call(cluster.followers[1], UPDATE, request)
    (found,) = [member for member in answer.members if moved == member.ID]
    assert list(found.peerURLs) == ["http://a:1", "http://b:2"]
    taken = MemberUpdateRequest(ID=cluster.leader.id, peerURLs=["http://a:1"])
    assert cluster.fails(cluster.leader, UPDATE, taken) == status(errors.PeerURLExist)


def test_concurrent_changes_are_serialized(cluster: PlainCluster) -> None:
    """Raft allows one change at a time; the others wait, and each is checked when its turn comes."""
    requests = [MemberAddRequest(peerURLs=[f"http://l{n}:2380"], isLearner=True) for n in range(3)]
    calls = [peer.start(ADD, request) for peer, request in zip(cluster.peers.values(), requests, strict=True)]
    cluster.finish(calls)
    assert sorted(call.status or (-1, "") for call in calls) == [(0, ""), *[status(errors.TooManyLearners)] * 2]


def test_learner_is_promoted_once_it_has_caught_up(cluster: PlainCluster) -> None:
    for n in range(20):
        cluster.call(cluster.leader, PUT, PutRequest(key=b"k%d" % n))
    added = add(cluster, "m4", learner=True)
    assert added.member.isLearner
    request = MemberPromoteRequest(ID=added.member.ID)
    assert cluster.fails(cluster.leader, PROMOTE, request) == status(errors.LearnerNotReady)
    voter = MemberPromoteRequest(ID=cluster.leader.id)
    assert cluster.fails(cluster.leader, PROMOTE, voter) == status(errors.MemberNotLearner)
    learner = cluster.join("m4", added.member.ID)
    assert cluster.fails(learner, PUT, PutRequest(key=b"k")) == status(errors.NotSupportedForLearner)
    assert cluster.fails(learner, RANGE, RangeRequest(key=b"k1")) == status(errors.NotSupportedForLearner)
    assert cluster.call(learner, RANGE, RangeRequest(key=b"k1", serializable=True)).count == 1
    assert cluster.call(learner, STATUS, StatusRequest()).isLearner
    watch, _ = learner.stream("/etcdserverpb.Watch/Watch")
    assert watch.status == status(errors.NotSupportedForLearner)
    answer = cluster.call(cluster.followers[0], PROMOTE, request)
    assert not any(member.isLearner for member in answer.members)
    cluster.call(learner, PUT, PutRequest(key=b"k"))


def test_change_whose_leader_is_lost_has_an_unknown_outcome(cluster: PlainCluster) -> None:
    leader, asked = cluster.leader, cluster.followers[0]
    cluster.lost = lambda sender, _to, message: (
        sender == leader.id and isinstance(message, Message) and message.kind is MessageKind.APPEND
    )
    call = asked.start(ADD, MemberAddRequest(peerURLs=["http://m4:2380"]))
    cluster.settle()
    cluster.stop(leader)
    cluster.finish([call])
    assert call.status == status(errors.LeaderChanged)
