"""Calls that stay open: however they end, they get one status, and the member keeps nothing of them."""

from __future__ import annotations

import gc
import weakref
from typing import Any

import pytest

from tests.kernel.member.plain import PlainCall, PlainMember
from trimaran.api import errors
from trimaran.api.errors import StatusCode
from trimaran.api.messages import (
    CampaignRequest,
    HealthCheckRequest,
    LeaderRequest,
    LeaseGrantRequest,
    LeaseKeepAliveRequest,
    LockRequest,
    PutRequest,
    RangeRequest,
    WatchCancelRequest,
    WatchCreateRequest,
    WatchProgressRequest,
    WatchRequest,
)
from trimaran.member.base.condition import Event
from trimaran.member.base.timers import Timers
from trimaran.member.member import NO_LEADER_ELECTIONS, PIECES_PER_TURN
from trimaran_server.services import watch as watch_module

PUT = "/etcdserverpb.KV/Put"
RANGE = "/etcdserverpb.KV/Range"
WATCH = "/etcdserverpb.Watch/Watch"
KEEP_ALIVE = "/etcdserverpb.Lease/LeaseKeepAlive"
LOCK = "/v3lockpb.Lock/Lock"
CAMPAIGN = "/v3electionpb.Election/Campaign"
OBSERVE = "/v3electionpb.Election/Observe"
HEALTH_WATCH = "/grpc.health.v1.Health/Watch"
NEEDS_LEADER = {"hasleader": "true"}
STOPPED = (int(StatusCode.UNAVAILABLE), errors.Stopped.text)


def create(**fields: Any) -> bytes:
    return WatchRequest(create_request=WatchCreateRequest(**fields)).SerializeToString()


def lose_leader(plain: PlainMember) -> None:
    """The member steps down, and cannot be elected again: its own vote never reaches the disk."""
    plain.disk = False
    plain.raft.step_down()
    plain.run(NO_LEADER_ELECTIONS * plain.member.config.election_s)


def lease(plain: PlainMember, ttl: int = 60) -> int:
    granted: int = plain.call("/etcdserverpb.Lease/LeaseGrant", LeaseGrantRequest(TTL=ttl)).ID
    return granted


def watchers(plain: PlainMember) -> int:
    return sum(plain.member.hub.counts)


def test_a_watch_that_asked_for_a_leader_ends_with_it_and_leaves_no_watcher() -> None:
    """etcd v3rpc/interceptor.go: the stream is cancelled."""
    plain = PlainMember()
    asked, asking = plain.stream(WATCH, NEEDS_LEADER)
    content, keeping = plain.stream(WATCH)
    asking.on_message(create(key=b"a"))
    keeping.on_message(create(key=b"a"))
    on_cancel = asked.on_cancel
    lose_leader(plain)
    assert asked.status == (int(StatusCode.UNAVAILABLE), errors.NoLeader.text)
    assert content.status is None
    assert watchers(plain) == 1
    on_cancel()  # a frontend may still report the cancellation: nothing is removed twice
    assert watchers(plain) == 1


def test_ended_stream_is_not_failed_when_the_leader_is_lost() -> None:
    plain = PlainMember()
    call, handler = plain.stream(KEEP_ALIVE, NEEDS_LEADER)
    handler.on_message(LeaseKeepAliveRequest(ID=lease(plain)).SerializeToString())
    handler.on_half_close()
    assert call.status == (0, "")
    lose_leader(plain)
    assert call.status == (0, "")


@pytest.mark.parametrize("end", ["cancel", "half-close", "bad message"])
def test_a_stream_that_has_ended_is_forgotten(end: str) -> None:
    plain = PlainMember()
    call, handler = plain.stream(KEEP_ALIVE, NEEDS_LEADER)
    gone = weakref.ref(call)
    if end == "cancel":
        call.cancel()
    elif end == "half-close":
        handler.on_half_close()
    else:
        handler.on_message(b"\xff")
        assert call.status is not None
        assert call.status[0] == int(StatusCode.INTERNAL)
    del call, handler
    gc.collect()
    assert gone() is None


def test_a_stopped_member_ends_every_call_that_waits() -> None:
    """A program that embeds the member has no connection that breaks: its waiting Lock must get an error."""
    plain = PlainMember()
    held = lease(plain)
    plain.call(LOCK, LockRequest(name=b"l", lease=held))
    plain.call(CAMPAIGN, CampaignRequest(name=b"e", lease=held, value=b"first"))
    other = lease(plain)
    waiting = [
        plain.start(LOCK, LockRequest(name=b"l", lease=other)),
        plain.start(CAMPAIGN, CampaignRequest(name=b"e", lease=other, value=b"second")),
        plain.start(OBSERVE, LeaderRequest(name=b"e")),
        plain.start(HEALTH_WATCH, HealthCheckRequest()),
        plain.stream(WATCH)[0],
        plain.stream(KEEP_ALIVE)[0],
    ]
    plain.settle()
    assert [call.status for call in waiting] == [None] * len(waiting)
    plain.member.stop(errors.Stopped())
    assert [call.status for call in waiting] == [STOPPED] * len(waiting)
    plain.member.stop(errors.Stopped())
    plain.run(1.0)
    assert watchers(plain) == 0


