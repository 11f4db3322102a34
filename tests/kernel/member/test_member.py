"""A member's order of persist, apply and reply, its limits, and the requests that wait for a leader."""

from __future__ import annotations

import pytest

from tests.kernel.member.plain import PlainMember
from trimaran.api import errors
from trimaran.api.errors import StatusCode
from trimaran.api.messages import (
    AlarmRequest,
    AlarmType,
    CompactionRequest,
    DeleteRangeRequest,
    MemberListRequest,
    PutRequest,
    RangeRequest,
    StatusRequest,
)
from trimaran.member import member as member_module
from trimaran.member.base.config import CATCH_UP_ENTRIES, AutoCompactionMode, MemberConfig
from trimaran.member.parts import proposals
from trimaran_server.upkeep import auto_compaction

PUT = "/etcdserverpb.KV/Put"
RANGE = "/etcdserverpb.KV/Range"
COMPACT = "/etcdserverpb.KV/Compact"
ALARM = "/etcdserverpb.Maintenance/Alarm"


def put(key: bytes = b"k", value: bytes = b"v") -> PutRequest:
    return PutRequest(key=key, value=value)


def test_a_write_is_answered_when_it_is_durable_and_not_before() -> None:
    """docs/design.md, Order and durability."""
    plain = PlainMember()
    plain.disk = False
    call = plain.start(PUT, put())
    plain.settle()
    assert call.status is None
    assert plain.member.store.get(b"k") is None
    plain.disk = True
    plain.settle()
    assert call.answer.header.revision == 2


def test_proposals_during_a_write_share_the_next_write() -> None:
    plain = PlainMember()
    plain.disk = False
    first = plain.start(PUT, put(b"a"))
    plain.settle()
    others = [plain.start(PUT, put(b"%d" % n)) for n in range(5)]
    plain.settle()
    assert [len(write.entries) for write in plain.writes] == [1, 5]
    plain.disk = True
    plain.settle()
    assert [call.answer.header.revision for call in [first, *others]] == [2, 3, 4, 5, 6, 7]


def test_a_linearizable_read_runs_inside_the_call_on_a_member_that_leads_alone() -> None:
    plain = PlainMember()
    plain.call(PUT, put())
    call = plain.start(RANGE, RangeRequest(key=b"k"))
    assert call.answer.kvs[0].value == b"v"


def test_a_linearizable_read_sees_a_write_that_is_committed_and_not_applied() -> None:
    """etcd issue 7331: a read must see every acknowledged write, so it waits until all of them are applied."""
    plain = PlainMember(elect=False)
    read = plain.start(RANGE, RangeRequest(key=b"k"))
    plain.settle()
    assert read.status is None, "no leader yet, and no term's entry committed"
    plain.raft.campaign()
    plain.settle()
    plain.run(1.0)
    assert read.answer.count == 0


def test_a_serializable_read_needs_no_leader() -> None:
    plain = PlainMember(elect=False)
    assert plain.call(RANGE, RangeRequest(key=b"k", serializable=True)).count == 0


def test_proposals_wait_for_a_leader_and_time_out_without_one() -> None:
    plain = PlainMember(elect=False)
    early = plain.start(PUT, put(b"early"))
    plain.raft.campaign()
    plain.settle()
    assert early.answer.header.revision == 2

    alone = PlainMember(elect=False)
    alone.disk = False  # its vote for itself never becomes durable, so it never leads
    write = alone.start(PUT, put())
    read = alone.start(RANGE, RangeRequest(key=b"k"))
    alone.run(alone.member.config.request_timeout_s + 1)
    assert write.status == (int(StatusCode.UNAVAILABLE), errors.Timeout.text)
    assert read.status == (int(StatusCode.UNAVAILABLE), errors.Timeout.text)
    metrics = alone.member.metrics
    assert (metrics.proposals_failed, metrics.slow_read_indexes, metrics.read_indexes_failed) == (1, 1, 1)
    assert metrics.leader_changes == 0


def test_a_client_that_asks_for_a_leader_is_refused_without_one() -> None:
    plain = PlainMember(elect=False)
    call = plain.start(PUT, put(), {"hasleader": "true"})
    assert call.status == (int(StatusCode.UNAVAILABLE), errors.NoLeader.text)
    stream, _ = plain.stream("/etcdserverpb.Watch/Watch", {"hasleader": "true"})
    assert stream.status == (int(StatusCode.UNAVAILABLE), errors.NoLeader.text)


