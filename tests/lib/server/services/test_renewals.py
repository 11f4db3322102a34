"""Renewals travel in batches, and one that has reached any member in time keeps its lease."""

import pytest

from tests.kernel.member.plain import PlainMember
from tests.kernel.member.plain_cluster import PlainCluster
from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran.member.base.config import MemberConfig
from trimaran.member.parts.peer_rpc_codec import PeerMethod, PeerRpc
from trimaran.raft import Message, MessageKind
from trimaran.state.entry import Kind
from trimaran.state.leases import digest

LEASE = "/etcdserverpb.Lease/"
RENEWING = (PeerMethod.LEASE_RENEW, PeerMethod.LEASE_RENEW_PROMPTLY)


def grant(cluster, *leases, ttl_s=5):
    for lease in leases:
        cluster.call(cluster.leader, LEASE + "LeaseGrant", pb.LeaseGrantRequest(ID=lease, TTL=ttl_s))


def renew(peer, *leases):
    call, stream = peer.stream(LEASE + "LeaseKeepAlive")
    for lease in leases:
        stream.on_message(pb.LeaseKeepAliveRequest(ID=lease).SerializeToString())
    return call


def revoke_if(peer, lease, keys):
    body = digest(keys) + pb.LeaseRevokeRequest(ID=lease).SerializeToString()
    peer.member.propose(Kind.LEASE_REVOKE_IF, body, lambda _: None)


def is_renewal(message):
    return isinstance(message, PeerRpc) and message.method in RENEWING and not message.is_response


def test_renewals_of_one_turn_share_a_request_and_a_confirmation():
    cluster = PlainCluster()
    grant(cluster, *range(1, 50))
    cluster.carried.clear()
    call = renew(cluster.followers[0], *range(1, 51))
    cluster.settle()
    assert [(each.ID, each.TTL) for each in call.messages] == [*((lease, 5) for lease in range(1, 50)), (50, 0)]
    assert sum(map(is_renewal, cluster.carried)) == 1
    assert sum(isinstance(each, Message) and each.kind is MessageKind.HEARTBEAT for each in cluster.carried) <= 2


def test_lease_survives_while_its_renewal_waits_at_a_follower():
    cluster = PlainCluster()
    grant(cluster, 1, 2)
    cluster.run(4.9)
    cluster.lost = lambda _sender, _to, message: is_renewal(message)
    call = renew(cluster.followers[0], 1)
    cluster.run(3.0)
    assert [lease.id for lease in cluster.leader.member.machine.lessor.all()] == [1]
    cluster.lost = lambda *_: False
    cluster.run(3.0)
    assert [each.TTL for each in call.messages] == [5]


def test_lease_survives_while_its_renewal_waits_for_a_link_to_be_redialed():
    cluster = PlainCluster()
    leader, follower = cluster.leader, cluster.followers[0]
    grant(cluster, 1, 2)
    cluster.run(4.8)
    leader.member.link_down(follower.id)
    follower.member.link_down(leader.id)
    call = renew(follower, 1)
    cluster.run(0.7)
    leader.member.link_up(follower.id)
    follower.member.link_up(leader.id)
    cluster.run(0.2)
    assert [each.TTL for each in call.messages] == [5]
    assert 2 not in leader.member.machine.lessor


def test_member_that_stays_disconnected_delays_no_expiry():
    cluster = PlainCluster()
    grant(cluster, 1)
    gone = cluster.followers[0].id
    cluster.down.add(gone)
    cluster.leader.member.link_down(gone)
    cluster.run(5.3)
    assert 1 not in cluster.leader.member.machine.lessor


def test_silent_member_delays_an_expiry_by_one_election_timeout():
    cluster = PlainCluster()
    grant(cluster, 1)
    cluster.down.add(cluster.followers[0].id)
    cluster.run(5.9)
    assert 1 in cluster.leader.member.machine.lessor
    cluster.run(0.5)
    assert 1 not in cluster.leader.member.machine.lessor


def test_renewal_that_needs_the_log_delays_no_other():
    cluster = PlainCluster()
    grant(cluster, 1, ttl_s=10)
    cluster.run(6.0)  # it has a checkpoint now
    grant(cluster, 2)
    cluster.lost = lambda _sender, _to, message: isinstance(message, Message) and message.kind is MessageKind.APPEND
    slow, fast = renew(cluster.followers[0], 1), renew(cluster.followers[0], 2)
    cluster.run(6.0)
    assert (len(slow.sent), len(fast.sent)) == (0, 1)
    cluster.lost = lambda *_: False
    cluster.run(0.5)
    assert [each.TTL for each in slow.messages] == [10]


def test_leader_renews_without_its_disk_but_not_a_lease_that_the_others_have_revoked():
    cluster = PlainCluster()
    grant(cluster, 1, 2)
    leader, follower = cluster.leader, cluster.followers[0]
    turn = cluster._turn

    def turn_without_the_leaders_disk(peer):
        if peer is leader:
            peer.member.pump()
            peer.member.take_log_write()
        return turn(peer)

    cluster._turn = turn_without_the_leaders_disk
    cluster.call(follower, LEASE + "LeaseRevoke", pb.LeaseRevokeRequest(ID=1))
    revoked, kept = renew(leader, 1), renew(leader, 2)
    cluster.settle()
    assert (1 in leader.member.machine.lessor, len(revoked.sent), len(kept.sent)) == (True, 0, 1)
    leader.member.consensus.transfer_leader(follower.id)
    cluster.run(0.5)
    assert [each.TTL for each in revoked.messages] == [0]


