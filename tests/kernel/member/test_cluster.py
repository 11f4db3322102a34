"""A cluster: every member answers every request, and a change made at one member is valid at all."""

from __future__ import annotations

from itertools import cycle

import pytest

from tests.kernel.member.plain_cluster import PlainCluster, PlainPeer
from trimaran.api import errors
from trimaran.api.messages import (
    HashKVRequest,
    LeaseGrantRequest,
    LeaseKeepAliveRequest,
    LeaseRevokeRequest,
    LeaseTimeToLiveRequest,
    MoveLeaderRequest,
    PutRequest,
    RangeRequest,
    WatchCreateRequest,
    WatchRequest,
)
from trimaran.member.base.config import MemberConfig
from trimaran.member.parts import peer_rpcs, reads, replication
from trimaran.member.parts.peer_rpc_codec import PeerMethod, PeerRpc
from trimaran.raft import Message, MessageKind

PUT = "/etcdserverpb.KV/Put"
RANGE = "/etcdserverpb.KV/Range"
GRANT = "/etcdserverpb.Lease/LeaseGrant"
REVOKE = "/etcdserverpb.Lease/LeaseRevoke"
KEEP_ALIVE = "/etcdserverpb.Lease/LeaseKeepAlive"
TIME_TO_LIVE = "/etcdserverpb.Lease/LeaseTimeToLive"
HASH_KV = "/etcdserverpb.Maintenance/HashKV"
MOVE_LEADER = "/etcdserverpb.Maintenance/MoveLeader"


@pytest.fixture
def cluster() -> PlainCluster:
    return PlainCluster()


def ask(peer: PlainPeer, to: int) -> list[bytes | errors.ApiError]:
    """Ask another member for its hash; its answer is appended to the returned list."""
    answers: list[bytes | errors.ApiError] = []
    peer.member.peer_rpcs.call(to, PeerMethod.HASH_KV, (0).to_bytes(8, "big"), answers.append)
    return answers


def renew(cluster: PlainCluster, peer: PlainPeer, lease: int) -> int:
    """Send one keep-alive; return the TTL in its response."""
    call, stream = peer.stream(KEEP_ALIVE)
    stream.on_message(LeaseKeepAliveRequest(ID=lease).SerializeToString())
    stream.on_half_close()
    cluster.finish([call])
    assert call.status == (0, ""), call.status
    return int(call.messages[0].TTL)


def test_any_member_accepts_a_write_and_all_read_it(cluster: PlainCluster) -> None:
    for n, peer in enumerate(cluster.peers.values()):
        assert cluster.call(peer, PUT, PutRequest(key=b"k", value=b"%d" % n)).header.revision == 2 + n
        for reader in cluster.peers.values():
            (kv,) = cluster.call(reader, RANGE, RangeRequest(key=b"k")).kvs
            assert kv.value == b"%d" % n


def test_forwarded_write_is_applied_once_across_leader_changes(cluster: PlainCluster) -> None:
    follower = cluster.followers[0]
    calls = []
    for _ in range(5):
        calls.append(follower.start(PUT, PutRequest(key=b"k")))
        cluster.leader.member.consensus.step_down()
        cluster.run(3.0)
    cluster.finish(calls)
    done = sum(call.status == (0, "") for call in calls)
    (kv,) = cluster.call(follower, RANGE, RangeRequest(key=b"k")).kvs
    assert done <= kv.version <= len(calls)
    assert done


def test_a_new_leader_does_not_answer_reads_before_it_has_committed(cluster: PlainCluster) -> None:
    """etcd issue 7331: a new leader may not know yet what the previous leader acknowledged."""
    heir = cluster.followers[0]
    cluster.lost = lambda _sender, to, message: (
        to == heir.id and isinstance(message, Message) and message.kind is MessageKind.APPEND and not message.entries
    )
    cluster.call(cluster.leader, PUT, PutRequest(key=b"k", value=b"new"))
    old = cluster.leader
    cluster.lost = lambda _sender, _to, message: (
        isinstance(message, Message)
        and message.kind
        in (
            MessageKind.APPEND_RESPONSE,
            MessageKind.HEARTBEAT_RESPONSE,
        )
    )
    cluster.stop(old)
    cluster.run(4.0)
    call = cluster.leader.start(RANGE, RangeRequest(key=b"k"))
    cluster.run(0.5)
    assert call.status is None, "nothing of its term is committed: it must wait"
    cluster.lost = lambda *_: False
    cluster.finish([call])
    assert [kv.value for kv in call.answer.kvs] == [b"new"]


