"""Clients do not notice a change of leader, or a lost message between members."""

import pytest

from tests.kernel.member.plain_cluster import PlainCluster
from trimaran.api import errors
from trimaran.api.messages import (
    LeaseGrantRequest,
    LeaseKeepAliveRequest,
    LeaseTimeToLiveRequest,
    MemberRemoveRequest,
    PutRequest,
    WatchCreateRequest,
    WatchRequest,
)
from trimaran.member.base.config import MemberConfig
from trimaran.member.parts.peer_rpc_codec import PeerRpc
from trimaran.raft import Message, MessageKind

PUT = "/etcdserverpb.KV/Put"
WATCH = "/etcdserverpb.Watch/Watch"
GRANT = "/etcdserverpb.Lease/LeaseGrant"
KEEP_ALIVE = "/etcdserverpb.Lease/LeaseKeepAlive"
TIME_TO_LIVE = "/etcdserverpb.Lease/LeaseTimeToLive"
REMOVE = "/etcdserverpb.Cluster/MemberRemove"
NEEDS_LEADER = {"hasleader": "true"}


@pytest.fixture
def cluster():
    made = PlainCluster()
    made.call(made.leader, GRANT, LeaseGrantRequest(ID=1, TTL=30))
    return made


def watch(peer):
    call, stream = peer.stream(WATCH, NEEDS_LEADER)
    stream.on_message(WatchRequest(create_request=WatchCreateRequest(key=b"k")).SerializeToString())
    return call


def renew(peer):
    call, stream = peer.stream(KEEP_ALIVE, NEEDS_LEADER)
    stream.on_message(LeaseKeepAliveRequest(ID=1).SerializeToString())
    return call


def test_calls_that_require_a_leader_continue_through_a_handover(cluster):
    old, (heir, bystander) = cluster.leader, cluster.followers
    watches = [watch(peer) for peer in cluster.alive]
    cluster.lost = lambda _sender, to, message: isinstance(message, PeerRpc) and to == old.id
    renewals = [renew(heir), renew(bystander)]
    cluster.settle()
    cluster.lost = lambda sender, to, message: (
        (sender, to) == (heir.id, bystander.id) and (getattr(message, "kind", None) is not MessageKind.VOTE)
    )
    old.member.consensus.transfer_leader(heir.id)
    cluster.run(0.3)
    assert not bystander.member.has_leader
    watches.append(watch(bystander))
    renewals.append(renew(bystander))
    lookup = bystander.start(TIME_TO_LIVE, LeaseTimeToLiveRequest(ID=1), NEEDS_LEADER)
    cluster.lost = lambda *_: False
    cluster.run(1.0)
    cluster.call(heir, PUT, PutRequest(key=b"k"))
    assert [(call.status, len(call.messages[-1].events)) for call in watches] == [(None, 1)] * 4
    assert [(call.status, [each.TTL for each in call.messages]) for call in renewals] == [(None, [30])] * 3
    assert lookup.answer.grantedTTL == 30


def test_without_a_quorum_a_call_that_requires_a_leader_is_refused_immediately(cluster):
    alone = cluster.followers[0]
    for peer in [peer for peer in cluster.alive if peer is not alone]:
        cluster.stop(peer)
    while alone.member.has_leader:
        cluster.run(0.1)
    assert watch(alone).status == (int(errors.NoLeader.code), errors.NoLeader.text)


@pytest.mark.parametrize("answers", [False, True], ids=["request", "response"])
def test_a_renewal_is_repeated_if_a_message_is_lost(cluster, answers):
    cluster.lost = lambda _sender, _to, message: isinstance(message, PeerRpc) and message.is_response == answers
    call = renew(cluster.followers[0])
    cluster.run(0.2)
    assert not call.sent
    cluster.lost = lambda *_: False
    cluster.run(0.5)
    assert [each.TTL for each in call.messages] == [30]


@pytest.mark.parametrize("size", [2, 3, 4])
@pytest.mark.parametrize("asked", ["leader", "follower"])
def test_the_removal_of_the_leader_is_acknowledged_and_needs_no_election_timeout(size, asked):
    cluster = PlainCluster(size, MemberConfig(strict_reconfig_check=False))
    old = cluster.leader
    call = (old if asked == "leader" else cluster.followers[0]).start(REMOVE, MemberRemoveRequest(ID=old.id))
    cluster.run(0.2)
    assert len(call.answer.members) == size - 1
    assert old.member.removed
    assert cluster.leader is not old


@pytest.mark.parametrize("delivered", range(12))
def test_a_pair_has_a_leader_wherever_the_leaders_removal_is_interrupted(delivered):
    """The link breaks after some messages. A member that has applied its own removal never returns."""
    cluster = PlainCluster(2, MemberConfig(strict_reconfig_check=False))
    old, (other,) = cluster.leader, cluster.followers
    limit = len(cluster.carried) + delivered
    cluster.lost = lambda _sender, _to, message: isinstance(message, Message) and len(cluster.carried) >= limit
    old.start(REMOVE, MemberRemoveRequest(ID=old.id))
    cluster.run(3.0)
    cluster.lost = lambda *_: False
    for _ in range(100):
        if old.member.removed and old.id not in cluster.down:
            cluster.stop(old)
        cluster.run(0.1)
    assert cluster.call(other, PUT, PutRequest(key=b"k")).header.revision == 2