def test_stopped_member_fails_pending_and_later_requests() -> None:
    plain = PlainMember()
    plain.disk = False
    waiting = plain.start(PUT, put())
    plain.settle()
    plain.member.stop(errors.Stopped())
    assert waiting.status == (int(StatusCode.UNAVAILABLE), errors.Stopped.text)
    assert plain.fails(PUT, put())[1] == errors.Stopped.text


def test_oversized_request_is_refused() -> None:
    plain = PlainMember(MemberConfig(max_request_bytes=1000))
    assert plain.fails(PUT, put(value=bytes(1000))) == (int(StatusCode.INVALID_ARGUMENT), errors.RequestTooLarge.text)
    plain.call(PUT, put(value=bytes(900)))


def test_too_many_waiting_proposals_are_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(proposals, "PROPOSALS_MAX", 3)
    plain = PlainMember()
    plain.disk = False
    waiting = [plain.start(PUT, put()) for _ in range(3)]
    refused = plain.start(PUT, put())
    assert refused.status == (int(StatusCode.RESOURCE_EXHAUSTED), errors.RequestTooManyRequests.text)
    plain.disk = True
    plain.settle()
    assert all(call.status == (0, "") for call in waiting)
    plain.call(PUT, put())


def test_a_full_store_raises_the_alarm_and_refuses_writes_until_space_is_made_and_it_is_disarmed() -> None:
    """etcd's quota: docs "Space quota"; reads, deletes and compaction continue."""
    plain = PlainMember(MemberConfig(quota_bytes=10_000))
    logged: list[object] = []
    plain.member.host.warn = lambda event, **shown: logged.append((event, shown["quota_bytes"]))
    plain.member.measured(9_000, 9_000)
    assert plain.fails(PUT, put(value=bytes(1000))) == (int(StatusCode.RESOURCE_EXHAUSTED), errors.NoSpace.text)
    alarms = plain.call(ALARM, AlarmRequest(action=AlarmRequest.GET)).alarms
    assert [(alarm.memberID, alarm.alarm) for alarm in alarms] == [(plain.member.id, AlarmType.NOSPACE)]
    assert plain.fails(PUT, put())[1] == errors.NoSpace.text, "the alarm refuses even what would fit"
    assert logged == [("no_space", 10_000)]
    assert "NOSPACE" in plain.call("/etcdserverpb.Maintenance/Status", StatusRequest()).errors[0]
    plain.call("/etcdserverpb.KV/DeleteRange", DeleteRangeRequest(key=b"k"))

    plain.member.measured(9_000, 500)
    assert plain.fails(PUT, put())[1] == errors.NoSpace.text, "space alone does not disarm it"
    disarm = AlarmRequest(action=AlarmRequest.DEACTIVATE, memberID=plain.member.id, alarm=AlarmType.NOSPACE)
    plain.call(ALARM, disarm)
    plain.call(PUT, put())


def test_the_quota_counts_what_was_proposed_since_the_last_measurement() -> None:
    plain = PlainMember(MemberConfig(quota_bytes=3_000))
    plain.member.measured(0, 0)
    plain.call(PUT, put(b"a", bytes(1_500)))
    assert plain.fails(PUT, put(b"b", bytes(1_500)))[1] == errors.NoSpace.text


def test_a_physical_compaction_is_answered_when_the_records_are_gone() -> None:
    plain = PlainMember()
    for n in range(3_000):
        plain.start(PUT, put(b"k%d" % (n % 10)))
    plain.settle()
    call = plain.start(COMPACT, CompactionRequest(revision=2_900, physical=True))
    plain.member.pump()
    plain.run(1.0)
    assert call.status == (0, "")
    assert plain.member.store.finished_compact_revision == 2_900
    assert plain.fails(RANGE, RangeRequest(key=b"k1", revision=100))[1] == errors.Compacted.text


def test_log_is_truncated_after_snapshot_count_entries() -> None:
    plain = PlainMember(MemberConfig(snapshot_count=10))
    assert plain.member.replication.truncation_due(plain.member.machine) is None
    for n in range(CATCH_UP_ENTRIES + 20):
        plain.start(PUT, put(b"k%d" % (n % 10)))
    plain.settle()
    cut = plain.member.replication.truncation_due(plain.member.machine)
    assert cut is not None
    index, term = cut
    assert index == plain.machine.applied_index - CATCH_UP_ENTRIES
    assert term == plain.raft.term
    plain.member.replication.truncate(index)
    assert plain.raft.first_index == index + 1
    assert plain.member.replication.truncation_due(plain.member.machine) is None


