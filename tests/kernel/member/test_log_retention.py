"""A leader keeps its log for members that are catching up, within bounds."""

from random import Random

import pytest

from trimaran.member.base.config import MemberConfig
from trimaran.member.parts import replication
from trimaran.member.parts.replication import LocalLog
from trimaran.order import ConfState, HardState
from trimaran.raft import Config, Message, MessageKind, Raft
from trimaran.state.machine import Machine
from trimaran.state.membership import MemberInfo
from trimaran_memory.state import MemoryState

CONFIG = MemberConfig(snapshot_count=10, catch_up_entries=2)


class Leader:
    """Member 1 leads, member 2 acknowledges everything, and member 3 is behind."""

    def __init__(self):
        conf = ConfState(voters=(1, 2, 3))
        self.machine = Machine(MemoryState())
        self.machine.bootstrap([MemberInfo(n, f"m{n}", ()) for n in conf.voters], 1)
        self.raft = Raft(
            Config(id=1, pre_vote=False),
            hard_state=HardState(),
            log_start=(0, 0),
            entries=(),
            conf=conf,
            applied=0,
            random=Random(1),
        )
        self.log = LocalLog(self.raft, CONFIG)
        self.snapshots = []
        self.raft.campaign()
        self.settle()
        self.receive(MessageKind.VOTE_RESPONSE, 2)

    def receive(self, kind, sender, **fields):
        self.raft.step(Message(kind, to=1, sender=sender, term=1, **fields))
        self.settle()

    def settle(self):
        while self.raft.has_ready():
            ready = self.raft.ready()
            self.log.log_written(sum(len(entry.data) for entry in ready.entries))
            self.raft.persisted(ready.number)
            self.snapshots += [each.snapshot.index for each in ready.messages if each.snapshot is not None]
            if ready.committed:
                self.raft.applied_to(ready.committed[-1].index)

    def write(self, count, data=b"x"):
        for _ in range(count):
            self.raft.propose([data])
            self.settle()
            self.receive(MessageKind.APPEND_RESPONSE, 2, index=self.raft.last_index)
            self.machine.applied_index = self.raft.applied
            if due := self.log.truncation_due(self.machine):
                self.log.truncate(due[0])

    def pass_time(self, ticks, responding):
        for _ in range(ticks):
            self.raft.tick()
            for member in responding:
                self.receive(MessageKind.HEARTBEAT_RESPONSE, member)


@pytest.fixture
def sending():
    """A leader that has begun to send a snapshot to member 3."""
    leader = Leader()
    leader.write(30)
    leader.pass_time(1, (2, 3))
    assert leader.snapshots == [31]
    return leader


def test_log_is_kept_from_the_transfer_until_the_member_has_caught_up(sending):
    sending.pass_time(30, (2,))  # the transfer may leave no bandwidth for heartbeats
    sending.write(100)
    sending.raft.report_snapshot(3, True)
    sending.pass_time(30, (2, 3))
    sending.write(100)  # while it installs the snapshot
    sending.receive(MessageKind.APPEND_RESPONSE, 3, index=31)
    sending.write(100)
    assert sending.raft.first_index <= 32
    sending.receive(MessageKind.APPEND_RESPONSE, 3, index=sending.raft.last_index)
    sending.write(1)
    assert sending.raft.first_index > 320
    assert sending.snapshots == [31]


def test_log_is_not_kept_for_a_member_that_is_silent(sending):
    sending.raft.report_snapshot(3, True)
    sending.pass_time(30, (2,))
    sending.write(100)
    assert sending.raft.first_index > 100


def test_log_is_not_kept_on_a_nearly_full_disk(sending):
    sending.log.is_disk_low = True
    sending.write(100)
    assert sending.raft.first_index > 100


@pytest.mark.parametrize(("bound", "limit"), [("KEPT_ENTRIES_MAX", 50), ("KEPT_BYTES_MAX", 500)])
def test_kept_log_is_bounded(sending, monkeypatch, bound, limit):
    monkeypatch.setattr(replication, bound, limit)
    for _ in range(200):
        sending.write(1, bytes(10))
        assert sending.raft.last_index - sending.raft.first_index < 51


@pytest.fixture
def alone():
    """The log of a store with one member, whose reader has nothing yet."""
    leader = Leader()
    leader.machine = Machine(MemoryState())
    leader.machine.bootstrap([MemberInfo(1, "m1", ())], 1)
    leader.log.unread_after = 0
    leader.pass_time(30, responding=[2])  # so the log is not kept for member 3
    return leader


def test_lone_member_truncates_only_what_its_reader_has(alone):
    alone.write(30)
    assert alone.raft.first_index == 1
    alone.log.unread_after = 20
    alone.write(30)
    assert alone.raft.first_index == 21


@pytest.mark.parametrize("bound", ["UNREAD_BYTES_MAX", "UNREAD_ENTRIES_MAX"])
def test_log_does_not_grow_for_a_reader_that_has_stopped(alone, bound, monkeypatch):
    monkeypatch.setattr(replication, bound, 25)
    for _ in range(100):
        alone.write(1)
        assert alone.raft.last_index - alone.raft.first_index <= 26


def test_log_is_not_kept_for_a_reader_on_a_nearly_full_disk(alone):
    alone.log.is_disk_low = True
    alone.write(30)
    assert alone.raft.first_index > 15
