"""One member's responses to maintenance, health, cluster and auth requests."""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from typing import Any

import pytest

from tests.kernel.member.plain import PlainMember, serve
from trimaran.api import errors
from trimaran.api.errors import StatusCode
from trimaran.api.messages import (
    AlarmRequest,
    CompactionRequest,
    DefragmentRequest,
    DeleteRangeRequest,
    HashKVRequest,
    HashRequest,
    HealthCheckRequest,
    HealthListRequest,
    MemberListRequest,
    MoveLeaderRequest,
    PutRequest,
    SnapshotRequest,
    StatusRequest,
)
from trimaran.member.base.config import MemberConfig
from trimaran.runtime.storage.wrappers import NO_WRAPPERS
from trimaran.state.version import VERSIONS

PUT = "/etcdserverpb.KV/Put"
COMPACT = "/etcdserverpb.KV/Compact"
MAINTENANCE = "/etcdserverpb.Maintenance/"
AUTH = "/etcdserverpb.Auth/"


class Spool:
    """A snapshot whose reads finish when the test says so."""

    def __init__(self, content: bytes) -> None:
        self.size = len(content)
        self.content = content
        self.asked: list[Callable[[], None]] = []
        self.closed = 0

    def read(self, size: int, done: Callable[[bytes | Exception], None]) -> None:
        assert not self.closed
        part, self.content = self.content[:size], self.content[size:]
        self.asked.append(lambda: done(part))

    def close(self) -> None:
        self.closed += 1

    def serve(self) -> None:
        while self.asked:
            self.asked.pop(0)()


class Port:
    """A state store whose long-running work ends when the test says so."""

    wrappers = NO_WRAPPERS

    def __init__(self) -> None:
        self.defragments: list[Callable[[Exception | None], None]] = []
        self.snapshots: list[Callable[[Any], None]] = []

    def defragment(self, done: Callable[[Exception | None], None]) -> None:
        self.defragments.append(done)

    def spool(self, write: Any, done: Callable[[Any], None]) -> None:
        self.snapshots.append(done)


@pytest.fixture
def plain() -> PlainMember:
    return PlainMember()


@pytest.fixture
def port(plain: PlainMember) -> Port:
    port = Port()
    serve(plain, port)
    return port


def test_status_reports_sizes_indices_and_quota() -> None:
    plain = PlainMember(MemberConfig(quota_bytes=12_345))
    plain.pipeline.api_version = "3.6.0"
    plain.member.measured(8_000, 3_000)
    plain.call(PUT, PutRequest(key=b"k"))
    plain.member.measured(8_000, 3_000)
    status = plain.call(MAINTENANCE + "Status", StatusRequest())
    member = plain.member
    assert (status.dbSize, status.dbSizeInUse, status.dbSizeQuota) == (8_000, 3_000, 12_345)
    assert (status.leader, status.raftTerm) == (member.id, member.consensus.term)
    assert status.raftIndex == status.raftAppliedIndex == member.machine.applied_index
    assert (status.version, status.storageVersion, status.isLearner) == ("3.6.0", str(VERSIONS[-1]), False)
    assert not status.errors
    assert (status.header.revision, status.header.member_id) == (2, member.id)


def test_status_names_alarms_as_etcd_prints_them_and_unknown_ones_by_number(plain: PlainMember) -> None:
    """etcd v3rpc/maintenance.go: the AlarmMember as Go prints it. A client may raise an alarm of any number."""
    for alarm in (1, 77):
        plain.call(MAINTENANCE + "Alarm", AlarmRequest(action=AlarmRequest.ACTIVATE, memberID=5, alarm=alarm))
    status = plain.call(MAINTENANCE + "Status", StatusRequest())
    assert list(status.errors) == ["memberID:5 alarm:NOSPACE", "memberID:5 alarm:77"]


def test_status_reports_a_missing_leader() -> None:
    plain = PlainMember(elect=False)
    status = plain.call(MAINTENANCE + "Status", StatusRequest())
    assert list(status.errors) == [errors.NoLeader.text]