def test_member_list_uses_etcds_ids() -> None:
    """etcd's default member and cluster id, which follow from http://localhost:2380 and the default token."""
    plain = PlainMember()
    answer = plain.call("/etcdserverpb.Cluster/MemberList", MemberListRequest(linearizable=True))
    assert answer.header.cluster_id == 0xCDF818194E3A8C32
    assert [member.ID for member in answer.members] == [0x8E9E05C52164694D]


def test_auto_compaction_by_revision_keeps_the_newest_revisions() -> None:
    plain = PlainMember(
        MemberConfig(auto_compaction_mode=AutoCompactionMode.REVISION, auto_compaction_retention=10, heartbeat_s=1.0)
    )
    auto_compaction.start(plain.member)
    for _ in range(50):
        plain.call(PUT, put())
    plain.run(299)
    assert plain.member.store.compact_revision == -1
    plain.run(2)
    assert plain.member.store.compact_revision == plain.member.store.revision - 10


def test_periodic_auto_compaction_keeps_the_retention_period() -> None:
    """Retention 100 s: no compaction for the first 100 s, then at the revision of 100 s ago."""
    plain = PlainMember(MemberConfig(auto_compaction_retention=100.0, heartbeat_s=1.0))
    auto_compaction.start(plain.member)
    revisions = {}
    for second in range(0, 250, 10):
        plain.call(PUT, put())
        revisions[second] = plain.member.store.revision
        plain.run(10)
        if second == 80:
            assert plain.member.store.compact_revision == -1
    compacted = plain.member.store.compact_revision
    assert revisions[80] <= compacted <= revisions[150]


def test_a_proposal_that_timed_out_is_not_kept_for_a_later_leader() -> None:
    """Memory does not keep it either: without a leader, such proposals would fill it."""
    plain = PlainMember(elect=False)
    plain.disk = False  # its vote for itself does not become durable yet, so it does not lead
    first = plain.start(PUT, put(b"first"))
    plain.run(plain.member.config.request_timeout_s - 1)
    second = plain.start(PUT, put(b"second"))
    plain.run(2.0)
    assert first.status == (int(StatusCode.UNAVAILABLE), errors.Timeout.text)
    plain.disk = True
    plain.raft.campaign()
    plain.settle()
    assert second.answer.header.revision == 2
    assert plain.call(RANGE, RangeRequest(key=b"first")).count == 0


def test_pending_proposal_bytes_are_bounded_and_released(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(proposals, "PROPOSAL_BYTES_MAX", 10_000)
    plain = PlainMember()
    for _ in range(3):
        plain.disk = False
        calls = [plain.start(PUT, PutRequest(key=b"k", value=b"v" * 3_000)) for _ in range(5)]
        plain.disk = True
        plain.settle()
        refused = [call.status for call in calls if call.status != (0, "")]
        assert refused == [(int(StatusCode.RESOURCE_EXHAUSTED), errors.RequestTooManyRequests.text)]


def test_a_stopped_member_refuses_reads_too() -> None:
    plain = PlainMember()
    plain.member.stop(errors.Stopped())
    assert plain.fails(RANGE, RangeRequest(key=b"k"))[1] == errors.Stopped.text


def test_a_write_that_would_just_fill_the_quota_is_refused() -> None:
    """etcd server/storage/quota.go: the free space must be larger than the request."""
    plain = PlainMember(MemberConfig(quota_bytes=100_000))
    cost = 256 + len(b"k")
    plain.member.measured(100_000, 100_000 - cost)
    assert plain.fails(PUT, PutRequest(key=b"k"))[1] == errors.NoSpace.text
    plain.settle()
    assert plain.machine.alarms.no_space


def test_log_loaded_at_restart_counts_towards_the_limit() -> None:
    plain = PlainMember()
    plain.call(PUT, PutRequest(key=b"k", value=b"v" * 1_000))
    again = member_module.Member(MemberConfig(), plain.raft, plain.machine, random=plain.member.random, now=plain.now)
    assert again.replication.size_bytes > 1_000
