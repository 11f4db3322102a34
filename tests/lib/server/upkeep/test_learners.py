"""Learners as etcd's learner design proposes: promoted automatically, a standby, or read-only permanently."""

from __future__ import annotations

import pytest

from tests.kernel.member.plain_cluster import PlainCluster, PlainPeer
from trimaran.api import errors
from trimaran.api.learner_policy import LearnerMode, LearnerPolicy
from trimaran.api.messages import (
    LeaseGrantRequest,
    LeaseTimeToLiveRequest,
    MemberAddRequest,
    MemberListRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
    WatchCreateRequest,
    WatchRequest,
)
from trimaran.raft import Message

ADD = "/etcdserverpb.Cluster/MemberAdd"
LIST = "/etcdserverpb.Cluster/MemberList"
PUT = "/etcdserverpb.KV/Put"
RANGE = "/etcdserverpb.KV/Range"
TXN = "/etcdserverpb.KV/Txn"


def with_learner(policy: LearnerPolicy, seed: int = 1) -> tuple[PlainCluster, PlainPeer]:
    cluster = PlainCluster(seed=seed)
    cluster.run(6.0)
    request = MemberAddRequest(peerURLs=["http://m4:2380"], isLearner=True)
    added = cluster.call(cluster.leader, ADD, request).member.ID
    return cluster, cluster.join("m4", added, policy)


def is_learner(cluster: PlainCluster, peer: PlainPeer) -> bool:
    listed = cluster.call(cluster.leader, LIST, MemberListRequest(linearizable=True))
    return next(bool(member.isLearner) for member in listed.members if peer.id == member.ID)


def test_member_list_includes_the_learner_policy() -> None:
    cluster, learner = with_learner(LearnerPolicy(LearnerMode.STANDBY, 10, 5_000))
    listed = cluster.call(cluster.followers[0], LIST, MemberListRequest(linearizable=True))
    policy = next(member.learnerPolicy for member in listed.members if learner.id == member.ID)
    assert (policy.mode, policy.lagMax, policy.waitMs) == (int(LearnerMode.STANDBY), 10, 5_000)
    assert not any(member.HasField("learnerPolicy") for member in listed.members if learner.id != member.ID)


def test_learner_is_promoted_automatically_after_keeping_up() -> None:
    cluster, learner = with_learner(LearnerPolicy(LearnerMode.AUTO_PROMOTE, 5, 10_000))
    cluster.run(6.0)
    assert is_learner(cluster, learner), "not before its time"
    cluster.run(6.0)
    assert not is_learner(cluster, learner)


@pytest.mark.parametrize("seed", range(10))
def test_a_learner_is_promoted_whenever_the_leader_was_elected(seed: int) -> None:
    """Timeouts decide whether the leader checks its learners in the same tick as its quorum; both must work."""
    cluster, learner = with_learner(LearnerPolicy(LearnerMode.AUTO_PROMOTE, 5, 3_000), seed)
    cluster.run(10.0)
    assert not is_learner(cluster, learner)


def test_promotion_delay_restarts_when_the_learner_falls_behind() -> None:
    cluster, learner = with_learner(LearnerPolicy(LearnerMode.AUTO_PROMOTE, 5, 10_000))
    cluster.run(6.0)
    cluster.lost = lambda _sender, to, message: to == learner.id and isinstance(message, Message)
    for n in range(10):
        cluster.call(cluster.leader, PUT, PutRequest(key=b"%d" % n))
    cluster.run(2.0)
    cluster.lost = lambda *_: False
    cluster.run(6.0)
    assert is_learner(cluster, learner)
    cluster.run(8.0)
    assert not is_learner(cluster, learner)


def test_standby_is_promoted_after_a_voter_times_out() -> None:
    cluster, learner = with_learner(LearnerPolicy(LearnerMode.STANDBY, 5, 10_000))
    cluster.run(30.0)
    assert is_learner(cluster, learner), "everybody is there"
    cluster.stop(cluster.followers[0])
    cluster.run(6.0)
    assert is_learner(cluster, learner), "it may come back"
    cluster.run(8.0)
    assert not is_learner(cluster, learner)
    cluster.call(learner, PUT, PutRequest(key=b"k"))


def test_leader_does_not_mistake_its_own_pause_for_a_silent_voter() -> None:
    cluster, learner = with_learner(LearnerPolicy(LearnerMode.STANDBY, 5, 10_000))
    cluster.run(5.0)
    cluster.now += 60.0
    cluster.run(5.0)
    assert is_learner(cluster, learner)


def test_a_leader_that_is_cut_off_promotes_nobody() -> None:
    cluster, learner = with_learner(LearnerPolicy(LearnerMode.STANDBY, 5, 2_000))
    cut = cluster.leader
    cluster.lost = lambda sender, to, _message: (
        {sender, to} & {cut.id, learner.id} == {cut.id} or (learner.id in (sender, to) and cut.id not in (sender, to))
    )
    cluster.run(20.0)
    assert cut.member.machine.members.get(learner.id).is_learner  # type: ignore[union-attr]


def test_a_read_only_learner_reads_what_was_acknowledged_and_writes_nothing() -> None:
    cluster, learner = with_learner(LearnerPolicy(LearnerMode.READ_ONLY))
    cluster.run(30.0)
    assert is_learner(cluster, learner), "it is never promoted automatically"
    watch, stream = learner.stream("/etcdserverpb.Watch/Watch")
    stream.on_message(WatchRequest(create_request=WatchCreateRequest(key=b"k")).SerializeToString())
    for n in range(5):
        cluster.call(cluster.leader, PUT, PutRequest(key=b"k", value=b"%d" % n))
        (kv,) = cluster.call(learner, RANGE, RangeRequest(key=b"k")).kvs
        assert kv.value == b"%d" % n
    assert [event.kv.value for message in watch.messages for event in message.events] == [b"%d" % n for n in range(5)]
    lease = cluster.call(cluster.leader, "/etcdserverpb.Lease/LeaseGrant", LeaseGrantRequest(TTL=60)).ID
    left = cluster.call(learner, "/etcdserverpb.Lease/LeaseTimeToLive", LeaseTimeToLiveRequest(ID=lease))
    assert left.grantedTTL == 60
    read = TxnRequest(success=[RequestOp(request_range=RangeRequest(key=b"k"))])
    assert cluster.call(learner, TXN, read).succeeded
    write = TxnRequest(success=[RequestOp(request_put=PutRequest(key=b"k"))])
    for path, request in ((PUT, PutRequest(key=b"k")), (TXN, write)):
        assert cluster.fails(learner, path, request)[1] == errors.NotSupportedForLearner.text


def test_isolated_read_only_learner_serves_only_serializable_reads() -> None:
    cluster, learner = with_learner(LearnerPolicy(LearnerMode.READ_ONLY))
    cluster.call(cluster.leader, PUT, PutRequest(key=b"k", value=b"old"))
    cluster.lost = lambda sender, to, _message: learner.id in (sender, to)
    cluster.call(cluster.leader, PUT, PutRequest(key=b"k", value=b"new"))
    stale = cluster.call(learner, RANGE, RangeRequest(key=b"k", serializable=True))
    assert [kv.value for kv in stale.kvs] == [b"old"]
    assert cluster.fails(learner, RANGE, RangeRequest(key=b"k"))[0] == int(errors.Timeout.code)