def test_a_leader_that_is_cut_off_answers_no_linearizable_read(cluster: PlainCluster) -> None:
    old = cluster.leader
    cut = old.id
    cluster.lost = lambda sender, to, _message: cut in (sender, to)
    call = old.start(RANGE, RangeRequest(key=b"k"))
    serializable = old.start(RANGE, RangeRequest(key=b"k", serializable=True))
    cluster.run(3.0)
    assert serializable.status == (0, "")
    assert call.status is None
    others = [peer for peer in cluster.peers.values() if peer is not old]
    new = next(peer for peer in others if peer.member.is_leader)
    cluster.call(new, PUT, PutRequest(key=b"k"))
    cluster.finish([call])
    assert call.status == (int(errors.Timeout.code), errors.Timeout.text)


def test_leases_are_kept_alive_through_any_member(cluster: PlainCluster) -> None:
    lease = cluster.call(cluster.followers[0], GRANT, LeaseGrantRequest(TTL=5)).ID
    for _ in range(8):
        cluster.run(1.0)
        for peer in cluster.peers.values():
            assert renew(cluster, peer, lease) == 5
    for peer in cluster.peers.values():
        left = cluster.call(peer, TIME_TO_LIVE, LeaseTimeToLiveRequest(ID=lease))
        assert (left.grantedTTL, left.TTL) == (5, 4)
    cluster.run(7.0)
    for peer in cluster.peers.values():
        assert renew(cluster, peer, lease) == 0
        assert cluster.call(peer, TIME_TO_LIVE, LeaseTimeToLiveRequest(ID=lease)).TTL == -1


def test_no_renewal_succeeds_once_a_revocation_was_acknowledged(cluster: PlainCluster) -> None:
    """etcd issue 20813: a leader that is cut off must not answer for a lease that the next one has revoked."""
    old = cluster.leader
    lease = cluster.call(old, GRANT, LeaseGrantRequest(TTL=600)).ID
    cut = old.id
    cluster.lost = lambda sender, to, _message: cut in (sender, to)
    for peer in cluster.followers:
        peer.member.consensus.step_down()
    cluster.followers[0].member.consensus.campaign()
    cluster.settle()
    new = next(peer for peer in cluster.peers.values() if peer.member.is_leader and peer is not old)
    assert old.member.is_leader, "it has not noticed yet"
    cluster.call(new, REVOKE, LeaseRevokeRequest(ID=lease))
    call, stream = old.stream(KEEP_ALIVE)
    stream.on_message(LeaseKeepAliveRequest(ID=lease).SerializeToString())
    cluster.run(10.0)
    assert not call.sent
    assert call.status is not None
    assert call.status[0] != 0


@pytest.mark.parametrize("role", ["leader", "follower"])
@pytest.mark.parametrize("after_s", [0.0, 5.0])
def test_lease_requests_without_a_quorum_report_no_leader(role, after_s, cluster):
    lease = cluster.call(cluster.leader, GRANT, LeaseGrantRequest(TTL=600)).ID
    survivor = cluster.leader if role == "leader" else cluster.followers[0]
    for peer in list(cluster.alive):
        if peer is not survivor:
            cluster.stop(peer)
    cluster.run(after_s)
    renewal, stream = survivor.stream(KEEP_ALIVE)
    stream.on_message(LeaseKeepAliveRequest(ID=lease).SerializeToString())
    lookup = survivor.start(TIME_TO_LIVE, LeaseTimeToLiveRequest(ID=lease))
    cluster.run(20.0)
    assert renewal.status == lookup.status == (int(errors.NoLeader.code), errors.NoLeader.text)


def test_lease_survives_a_leader_change_and_expires_on_time(cluster: PlainCluster) -> None:
    lease = cluster.call(cluster.leader, GRANT, LeaseGrantRequest(TTL=20)).ID
    cluster.call(cluster.leader, PUT, PutRequest(key=b"k", lease=lease))
    for _ in range(4):
        cluster.run(1.0)
        cluster.leader.member.consensus.step_down()
        cluster.run(3.0)
        assert cluster.call(cluster.leader, RANGE, RangeRequest(key=b"k")).count == 1
    cluster.run(30.0)
    assert cluster.call(cluster.leader, RANGE, RangeRequest(key=b"k")).count == 0


@pytest.mark.parametrize("terms_s", [[12], [25], [45], [5, 32]])
def test_lease_expires_although_elections_continue(cluster, terms_s):
    """etcd issue 14253."""
    idle, renewed = (cluster.call(cluster.leader, GRANT, LeaseGrantRequest(TTL=60)).ID for _ in range(2))
    began, terms = cluster.now, cycle(terms_s)
    while idle in cluster.leader.member.machine.lessor:
        assert cluster.now < began + 4 * 60
        assert renew(cluster, cluster.leader, renewed) == 60
        cluster.leader.member.consensus.step_down()
        cluster.run(next(terms))
    assert cluster.now >= began + 60


