"""Received snapshots, while Raft decides whether it needs them."""

from __future__ import annotations

from io import BytesIO
from typing import BinaryIO

from tests.kernel.raft.network import single
from trimaran.raft import ConfState, Entry, EntryKind, Message, MessageKind, Raft, SnapshotMeta
from trimaran.runtime.cluster.offers import Offers

CONF = ConfState((1, 2))


class Arrived:
    """A received snapshot; its file is closed once it is no longer needed."""

    def __init__(self, index: int) -> None:
        self.meta = SnapshotMeta(index, 1, CONF)
        self.message = Message(MessageKind.SNAPSHOT, to=2, sender=1, term=1, snapshot=self.meta)
        self.file: BinaryIO = BytesIO()

    def close(self) -> None:
        self.file.close()


def follower() -> Raft:
    return single(2, conf=CONF).raft


def test_a_newer_snapshot_that_raft_does_not_need_leaves_the_one_it_does() -> None:
    """The entries between the two arrived as messages, before a slow disk could install the first snapshot."""
    raft = follower()
    offers = Offers(raft, raft.step)
    first, second = Arrived(10), Arrived(12)
    offers.offer(first)
    entries = [Entry(1, index, EntryKind.NORMAL, b"") for index in (11, 12)]
    raft.step(Message(MessageKind.APPEND, to=2, sender=1, term=1, index=10, log_term=1, commit=12, entries=entries))
    offers.offer(second)
    assert second.file.closed
    assert offers.claim(first.meta) is first
    assert not first.file.closed


def test_a_newer_snapshot_takes_the_place_of_one_that_was_not_claimed() -> None:
    raft = follower()
    offers = Offers(raft, raft.step)
    first, second, older = Arrived(10), Arrived(12), Arrived(11)
    for arrived in (first, second, older):
        offers.offer(arrived)
    assert first.file.closed
    assert older.file.closed
    assert offers.claim(second.meta) is second
