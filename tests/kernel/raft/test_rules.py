"""Rules between members over a perfect network: confirmed reads, repeated snapshots, and the first election."""

from __future__ import annotations

import struct

import pytest

from tests.kernel.raft.network import Cluster
from trimaran.order import ConfChange, ConfState, Entry, EntryKind
from trimaran.raft import Message, MessageKind, Role


def leaders(cluster: Cluster) -> list[int]:
    return [member for member in sorted(cluster.nodes) if cluster[member].role is Role.LEADER]


@pytest.mark.parametrize(("members", "heartbeats"), [(3, 0), (5, 4)])
def test_read_index_requester_counts_towards_the_quorum(members: int, heartbeats: int) -> None:
    """Of three members, the leader and a follower that still follows it are a quorum."""
    cluster = Cluster(members)
    cluster.elect(1)
    cluster[2].read_index(b"theirs")
    sent = [message.kind for message in cluster.settle()]
    assert sent.count(MessageKind.HEARTBEAT) == heartbeats
    assert sent.count(MessageKind.READ_INDEX_RESPONSE) == 1


def test_a_read_index_of_another_term_proves_nothing() -> None:
    """Term 0 stands for an older build, whose requests have no term."""
    cluster = Cluster(3)
    cluster.elect(1)
    for term in (0, cluster[1].term - 1, cluster[1].term + 1):
        cluster[1].step(Message(MessageKind.READ_INDEX, to=1, sender=2, term=term, context=b"theirs"))
        assert any(message.kind is MessageKind.HEARTBEAT for message in cluster.settle())


def test_reads_use_the_latest_responders_and_fall_back_to_all() -> None:
    cluster = Cluster(3)
    cluster.elect(1)

    def asked() -> set[int]:
        return {message.to for message in cluster.settle() if message.kind is MessageKind.HEARTBEAT}

    cluster[1].read_index(b"first")
    assert asked() == {2, 3}
    cluster[1].read_index(b"second")
    (witness,) = asked()
    cluster.cut = {witness}
    cluster[1].read_index(b"third")
    assert not asked()
    cluster[1].report_unreachable(witness)
    assert asked() == {5 - witness}
    assert [context for _, context in cluster.nodes[1].reads] == [b"first", b"second", b"third"]


@pytest.mark.parametrize("index", [1, 2], ids=["repeated", "new"])
@pytest.mark.parametrize("is_delivered", [True, False])
def test_delayed_acknowledgement_repeats_only_a_lost_snapshot(index, is_delivered):
    cluster = Cluster(3)
    cluster.elect(1)
    leader = cluster[1]
    leader.propose([b"a"])
    cluster.round()
    cluster.cut = {3}  # it has entry 2, but the leader does not know that
    leader.propose([b"b", b"c"])
    cluster.settle()
    cluster.nodes[1].compact(leader.applied)
    leader.report_unreachable(3)
    leader.propose([b"d"])
    cluster.nodes[1].settle()
    (snapshot,) = [message for message in cluster.nodes[1].outbox if message.kind is MessageKind.SNAPSHOT]
    if is_delivered:
        cluster[3].step(snapshot)
    cluster.settle()
    leader.report_snapshot(3, ok=True)

    leader.step(Message(MessageKind.APPEND_RESPONSE, to=1, sender=3, term=leader.term, index=index))
    cluster.cut = set()
    leader.tick()
    sent = [message.kind for message in cluster.settle()]
    assert sent.count(MessageKind.SNAPSHOT) == (0 if is_delivered else 1)
    assert cluster[3].applied == leader.last_index


@pytest.mark.parametrize("is_delivered", [True, False])
def test_delayed_refusal_of_a_new_member_repeats_only_a_lost_snapshot(is_delivered):
    cluster = Cluster(3)
    cluster.nodes[3].disk.conf = ConfState()
    cluster.nodes[3].start()
    cluster.cut = {3}
    cluster.elect(1)
    leader = cluster[1]
    refusal = Message(MessageKind.APPEND_RESPONSE, to=1, sender=3, term=leader.term, reject=True, needs_snapshot=True)
    leader.step(refusal)
    cluster.nodes[1].settle()
    (snapshot,) = cluster.nodes[1].outbox
    if is_delivered:
        cluster[3].step(snapshot)
    cluster.settle()
    leader.report_snapshot(3, ok=True)

    leader.step(refusal)
    cluster.cut = set()
    leader.tick()
    sent = [message.kind for message in cluster.settle()]
    assert sent.count(MessageKind.SNAPSHOT) == (0 if is_delivered else 1)
    assert cluster[3].applied == leader.last_index


def refused_append(*, is_new):
    """A cluster whose member 3 needs a snapshot, and that member's refusal at the snapshot's index."""
    cluster = Cluster(3)
    if is_new:
        cluster.nodes[3].disk.conf = ConfState()
        cluster.nodes[3].start()
    cluster.cut = {3}
    cluster.elect(1)
    meta = cluster[1].snapshot_meta()
    cluster.nodes[1].compact(meta.index)
    append = Message(MessageKind.APPEND, to=3, sender=1, term=meta.term, index=meta.index, log_term=meta.term)
    return cluster, response(cluster, append)