def test_streams_that_asked_for_a_leader_end_when_it_is_lost(cluster: PlainCluster) -> None:
    follower = cluster.followers[0]
    asked, first = follower.stream("/etcdserverpb.Watch/Watch", {"hasleader": "true"})
    patient, second = follower.stream("/etcdserverpb.Watch/Watch")
    create = WatchRequest(create_request=WatchCreateRequest(key=b"k")).SerializeToString()
    first.on_message(create)
    second.on_message(create)
    cluster.settle()
    for peer in list(cluster.alive):
        if peer is not follower:
            cluster.stop(peer)
    cluster.run(3.0)
    assert not follower.member.has_leader
    assert asked.status is None, "as in etcd, only after three election timeouts without a leader"
    cluster.run(2.0)
    assert asked.status == (int(errors.NoLeader.code), errors.NoLeader.text)
    assert patient.status is None


def test_pending_request_reports_the_lost_leader(cluster: PlainCluster) -> None:
    leader, (first, second) = cluster.leader, cluster.followers
    cluster.lost = lambda *_: True
    call = first.start(PUT, PutRequest(key=b"k"))
    cluster.settle()
    cluster.stop(leader)
    cluster.stop(second)
    cluster.finish([call])
    assert call.status == (int(errors.TimeoutDueToLeaderFail.code), errors.TimeoutDueToLeaderFail.text)


def test_leadership_moves_to_the_voter_that_is_named(cluster: PlainCluster) -> None:
    leader, (heir, other) = cluster.leader, cluster.followers
    assert cluster.fails(heir, MOVE_LEADER, MoveLeaderRequest(targetID=heir.id))[1] == errors.NotLeader.text
    told = cluster.fails(leader, MOVE_LEADER, MoveLeaderRequest(targetID=12345))
    assert told == (int(errors.BadLeaderTransferee.code), errors.BadLeaderTransferee.text)
    cluster.call(leader, MOVE_LEADER, MoveLeaderRequest(targetID=heir.id))
    assert cluster.leader is heir
    cut = other.id
    cluster.lost = lambda sender, to, _message: cut in (sender, to)
    told = cluster.fails(heir, MOVE_LEADER, MoveLeaderRequest(targetID=cut))
    assert told[1] == errors.TimeoutLeaderTransfer.text


def test_a_member_far_behind_is_sent_the_state_and_its_watchers_miss_nothing() -> None:
    cluster = PlainCluster(config=MemberConfig(snapshot_count=10))
    behind = cluster.followers[0]
    call, stream = behind.stream("/etcdserverpb.Watch/Watch")
    stream.on_message(WatchRequest(create_request=WatchCreateRequest(key=b"k")).SerializeToString())
    cluster.settle()
    cut = behind.id
    cluster.lost = lambda sender, to, _message: cut in (sender, to)
    cluster.run(0.1)
    for n in range(30):
        cluster.call(cluster.leader, PUT, PutRequest(key=b"k", value=b"%d" % n))
    leader = cluster.leader.member
    leader.replication.truncate(leader.machine.applied_index)
    cluster.lost = lambda *_: False
    cluster.run(5.0)
    assert any(isinstance(message, Message) and message.kind is MessageKind.SNAPSHOT for message in cluster.carried)
    values = [event.kv.value for message in call.messages for event in message.events]
    assert values == [b"%d" % n for n in range(30)]
    cluster.call(behind, PUT, PutRequest(key=b"after"))
    hashes = {cluster.call(peer, HASH_KV, HashKVRequest(revision=31)).hash for peer in cluster.peers.values()}
    assert len(hashes) == 1


def test_peer_rpc_with_a_lost_response_times_out(cluster: PlainCluster) -> None:
    lease = cluster.call(cluster.leader, GRANT, LeaseGrantRequest(TTL=600)).ID
    cluster.lost = lambda _sender, _to, message: isinstance(message, PeerRpc) and message.is_response
    told = cluster.fails(cluster.followers[0], TIME_TO_LIVE, LeaseTimeToLiveRequest(ID=lease))
    assert told == (int(errors.Timeout.code), errors.Timeout.text)


