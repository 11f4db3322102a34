"""Writes beyond the windows wait at their member, where connections take turns."""

import pytest

from tests.kernel.member.plain import PlainCall, PlainMember
from tests.kernel.member.plain_cluster import PlainCluster
from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran.api.call import ConnectionAddress
from trimaran.member.parts import proposals
from trimaran.raft import Message, MessageKind

PUT, TXN = "/etcdserverpb.KV/Put", "/etcdserverpb.KV/Txn"
MEGABYTE = bytes(1 << 20)


def put(plain, peer, value=b"", key=b"k"):
    call = PlainCall(PUT, peer=peer)
    plain.methods[PUT].start(call, pb.PutRequest(key=key, value=value).SerializeToString())
    return call


def test_small_write_passes_a_burst_of_large_ones():
    plain = PlainMember()
    large = [put(plain, f"writer {n}", MEGABYTE) for n in range(6)]
    small = put(plain, "bystander")
    assert len(plain.member.proposals.pending) == 3
    plain.settle()
    assert [call.answer.header.revision for call in (*large, small)] == [2, 3, 5, 6, 7, 8, 4]
    assert plain.member.queues()["proposal_bytes"][0] == 0


@pytest.mark.parametrize("peers", [("busy", "quiet"), (ConnectionAddress("unix:/a"), ConnectionAddress("unix:/a"))])
def test_quiet_connection_goes_before_the_backlog_of_a_busy_one(monkeypatch, peers):
    monkeypatch.setattr(proposals, "SMALL_WINDOW_BYTES", 1)
    monkeypatch.setattr(proposals, "PROPOSALS_MAX", 50)
    plain = PlainMember()
    busy = [put(plain, peers[0]) for _ in range(51)]
    quiet = put(plain, peers[1])
    plain.settle()
    assert (quiet.answer.header.revision, busy[-1].status[1]) == (4, errors.RequestTooManyRequests.text)
    assert [call.answer.header.revision for call in busy[:-1]] == [2, 3, *range(5, 53)]


def test_comparison_over_many_keys_counts_as_a_large_write(monkeypatch):
    monkeypatch.setattr(proposals, "LARGE_WINDOW_BYTES", 1)
    plain = PlainMember()
    for n in range(600):
        put(plain, "filler", key=b"k%d" % n)
    plain.settle()
    request = pb.TxnRequest(
        compare=[pb.Compare(key=b"k", range_end=b"l")], failure=[pb.RequestOp(request_put=pb.PutRequest(key=b"x"))]
    )
    calls = [plain.start(TXN, request) for _ in range(3)]
    assert plain.member.proposals.queued == 2
    plain.settle()
    assert [call.status for call in calls] == [(0, "")] * 3


def test_queued_write_of_a_client_that_has_gone_is_not_applied():
    plain = PlainMember()
    calls = [put(plain, "writer", MEGABYTE) for _ in range(4)]
    calls[2].cancel()
    plain.settle()
    assert (plain.member.store.revision, plain.member.proposals.queued) == (4, 0)


def test_queued_writes_time_out_only_if_their_window_does_not_move():
    plain = PlainMember()
    plain.disk = False
    calls = [put(plain, "writer", MEGABYTE) for _ in range(10)]
    for _ in range(3):  # 12 s in all
        plain.run(4.0)
        plain.member.log_written(plain.writes.pop(0))
        plain.settle()
    assert [call.status for call in calls] == [(0, "")] * 6 + [None] * 4
    plain.run(7.2)
    assert [call.status[1] for call in calls[6:]] == [errors.Timeout.text] * 4


@pytest.mark.parametrize("cause", ["link", "leader"])
def test_writes_that_may_be_lost_do_not_block_the_window(cause):
    cluster = PlainCluster()
    (follower, other), leader = cluster.followers, cluster.leader
    cluster.lost = lambda _sender, _to, message: isinstance(message, Message) and message.kind is MessageKind.PROPOSE
    *_, queued = (put(follower, "writer", MEGABYTE) for _ in range(3))
    cluster.settle()
    cluster.lost = lambda *_: False
    if cause == "link":
        follower.member.link_down(leader.id)
        follower.member.link_up(leader.id)
    else:
        leader.member.consensus.transfer_leader(other.id)
    cluster.run(0.5)
    assert queued.status == (0, "")


def test_mass_delete_waits_for_no_more_than_a_window_of_each_writer(monkeypatch):
    monkeypatch.setattr(proposals, "LARGE_WINDOW_BYTES", 20_000)
    plain = PlainMember()
    for n in range(2_000):
        put(plain, "filler", key=b"k%d" % n)
    plain.settle()
    writes = [put(plain, "writer", bytes(20_000), b"x") for _ in range(8)]
    delete = plain.start("/etcdserverpb.KV/DeleteRange", pb.DeleteRangeRequest(key=b"k", range_end=b"l"))
    plain.settle()
    assert delete.answer.header.revision < writes[2].answer.header.revision


def test_stalled_member_still_removes_the_key_of_a_lock_waiter_that_has_gone():
    cluster = PlainCluster()
    leader, follower, lock = cluster.leader, cluster.followers[0], "/v3lockpb.Lock/Lock"
    for lease in (1, 2):
        cluster.call(leader, "/etcdserverpb.Lease/LeaseGrant", pb.LeaseGrantRequest(ID=lease, TTL=600))
    cluster.call(leader, lock, pb.LockRequest(name=b"l", lease=1))
    waiter = follower.start(lock, pb.LockRequest(name=b"l", lease=2))
    cluster.run(0.3)
    assert list(leader.member.store.index.live) == [b"l/1", b"l/2"]
    follower.member.stall()
    assert put(follower, "writer").status[1] == errors.NoLeader.text
    waiter.cancel()
    cluster.run(0.3)
    assert list(leader.member.store.index.live) == [b"l/1"]


@pytest.mark.parametrize(
    ("options", "queued"), [({"limit": 1}, 0), ({"limit": 999}, 2), ({"limit": 1, "revision": 2}, 2)]
)
def test_limited_range_in_a_write_counts_the_keys_that_it_may_visit(monkeypatch, options, queued):
    monkeypatch.setattr(proposals, "LARGE_WINDOW_BYTES", 1)
    plain = PlainMember()
    for n in range(600):
        put(plain, "filler", key=b"k%d" % n)
    plain.settle()
    read = pb.RequestOp(request_range=pb.RangeRequest(key=b"k", range_end=b"l", **options))
    for _ in range(3):
        plain.start(TXN, pb.TxnRequest(success=[read, pb.RequestOp(request_put=pb.PutRequest(key=b"x"))]))
    assert plain.member.proposals.queued == queued
