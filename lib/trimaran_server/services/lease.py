"""Lease: grant, revoke, keep alive, look up.

Grants and revocations go through the log. Renewals do not: they move a deadline that only the leader keeps (renewals.py).
Source: etcd server/etcdserver/api/v3rpc/lease.go and server/lease/lessor.go (behaviour).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Generator, Mapping
from functools import partial
from typing import Any, Final

from trimaran.api import errors
from trimaran.api.errors import ApiError
from trimaran.api.messages import (
    LeaseGrantRequest,
    LeaseLeasesRequest,
    LeaseRevokeRequest,
    LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
)
from trimaran.api.wire import varint
from trimaran.member.base.steps import Steps, Wait
from trimaran.member.base.timers import Timer
from trimaran.member.member import Member
from trimaran.member.parts.peer_rpc_codec import PeerMethod
from trimaran.member.waits import ask_any_leader, become_current, later, serve_peers
from trimaran.mvcc.pace import KEYS_PER_DELETION
from trimaran.state.cost import LEASE_OVERHEAD
from trimaran.state.entry import Kind
from trimaran.state.leases import prepare_grant
from trimaran.state.machine import ApplyResult
from trimaran_server.pipeline.call import ServedCall
from trimaran_server.pipeline.long_calls import Open, run_for, when_current
from trimaran_server.pipeline.pipeline import Handler
from trimaran_server.services.renewals import Primary as Primary
from trimaran_server.services.renewals import Renewals, lead

SERVICE: Final = "/etcdserverpb.Lease/"
#: Renewals that may wait on one stream.
RENEWALS_MAX = 10_000
#: How long responses wait behind a renewal of another lease that has no result yet.
_IN_ORDER_S: Final = 0.3


def handlers(member: Member) -> Mapping[str, Handler]:
    service = LeaseService(member)
    primary, renewals = Primary(member), Renewals(member)
    serve_peers(member, PeerMethod.LEASE_TIME_TO_LIVE, partial(_time_to_live_at_leader, member))
    named: dict[str, Handler] = {
        "LeaseGrant": service.grant,
        "LeaseRevoke": service.revoke,
        "LeaseTimeToLive": service.time_to_live,
        "LeaseLeases": service.leases,
        "LeaseKeepAlive": lambda call: KeepAliveStream(member, call, primary, renewals),
    }
    return {SERVICE + name: handle for name, handle in named.items()}


class LeaseService:
    def __init__(self, member: Member) -> None:
        self._member = member

    def grant(self, call: ServedCall, request: LeaseGrantRequest) -> None:
        member = self._member
        decided = prepare_grant(request, member.config.min_lease_ttl_s, member.random.getrandbits(63))
        call.note("ID", str(decided.ID))
        call.propose(Kind.LEASE_GRANT, decided.SerializeToString(), LEASE_OVERHEAD, partial(_granted, call, decided.ID))

    def revoke(self, call: ServedCall, request: LeaseRevokeRequest) -> None:
        keys = self._member.machine.lessor.key_count(request.ID) * KEYS_PER_DELETION
        call.propose(Kind.LEASE_REVOKE, request.SerializeToString(), 0, None, keys)

    def time_to_live(self, call: ServedCall, request: LeaseTimeToLiveRequest) -> None:
        run_for(call, self._time_to_live(call, request))

    def _time_to_live(self, call: ServedCall, request: LeaseTimeToLiveRequest) -> Steps:
        member = self._member
        if member.overdue_leases.includes(request.ID):
            yield from _without_overdue(member)
        body = yield from ask_any_leader(member, PeerMethod.LEASE_TIME_TO_LIVE, request.SerializeToString())
        header = member.header(member.store.revision)  # at a later revision, the lease may be gone
        if request.keys:
            yield from _require_readable_keys(call, body)
        call.reply(header + body)

    def leases(self, call: ServedCall, _request: LeaseLeasesRequest) -> None:
        when_current(call, partial(run_for, call, self._leases(call)))

    def _leases(self, call: ServedCall) -> Steps:
        member = self._member
        if member.overdue_leases.has_any():
            yield from _without_overdue(member)
        if call.is_identified:
            yield from call.require_readable(member.machine.lessor.leased_keys)
        call.reply(member.header(member.store.revision) + member.lease_timers.leases_body())


def _require_readable_keys(call: ServedCall, body: bytes) -> Steps:
    """Check the keys in the leader's response, against permissions that are at least as new. Raises ApiError."""
    yield from become_current(call.member)
    call.confirm()
    if call.is_identified:
        keys = list(LeaseTimeToLiveResponse.FromString(body).keys)
        yield from call.require_readable(partial(iter, [keys]))


def _without_overdue(member: Member) -> Steps:
    """Wait until the leases that are overdue now have ended. Raises ApiError."""
    error: ApiError | None = yield partial(member.overdue_leases.wait, None)
    if error is not None:
        raise error