def test_alarms_are_read_after_what_was_acknowledged(plain: PlainMember) -> None:
    """etcd, too, writes the request to its log."""
    raised = plain.start(MAINTENANCE + "Alarm", AlarmRequest(action=AlarmRequest.ACTIVATE, memberID=5, alarm=2))
    plain.settle()
    assert raised.answer.alarms[0].alarm == 2
    lonely = PlainMember(elect=False)
    asked = lonely.start(MAINTENANCE + "Alarm", AlarmRequest(action=AlarmRequest.GET))
    lonely.settle()
    assert asked.status is None, "nobody leads: what this member knows may be old"


def test_defragment_responds_without_a_header_or_reports_its_error(plain: PlainMember, port: Port) -> None:
    """etcd v3rpc/maintenance.go: DefragmentResponse has no header."""
    done = plain.start(MAINTENANCE + "Defragment", DefragmentRequest())
    failed = plain.start(MAINTENANCE + "Defragment", DefragmentRequest())
    assert done.status is None
    port.defragments.pop(0)(None)
    assert not done.answer.HasField("header")
    port.defragments.pop(0)(OSError("no space left"))
    assert failed.status == (
        int(StatusCode.UNKNOWN),
        "defragmentation failed and changed nothing: no space left",
    )


def test_a_snapshot_waits_for_its_reader_and_is_closed_at_its_end(plain: PlainMember, port: Port) -> None:
    call = plain.start(MAINTENANCE + "Snapshot", SnapshotRequest())
    call.room = 2
    content = bytes(range(256)) * 512  # four chunks
    spool = Spool(content)
    port.snapshots.pop()(spool)
    spool.serve()
    assert len(call.sent) == 2, "the third is not even read before there is room"
    call.drain()
    spool.serve()
    assert b"".join(each.blob for each in call.messages[:-1]) == content
    assert [each.remaining_bytes for each in call.messages] == [98_304, 65_536, 32_768, 0, 0]
    assert call.messages[-1].blob == hashlib.sha256(content).digest()
    assert call.status == (0, "")
    assert spool.closed == 1


def test_abandoned_snapshot_is_closed(plain: PlainMember, port: Port) -> None:
    early = plain.start(MAINTENANCE + "Snapshot", SnapshotRequest())
    early.cancel()
    late = Spool(b"x" * 100)
    port.snapshots.pop()(late)
    assert late.closed == 1

    halfway = plain.start(MAINTENANCE + "Snapshot", SnapshotRequest())
    halfway.room = 1
    spool = Spool(b"x" * 100_000)
    port.snapshots.pop()(spool)
    spool.serve()
    halfway.cancel()
    assert spool.closed == 1
    assert early.sent == []
    assert len(halfway.sent) == 1


def test_failed_snapshot_reports_the_cause(plain: PlainMember, port: Port) -> None:
    taken = plain.start(MAINTENANCE + "Snapshot", SnapshotRequest())
    port.snapshots.pop()(OSError("no space left"))
    assert taken.status == (int(StatusCode.UNKNOWN), "snapshot failed: no space left")
    cut = plain.start(MAINTENANCE + "Snapshot", SnapshotRequest())
    spool = Spool(b"")
    spool.size = 10
    port.snapshots.pop()(spool)
    spool.serve()
    assert cut.status is not None
    assert cut.status[0] == int(StatusCode.UNKNOWN)
    assert spool.closed == 1


def test_hashes_of_one_history_are_equal_and_another_value_changes_them() -> None:
    def hashes(last: bytes) -> tuple[int, int]:
        plain = PlainMember()
        for value in (b"1", b"2", last):
            plain.call(PUT, PutRequest(key=b"k", value=value))
        kv = plain.call(MAINTENANCE + "HashKV", HashKVRequest())
        assert (kv.hash_revision, kv.compact_revision, kv.header.revision) == (4, -1, 4)
        return kv.hash, plain.call(MAINTENANCE + "Hash", HashRequest()).hash

    first, again, other = hashes(b"3"), hashes(b"3"), hashes(b"4")
    assert first == again
    assert first[0] != other[0]
    assert first[1] != other[1]