def test_stall_of_the_leader_does_not_count_against_a_lease():
    plain = PlainMember()
    plain.call(LEASE + "LeaseGrant", pb.LeaseGrantRequest(ID=1, TTL=5))
    plain.run(3.0)
    plain.now += 60.0
    plain.member.tick(plain.now, 60.0)
    plain.run(1.8)
    assert 1 in plain.machine.lessor
    plain.run(0.5)
    assert 1 not in plain.machine.lessor


def test_many_leases_expire_without_further_heartbeats():
    plain = PlainMember(MemberConfig(heartbeat_s=1.0, election_ticks=5))
    for lease in range(1, 1_001):
        plain.start(LEASE + "LeaseGrant", pb.LeaseGrantRequest(ID=lease, TTL=10))
    plain.settle()
    for tenths in range(1, 103):
        plain.member.tick_leases(plain.now + tenths / 10)
        plain.settle()
    assert len(plain.machine.lessor) == 0


def test_lease_whose_expiry_is_stuck_delays_no_other_renewal_of_its_batch():
    cluster = PlainCluster()
    grant(cluster, 1, ttl_s=2)
    grant(cluster, 2, ttl_s=6)
    alarm = pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, memberID=5, alarm=pb.AlarmType.CORRUPT)
    cluster.leader.member.propose(Kind.ALARM, alarm.SerializeToString(), lambda _: None)
    cluster.run(4.0)  # the alarm refuses the expiry of the first, and the second has a checkpoint
    stuck, other = renew(cluster.followers[0], 1), renew(cluster.followers[0], 2)
    cluster.run(0.5)
    assert (stuck.status, [each.TTL for each in other.messages]) == (None, [6])
    cluster.run(15.0)
    assert (stuck.status[1], cluster.leader.member.machine.lessor.get(1).holds) == (errors.Timeout.text, 0)


@pytest.mark.parametrize("end", ["expiry", "revocation", "conditional revocation"])
def test_leader_that_lags_does_not_shorten_a_lease_that_reuses_an_id(end):
    cluster = PlainCluster()
    grant(cluster, 1, ttl_s=2)
    cluster.lost = lambda _, to, sent: isinstance(sent, Message) and sent.kind is MessageKind.APPEND
    follower = cluster.followers[0]
    if end == "expiry":
        cluster.run(2.5)
    elif end == "conditional revocation":
        revoke_if(follower, 1, keys=[])
    else:
        follower.start(LEASE + "LeaseRevoke", pb.LeaseRevokeRequest(ID=1))
    again = follower.start(LEASE + "LeaseGrant", pb.LeaseGrantRequest(ID=1, TTL=600))
    cluster.run(4.0)
    cluster.lost = lambda *_: False
    cluster.run(5.0)
    assert again.status == (0, "")
    assert [(each.ttl, each.remaining) for each in follower.member.machine.lessor.all()] == [(600, 0)]


def test_revocation_whose_condition_fails_does_not_delay_the_expiry():
    cluster = PlainCluster()
    grant(cluster, 1, ttl_s=2)
    cluster.lost = lambda _, to, sent: isinstance(sent, Message) and sent.kind is MessageKind.APPEND
    revoke_if(cluster.leader, 1, keys=[b"detached"])
    cluster.run(2.5)
    cluster.lost = lambda *_: False
    cluster.run(1.5)
    assert 1 not in cluster.leader.member.machine.lessor


def test_renewal_that_waits_for_the_log_holds_up_no_other_lease_on_its_stream():
    cluster = PlainCluster()
    grant(cluster, 1, ttl_s=4)
    grant(cluster, 2, ttl_s=60)
    cluster.run(2.5)  # the first one has a checkpoint now
    cluster.lost = lambda _, to, sent: isinstance(sent, Message) and sent.kind is MessageKind.APPEND
    call = renew(cluster.followers[0], 1, 2, 1, 3, 2)
    cluster.run(0.1)
    assert not call.messages
    cluster.run(0.5)
    assert [(each.ID, each.TTL) for each in call.messages] == [(2, 60), (3, 0), (2, 60)]
    cluster.lost = lambda *_: False
    cluster.run(2.0)
    assert [(each.ID, each.TTL) for each in call.messages[3:]] == [(1, 4), (1, 4)]


@pytest.mark.source
def test_time_to_live_through_a_follower_outwaits_a_large_write():
    cluster = PlainCluster()
    grant(cluster, 1, ttl_s=600)
    for peer in cluster.alive:
        peer.member.machine.pace.slice_keys = 1
    for n in range(40):
        cluster.call(cluster.leader, "/etcdserverpb.KV/Put", pb.PutRequest(key=b"k%d" % n))
    slices = {peer: peer.member.background for peer in cluster.alive}
    for peer in slices:
        peer.member.background = lambda: False
    cluster.leader.start("/etcdserverpb.KV/DeleteRange", pb.DeleteRangeRequest(key=b"k", range_end=b"l"))
    cluster.run(0.3)
    call = cluster.followers[0].start(LEASE + "LeaseTimeToLive", pb.LeaseTimeToLiveRequest(ID=1))
    cluster.run(20.0)
    assert call.status is None
    for peer, background in slices.items():
        peer.member.background = background
    cluster.finish([call])
    assert call.status == (0, "")