def test_sliced_read_fails_when_the_member_stops() -> None:
    plain = PlainMember()
    for n in range(1_500):
        plain.start(PUT, PutRequest(key=b"%d" % n))
    plain.settle()
    reading = plain.start(RANGE, RangeRequest(key=b"\0", range_end=b"\0"))
    assert reading.status is None, "one slice is not the whole"
    plain.member.stop(errors.Stopped())
    assert reading.status == STOPPED


def test_many_long_reads_share_the_turns() -> None:
    """One turn of the loop does a limited number of pieces of work, and every read gets its share."""
    plain = PlainMember()
    for n in range(2_500):
        plain.start(PUT, PutRequest(key=b"%d" % n))
    plain.settle()
    reads = [plain.start(RANGE, RangeRequest(key=b"\0", range_end=b"\0")) for _ in range(5 * PIECES_PER_TURN)]
    pieces = 0
    turns = 0
    while plain.member.background():
        turns += 1
    pieces = turns * PIECES_PER_TURN
    assert pieces >= 2 * len(reads)
    assert [read.answer.count for read in reads] == [2_500] * len(reads)


def test_renewals_wait_for_a_client_that_does_not_read() -> None:
    """Responses that the client does not read must not fill the memory."""
    plain = PlainMember()
    held = lease(plain)
    call, handler = plain.stream(KEEP_ALIVE)
    call.room = 3
    request = LeaseKeepAliveRequest(ID=held).SerializeToString()
    for _ in range(10):
        handler.on_message(request)
    handler.on_half_close()
    assert len(call.sent) == 3
    assert call.status is None
    call.drain()
    assert [answer.TTL for answer in call.messages] == [60] * 10
    assert call.status == (0, "")


def test_too_many_renewals_waiting_end_the_stream_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("trimaran_server.services.lease.RENEWALS_MAX", 4)
    plain = PlainMember()
    call, handler = plain.stream(KEEP_ALIVE)
    call.room = 1
    request = LeaseKeepAliveRequest(ID=lease(plain)).SerializeToString()
    for _ in range(12):
        handler.on_message(request)
    assert call.status == (int(StatusCode.RESOURCE_EXHAUSTED), errors.RequestTooManyRequests.text)
    call.drain()
    plain.run(1.0)
    assert len(call.sent) == 1


def test_client_that_never_reads_is_disconnected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watch_module, "CONTROLS_HELD_MAX", 20)
    plain = PlainMember()
    call, handler = plain.stream(WATCH)
    call.room = 5
    for n in range(100):
        handler.on_message(create(key=b"a", watch_id=n + 1))
        handler.on_message(WatchRequest(cancel_request=WatchCancelRequest(watch_id=n + 1)).SerializeToString())
    assert call.status == (int(StatusCode.RESOURCE_EXHAUSTED), errors.RequestTooManyRequests.text)
    assert len(call.sent) <= 26
    assert watchers(plain) == 0


def test_progress_is_answered_once_the_watch_it_waited_for_is_compacted_away() -> None:
    plain = PlainMember()
    for n in range(5):
        plain.call(PUT, PutRequest(key=b"a", value=b"%d" % n))
    call, handler = plain.stream(WATCH)
    handler.on_message(create(key=b"a", watch_id=1))
    handler.on_message(create(key=b"a", watch_id=2, start_revision=2))
    handler.on_message(WatchRequest(progress_request=WatchProgressRequest()).SerializeToString())
    plain.member.store.schedule_compaction(4)
    plain.settle()
    assert [(each.watch_id, each.canceled) for each in call.messages[2:]] == [(2, True), (-1, False)]


def test_health_watch_reports_changes_until_cancelled() -> None:
    """gRPC health checking protocol: the status now, then each change; an unknown service does not end the stream."""
    plain = PlainMember()
    call = plain.start(HEALTH_WATCH, HealthCheckRequest(service="etcdserverpb.KV"))
    unknown = plain.start(HEALTH_WATCH, HealthCheckRequest(service="nobody"))
    plain.run(2.0)
    plain.member.handle(Event.STOP)
    plain.run(2.0)
    assert [each.status for each in call.messages] == [1, 2]
    assert [each.status for each in unknown.messages] == [3]
    call.cancel()
    unknown.cancel()
    plain.run(2.0)
    assert len(call.sent) == 2
    assert plain.member.timers.next_due() == PlainMember().member.timers.next_due()


def test_cancelled_timer_releases_its_callback() -> None:
    """A stream closed long before its timer is due must not stay in memory until then."""

    class Owner:
        def due(self) -> None:
            raise AssertionError("cancelled")

    timers = Timers(0.0)
    owner = Owner()
    gone = weakref.ref(owner)
    timer = timers.call_after(600.0, owner.due)
    timer.cancel()
    del owner
    gc.collect()
    assert gone() is None
    timers.run(1_000.0)


def test_no_response_is_sent_after_a_call_has_ended() -> None:
    """A Lock is cancelled while its entry is written: its steps are closed, and the entry's result is dropped."""
    plain = PlainMember()
    held = lease(plain)
    plain.disk = False
    call = PlainCall(LOCK)
    plain.methods[LOCK].start(call, LockRequest(name=b"l", lease=held).SerializeToString())
    plain.settle()
    call.cancel()
    plain.disk = True
    plain.settle()
    assert call.sent == []
    assert call.status is None