def test_a_hash_of_a_compacted_or_future_revision_is_refused(plain: PlainMember) -> None:
    for n in range(5):
        plain.call(PUT, PutRequest(key=b"k", value=b"%d" % n))
    plain.call(COMPACT, CompactionRequest(revision=4))
    refused = [plain.fails(MAINTENANCE + "HashKV", HashKVRequest(revision=revision)) for revision in (3, 7)]
    assert [text for _, text in refused] == [errors.Compacted.text, errors.FutureRev.text]


def test_hash_restarts_on_the_new_history_after_a_compaction(plain: PlainMember) -> None:
    for n in range(4_500):
        plain.start(PUT, PutRequest(key=b"%d" % (n % 10)))
    plain.settle()
    asked = plain.start(MAINTENANCE + "HashKV", HashKVRequest(revision=4_000))
    assert asked.status is None, "one slice is not the whole"
    plain.call(COMPACT, CompactionRequest(revision=3_000))
    assert asked.answer.compact_revision == 3_000
    assert asked.answer.hash == plain.call(MAINTENANCE + "HashKV", HashKVRequest(revision=4_000)).hash


def test_a_physical_compaction_waits_for_its_batch_to_be_committed(plain: PlainMember) -> None:
    """etcd v3_server.go Compact: the backend is committed before the response."""
    for n in range(10):
        plain.call(PUT, PutRequest(key=b"k", value=b"%d" % n))
    plain.call(PUT, PutRequest(key=b"gone"))
    plain.call("/etcdserverpb.KV/DeleteRange", DeleteRangeRequest(key=b"gone"))
    member = plain.member
    batches: list[Any] = []
    # The state store's disk is slow: batches are taken, but not committed yet.
    plain.commit = lambda: batches.append(member.take_batch()) if member.unsaved else None  # type: ignore[method-assign]
    asked = plain.start(COMPACT, CompactionRequest(revision=10, physical=True))
    plain.settle()
    plain.run(1.0)
    assert member.store.finished_compact_revision == 10
    assert asked.status is None
    assert batches
    for batch in batches:
        plain.store.commit(batch)
        member.batch_committed(batch)
    plain.run(1.0)
    assert asked.answer.header.revision == 13


def test_only_the_leader_moves_leadership_and_only_to_members(plain: PlainMember) -> None:
    path = MAINTENANCE + "MoveLeader"
    assert not plain.call(path, MoveLeaderRequest(targetID=plain.member.id)).HasField("header")
    assert plain.fails(path, MoveLeaderRequest(targetID=5))[1] == errors.BadLeaderTransferee.text
    follower = PlainMember(elect=False)
    assert follower.fails(path, MoveLeaderRequest(targetID=follower.member.id))[1] == errors.NotLeader.text


def test_health_is_checked_by_service() -> None:
    plain = PlainMember(elect=False)
    check = "/grpc.health.v1.Health/Check"
    assert plain.call(check, HealthCheckRequest()).status == 1, "alive, though there is no leader"
    plain.raft.campaign()
    plain.settle()
    assert plain.call(check, HealthCheckRequest(service="etcdserverpb.Watch")).status == 1
    assert plain.fails(check, HealthCheckRequest(service="nobody")) == (int(StatusCode.NOT_FOUND), "unknown service")
    listed = plain.call("/grpc.health.v1.Health/List", HealthListRequest()).statuses
    assert {name: each.status for name, each in listed.items()} == dict.fromkeys(
        ("", "etcdserverpb.KV", "etcdserverpb.Lease", "etcdserverpb.Watch"), 1
    )
    plain.member.stop(errors.Stopped())
    assert plain.call(check, HealthCheckRequest()).status == 2


def test_members_are_listed_without_a_revision(plain: PlainMember) -> None:
    """etcd v3rpc/member.go: the header has no revision."""
    path = "/etcdserverpb.Cluster/"
    listed = plain.call(path + "MemberList", MemberListRequest(linearizable=True))
    assert [list(each.peerURLs) for each in listed.members] == [["http://localhost:2380"]]
    assert (listed.header.revision, listed.header.member_id) == (0, plain.member.id)