def _granted(call: ServedCall, lease_id: int, result: ApplyResult) -> None:
    if result.error is None:
        _note_client(call, lease_id, False)
    call.respond(result)


def _note_client(call: ServedCall, lease_id: int, is_renewal: bool) -> None:
    lease = call.member.machine.lessor.get(lease_id)
    if lease is not None:
        lease.client = (call.address, call.user, is_renewal, call.member.timers.now)


def _time_to_live_at_leader(member: Member, body: bytes) -> Generator[Wait, Any, bytes]:
    request = LeaseTimeToLiveRequest.FromString(body)
    yield from lead(member)
    while not member.lease_timers.primary:  # newly elected: its first entry is not applied yet
        yield later(member, 0.0)
        yield from lead(member)
    return member.lease_timers.time_to_live_body(request, member.elapsed_time.left_s)


class _Renewal:
    """`header` is made before the lease is renewed: a response must not name a revision at which it was already gone."""

    def __init__(self, stream: KeepAliveStream, lease_id: int, header: bytes) -> None:
        self.stream = stream
        self.lease_id = lease_id
        self.header = header
        self.ttl = -1

    def ended(self, result: int | ApiError) -> None:
        self.stream.renewed(self, result)


class KeepAliveStream:
    """One LeaseKeepAlive call: one response per request, in order for each lease. TTL 0 means that the lease does not exist.

    Each renewal starts when it arrives. Its response waits for the earlier ones, and for the client to read. But one that
    waits for the log must not cost the client its other leases, so their responses overtake it after a moment.
    """

    def __init__(self, member: Member, call: ServedCall, primary: Primary, renewals: Renewals) -> None:
        self._member = member
        self._call = call
        self._primary = primary
        self._renewals = renewals
        self._open = Open(call, self._release, needs_state=False)
        self._waiting: deque[_Renewal] = deque()
        self._is_full = False
        self._half_closed = False
        self._overtaking: Timer | None = None

    def handle(self, lease_id: int) -> None:
        member, waiting = self._member, len(self._waiting)
        _note_client(self._call, lease_id, True)
        if waiting >= RENEWALS_MAX or (waiting and member.renewals.refuses(waiting, 1)):
            self._open.fail(errors.RequestTooManyRequests())
            return
        header = member.header(member.store.revision)
        ttl = self._primary.renew_at_once(lease_id)
        if ttl is not None and not waiting and not self._is_full:
            self._send(header + _renewed(lease_id, ttl))
            return
        renewal = _Renewal(self, lease_id, header)
        self._waiting.append(renewal)
        member.renewals.change(waiting, waiting + 1)
        if ttl is None:
            self._renewals.add(lease_id, renewal.ended)
        else:
            renewal.ended(ttl)

    def renewed(self, renewal: _Renewal, result: int | ApiError) -> None:
        if isinstance(result, ApiError):
            self._open.fail(result)
        else:
            renewal.ttl = result
            self._respond()
            if self._waiting and self._overtaking is None:
                self._overtaking = self._member.timers.call_after(
                    _IN_ORDER_S, partial(self._overtake, self._waiting[0])
                )

    def _overtake(self, first: _Renewal) -> None:
        """Move the renewals that have a result to the front. Those of one lease stay in order."""
        self._overtaking, waiting = None, self._waiting
        if waiting and waiting[0] is first:
            ready, slow, slow_leases = [], [], set()
            for renewal in waiting:
                if renewal.ttl < 0 or renewal.lease_id in slow_leases:
                    slow.append(renewal)
                    slow_leases.add(renewal.lease_id)
                else:
                    ready.append(renewal)
            self._waiting = deque([*ready, *slow])
            self._respond()
        elif waiting:
            self._overtaking = self._member.timers.call_after(_IN_ORDER_S, partial(self._overtake, waiting[0]))

    def on_half_close(self) -> None:
        self._half_closed = True
        self._respond()

    def _respond(self) -> None:
        waiting = self._waiting
        while waiting and waiting[0].ttl >= 0 and not self._is_full:
            self._member.renewals.change(len(waiting), len(waiting) - 1)
            renewal = waiting.popleft()
            self._send(renewal.header + _renewed(renewal.lease_id, renewal.ttl))
        if self._half_closed and not waiting:
            self._open.finish()

    def _send(self, response: bytes) -> None:
        if not self._call.send(response):
            self._is_full = True
            self._call.when_writable(self._writable)

    def _writable(self) -> None:
        self._is_full = False
        self._respond()

    def _release(self) -> None:
        self._member.renewals.change(len(self._waiting), 0)
        self._waiting.clear()


def _renewed(lease_id: int, ttl: int) -> bytes:
    """A LeaseKeepAliveResponse without its header."""
    return (b"\x10" + varint(lease_id) if lease_id else b"") + (b"\x18" + varint(ttl) if ttl else b"")