def test_forwarded_requests_wait_until_the_leader_is_reachable(cluster: PlainCluster) -> None:
    """A member that has just started receives the leader's messages before its own link to the leader is up."""
    follower, leader = cluster.followers[0], cluster.leader
    follower.member.link_down(leader.id)
    cluster.lost = lambda sender, to, _: (sender, to) == (follower.id, leader.id)
    write = follower.start(PUT, PutRequest(key=b"k"))
    renewal = ask(follower, leader.id)
    cluster.settle()
    cluster.lost = lambda *_: False
    cluster.settle()
    assert write.status is None
    follower.member.link_up(leader.id)
    cluster.run(cluster.config.heartbeat_s)
    assert write.status == (0, "")
    assert len(renewal) == 1
    assert isinstance(renewal[0], bytes)


def test_response_is_sent_when_the_member_is_reachable_again(cluster: PlainCluster) -> None:
    follower, leader = cluster.followers[0], cluster.leader
    leader.member.link_down(follower.id)
    answers = ask(follower, leader.id)
    cluster.settle()
    assert answers == []
    leader.member.link_up(follower.id)
    cluster.settle()
    assert isinstance(answers[0], bytes)


def test_queued_peer_rpc_is_dropped_after_its_deadline(cluster: PlainCluster) -> None:
    follower, other = cluster.followers
    follower.member.link_down(other.id)
    answers = ask(follower, other.id)
    cluster.run(cluster.config.request_timeout_s + 1.0)
    assert isinstance(answers[0], errors.Timeout)
    heard = len(cluster.carried)
    follower.member.link_up(other.id)
    cluster.settle()
    assert not [each for each in cluster.carried[heard:] if isinstance(each, PeerRpc)]


def test_response_from_another_member_is_ignored(cluster: PlainCluster) -> None:
    asker, other = cluster.followers
    answers: list[object] = []
    cluster.lost = lambda _sender, _to, message: isinstance(message, PeerRpc)
    asker.member.peer_rpcs.call_leader(PeerMethod.LEASE_RENEW, b"", answers.append)
    (rpc,) = asker.member.take_rpcs()
    forged = rpc._replace(to=asker.id, sender=other.id, is_response=True, body=b"forged")
    asker.member.receive_rpc(forged)
    assert not answers
    asker.member.receive_rpc(forged._replace(sender=cluster.leader.id, body=b"right"))
    asker.member.receive_rpc(forged._replace(sender=cluster.leader.id, body=b"again"))
    assert answers == [b"right"]


def test_large_log_is_truncated_but_keeps_entries_for_followers(
    cluster: PlainCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(replication, "LOG_BYTES_MAX", 10_000)
    for _ in range(9):
        cluster.call(cluster.leader, PUT, PutRequest(key=b"k", value=b"v" * 1_000))
    assert cluster.leader.member.replication.truncation_due(cluster.leader.member.machine) is None
    cluster.call(cluster.leader, PUT, PutRequest(key=b"k", value=b"v" * 1_000))
    for peer in cluster.peers.values():
        cut = peer.member.replication.truncation_due(peer.member.machine)
        assert cut is not None
        peer.commit()
        peer.member.replication.truncate(cut[0])
        assert 3_000 < peer.member.consensus.tail_bytes() <= 5_000
        assert peer.member.replication.truncation_due(peer.member.machine) is None
    # An entry that is larger than the limit of the kept log is kept until the next entry.
    cluster.call(cluster.leader, PUT, PutRequest(key=b"k", value=b"v" * 20_000))
    cut = cluster.leader.member.replication.truncation_due(cluster.leader.member.machine)
    assert cut is not None
    cluster.leader.member.replication.truncate(cut[0])
    assert cluster.leader.member.replication.truncation_due(cluster.leader.member.machine) is None


def test_pending_reads_are_bounded(cluster: PlainCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reads, "READS_MAX", 3)
    cluster.lost = lambda *_: True
    calls = [cluster.followers[0].start(RANGE, RangeRequest(key=b"k")) for _ in range(5)]
    refused = [call.status for call in calls if call.status is not None]
    assert refused == [(int(errors.RequestTooManyRequests.code), errors.RequestTooManyRequests.text)] * 2
    cluster.lost = lambda *_: False
    cluster.finish(calls)
    assert sum(call.status == (0, "") for call in calls) == 3


def test_pending_peer_rpcs_are_bounded(cluster: PlainCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(peer_rpcs, "CALLS_MAX", 2)
    cluster.lost = lambda *_: True
    calls = [cluster.followers[0].start(TIME_TO_LIVE, LeaseTimeToLiveRequest(ID=7)) for _ in range(3)]
    assert [call.status for call in calls if call.status is not None] == [
        (int(errors.RequestTooManyRequests.code), errors.RequestTooManyRequests.text)
    ]
