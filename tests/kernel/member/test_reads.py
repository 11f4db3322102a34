"""Linearizable reads that wait for entries, when a snapshot replaces the state."""

from __future__ import annotations

from tests.kernel.member.plain_cluster import PlainCluster
from trimaran.api.messages import PutRequest, RangeRequest
from trimaran.order import ReadState
from trimaran.raft import Message, MessageKind

RANGE = "/etcdserverpb.KV/Range"


def test_a_read_is_answered_when_a_snapshot_brings_its_index() -> None:
    cluster = PlainCluster()
    leader, behind = cluster.leader, cluster.followers[0]
    cluster.lost = lambda _, to, sent: to == behind.id and isinstance(sent, Message) and sent.kind is MessageKind.APPEND
    cluster.call(leader, "/etcdserverpb.KV/Put", PutRequest(key=b"k", value=b"v"))
    read = behind.start(RANGE, RangeRequest(key=b"k"))
    cluster.settle()
    assert behind.member.reads.waiting == 1
    leader.member.consensus.compact(leader.member.machine.applied_index)
    cluster.lost = lambda *_: False
    cluster.run(3.0)
    assert any(isinstance(sent, Message) and sent.kind is MessageKind.SNAPSHOT for sent in cluster.carried)
    assert read.status == (0, "")
    assert read.answer.kvs[0].value == b"v"


def test_a_read_asks_again_when_its_index_may_have_been_lost() -> None:
    """A shared log that has lost its end may not reach the index for a long time."""
    cluster = PlainCluster()
    member = cluster.followers[0].member
    read = cluster.followers[0].start(RANGE, RangeRequest(key=b"k"))
    member.pump()
    (asked,) = member.take_messages()
    member.reads.confirmed(ReadState(1_000, asked.context))
    cluster.run(1.0)
    assert member.reads.waiting == 1
    member.reads.restored(member.machine.applied_index)
    cluster.settle()
    assert read.status == (0, "")