def response(cluster, message):
    node = cluster.nodes[message.to]
    node.raft.step(Message.decode(message.encode()))
    node.settle()
    (sent,) = node.outbox
    node.outbox.clear()
    return sent


def sent_after_heartbeat(cluster):
    cluster[1].tick()
    cluster.settle()
    return response(cluster, Message(MessageKind.HEARTBEAT_RESPONSE, to=1, sender=3, term=cluster[1].term))


@pytest.mark.parametrize("lost_snapshots", [0, 1, 2])
@pytest.mark.parametrize("is_new", [True, False])
def test_refusal_that_a_snapshot_has_overtaken_causes_no_second_transfer(is_new, lost_snapshots):
    cluster, refusal = refused_append(is_new=is_new)
    leader, snapshot = cluster[1], sent_after_heartbeat(cluster)
    for _ in range(lost_snapshots):
        leader.report_snapshot(3, ok=True)
        refusal = response(cluster, sent_after_heartbeat(cluster))
        snapshot = response(cluster, refusal)
    assert not response(cluster, snapshot).reject
    leader.report_snapshot(3, ok=True)

    leader.step(refusal)
    cluster.cut = set()
    leader.propose([b"a"])
    leader.tick()
    assert MessageKind.SNAPSHOT not in [message.kind for message in cluster.settle()]
    assert cluster[3].applied == leader.last_index


@pytest.mark.parametrize("probes", [1, 2], ids=["with a write", "during a write"])
@pytest.mark.parametrize("is_new", [True, False])
def test_refusal_that_waits_for_the_disk_is_not_sent_after_a_snapshot(probes, is_new):
    """The leader would take a refusal at the snapshot's index for the loss of that snapshot."""
    cluster = Cluster(3)
    if is_new:
        cluster.nodes[3].disk.conf = ConfState()
        cluster.nodes[3].start()
    cluster.cut = {3}
    cluster.elect(1)
    follower, meta = cluster[3], cluster[1].snapshot_meta()
    probe = Message(MessageKind.APPEND, to=3, sender=1, term=meta.term, index=meta.index, log_term=meta.term)
    sent = []
    for message in [*[probe] * probes, Message(MessageKind.SNAPSHOT, to=3, sender=1, term=meta.term, snapshot=meta)]:
        follower.step(message)
        ready = follower.ready()
        sent += ready.messages_after_persist
    follower.persisted(ready.number)
    sent += follower.ready().messages
    assert [(message.index, message.reject) for message in sent] == [(meta.index, False)]


def test_initial_tick_advance_leaves_time_to_hear_a_leader() -> None:
    """etcd's --initial-election-tick-advance: before its start, a member could not receive a heartbeat anyway."""
    cluster = Cluster(3)
    for node in cluster.nodes.values():
        node.raft.skip(8)
    cluster.tick(1)
    assert leaders(cluster) == []
    cluster.tick(12)
    assert len(leaders(cluster)) == 1
    (leader,) = leaders(cluster)
    term = cluster[leader].term
    for node in cluster.nodes.values():
        node.raft.skip(1_000)  # there is a leader: nothing is skipped
    cluster.tick(3)
    assert leaders(cluster) == [leader]
    assert cluster[leader].term == term


@pytest.mark.parametrize(
    ("kind", "name", "value", "flags", "hint"),
    [
        (MessageKind.APPEND, "no_ack", True, 2, 0),
        (MessageKind.APPEND, "leader_durable", 7, 0, 7),
        (MessageKind.APPEND_RESPONSE, "needs_snapshot", True, 2, 0),
        (MessageKind.VOTE, "transfer", True, 2, 0),
    ],
)
def test_message_aliases_use_the_released_wire_format(kind, name, value, flags, hint) -> None:
    released = struct.pack(">BBBQQQQQQQII", 1, kind, flags, 2, 1, 0, 0, 0, 0, hint, 0, 0)
    assert Message(kind, to=2, sender=1, **{name: value}).encode() == released
    assert getattr(Message.decode(released), name) == value


def test_commit_that_advances_while_a_membership_change_is_written_leaves_nothing_ready() -> None:
    """A member takes Readys until there are none, so an endless series would block its loop."""
    cluster = Cluster(3)
    cluster.elect(1)
    raft = cluster[2]
    term, last = raft.term, raft.last_index

    def receive(kind, **fields):
        raft.step(Message(kind, to=2, sender=1, term=term, **fields))

    entries = [
        Entry(term, last + 1, EntryKind.CONFIG, ConfChange().encode()),
        Entry(term, last + 2, EntryKind.NORMAL, b""),
    ]
    receive(MessageKind.APPEND, index=last, log_term=term, commit=last + 1, entries=entries)
    write = raft.ready()
    receive(MessageKind.HEARTBEAT, commit=last + 2)
    raft.persisted(write.number)
    assert list(raft.ready().committed) == entries
    assert not raft.has_ready()
