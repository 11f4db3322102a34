"""Lease: grant, revoke, keep alive, look up.

Grants and revocations go through the log. Renewals do not: they move a deadline that only the leader keeps, so other
members ask the leader. The leader responds after confirming that it still leads: a newer leader may have revoked the
lease.
Source: etcd server/etcdserver/api/v3rpc/lease.go and server/lease/lessor.go (behaviour).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Generator, Mapping
from functools import partial
from struct import Struct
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
from trimaran.member.member import Member
from trimaran.member.peer_rpc import PeerMethod
from trimaran.member.pipeline.call import ServedCall
from trimaran.member.pipeline.pipeline import Handler
from trimaran.member.services.base import (
    Open,
    ask_any_leader,
    current,
    later,
    run_for,
    serve_peers,
    when_current,
    writable,
)
from trimaran.member.steps import Running, Steps, Wait, run
from trimaran.state.cost import LEASE_OVERHEAD
from trimaran.state.entry import Kind
from trimaran.state.leases import (
    Checkpoint,
    LeaseExpiringError,
    NotPrimaryError,
    checkpoint_request,
    prepare_grant,
)
from trimaran.state.machine import ApplyResult

SERVICE: Final = "/etcdserverpb.Lease/"
#: Renewals that may wait on one stream.
RENEWALS_MAX = 10_000

_NUMBER: Final = Struct(">q")


def handlers(member: Member) -> Mapping[str, Handler]:
    service = LeaseService(member)
    primary = Primary(member)
    serve_peers(member, PeerMethod.LEASE_RENEW, primary.renew)
    serve_peers(member, PeerMethod.LEASE_TIME_TO_LIVE, primary.time_to_live)
    named: dict[str, Handler] = {
        "LeaseGrant": service.grant,
        "LeaseRevoke": service.revoke,
        "LeaseTimeToLive": service.time_to_live,
        "LeaseLeases": service.leases,
        "LeaseKeepAlive": lambda call: KeepAliveStream(member, call, primary),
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
        call.propose(Kind.LEASE_REVOKE, request.SerializeToString())

    def time_to_live(self, call: ServedCall, request: LeaseTimeToLiveRequest) -> None:
        run_for(call, self._time_to_live(call, request))

    def _time_to_live(self, call: ServedCall, request: LeaseTimeToLiveRequest) -> Steps:
        member = self._member
        body = yield from ask_any_leader(member, PeerMethod.LEASE_TIME_TO_LIVE, request.SerializeToString())
        if request.keys and call.is_identified:
            # The keys as the leader knows them; this member may lag behind.
            keys = list(LeaseTimeToLiveResponse.FromString(body).keys)
            yield from call.require_readable(partial(iter, [keys]))
        call.reply(member.header(member.store.revision) + body)

    def leases(self, call: ServedCall, _request: LeaseLeasesRequest) -> None:
        when_current(call, partial(run_for, call, self._leases(call)))

    def _leases(self, call: ServedCall) -> Steps:
        member = self._member
        if call.is_identified:
            yield from call.require_readable(member.machine.lessor.leased_keys)
        call.reply(member.header(member.store.revision) + member.machine.lessor.leases_body())


def _granted(call: ServedCall, lease_id: int, result: ApplyResult) -> None:
    if result.error is None:
        _note_client(call, lease_id, False)
    call.respond(result)


def _note_client(call: ServedCall, lease_id: int, is_renewal: bool) -> None:
    lease = call.member.machine.lessor.get(lease_id)
    if lease is not None:
        lease.client = (call.address, call.user, is_renewal, call.member.timers.now)


class KeepAliveStream:
    """One LeaseKeepAlive call: one response per request, in order. TTL 0 means that the lease does not exist.

    If one renewal has to wait (for the log, or for a revocation in progress), those behind it wait too. They also wait
    while the client does not read its responses, and are then authorized again.
    """

    def __init__(self, member: Member, call: ServedCall, primary: Primary) -> None:
        self._member = member
        self._call = call
        self._primary = primary
        self._open = Open(call, self._release)
        self._asked: deque[int] = deque()
        self._renewing: Running | None = None
        self._confirming = False
        #: The permissions' generation when the oldest waiting renewal was authorized; -1 after a wait for the client.
        self._generation = 0
        self._half_closed = False

    def handle(self, lease_id: int) -> None:
        _note_client(self._call, lease_id, True)
        if not self._busy:
            self._generation = self._call.generation
            response = self._immediate_response(lease_id)
            if response is not None:
                if not self._call.send(response):
                    self._renewing = run(self._renew_all(full=True))
                return
        waiting = len(self._asked)
        renewals = self._member.renewals
        if waiting >= RENEWALS_MAX or (waiting and renewals.refuses(waiting, 1)):
            self._open.fail(errors.RequestTooManyRequests())
            return
        self._asked.append(lease_id)
        renewals.change(waiting, waiting + 1)
        if self._busy:
            return
        if self._member.is_leader:
            self._confirming = True
            self._member.read(self._confirmed)
        else:
            self._renewing = run(self._renew_all())

    @property
    def _busy(self) -> bool:
        """Whether an earlier renewal is still waiting."""
        return self._confirming or (self._renewing is not None and not self._renewing.done)

    def _confirmed(self, error: ApiError | None) -> None:
        """The usual case at a leader: one renewal, which waits only until others confirm that it leads."""
        self._confirming = False
        if self._open.ended:
            return
        if error is not None:
            self._open.fail(error if self._member.has_leader else errors.NoLeader())
            return
        full = False
        is_authorized = self._generation == self._call.generation
        response = self._immediate_response(self._asked[0], confirmed=True) if is_authorized else None
        if response is not None:
            self._take()
            full = not self._call.send(response)
        if full or self._asked:
            self._renewing = run(self._renew_all(full=full))
        elif self._half_closed:
            self._open.finish()

    def _take(self) -> int:
        self._member.renewals.change(len(self._asked), len(self._asked) - 1)
        return self._asked.popleft()

    def on_half_close(self) -> None:
        self._half_closed = True
        if not self._busy:
            self._open.finish()

    def _release(self) -> None:
        self._member.renewals.change(len(self._asked), 0)
        self._asked.clear()
        if self._renewing is not None:
            self._renewing.cancel()

    def _renew_all(self, *, full: bool = False) -> Steps:
        """Respond to the waiting renewals in order.

        `full`: the send buffer is full, so first wait for the client to read.
        """
        member, call = self._member, self._call
        try:
            if full:
                self._generation = -1
                yield writable(call)
            while self._asked:
                lease_id = self._take()
                if self._generation != call.generation and call.is_identified:
                    yield from call.require(call.spec.describe(lease_id))
                response = self._immediate_response(lease_id)
                if response is None:
                    header = member.header(member.store.revision)
                    body = yield from ask_any_leader(member, PeerMethod.LEASE_RENEW, _NUMBER.pack(lease_id))
                    response = header + _renewed(lease_id, *_NUMBER.unpack(body))
                if not call.send(response):
                    self._generation = -1
                    yield writable(call)
        except ApiError as error:
            self._open.fail(error)
        if self._half_closed:
            self._open.finish()

    def _immediate_response(self, lease_id: int, *, confirmed: bool = False) -> bytes | None:
        """The response, or None if the renewal has to wait."""
        member = self._member
        # Make the header before renewing: the response must not name a revision at which the lease was already gone.
        header = member.header(member.store.revision)
        ttl = self._primary.renew_at_once(lease_id, confirmed)
        return None if ttl is None else header + _renewed(lease_id, ttl)


def _renewed(lease_id: int, ttl: int) -> bytes:
    """A LeaseKeepAliveResponse without its header."""
    return (b"\x10" + varint(lease_id) if lease_id else b"") + (b"\x18" + varint(ttl) if ttl else b"")


class Primary:
    """Requests that only the leader can serve: the remaining time of leases."""

    def __init__(self, member: Member) -> None:
        self._member = member

    def renew(self, body: bytes) -> Generator[Wait, Any, bytes]:
        """The remaining seconds of the renewed lease, encoded; 0 if it does not exist. Raises ApiError."""
        (lease_id,) = _NUMBER.unpack(body)
        member = self._member
        while True:
            yield from self._lead()
            try:
                ttl = self._renew(lease_id)
            except NotPrimaryError:
                continue
            except LeaseExpiringError:
                yield later(member, member.config.heartbeat_s)
                continue
            if ttl is not None:
                return _NUMBER.pack(ttl)
            clear = checkpoint_request([Checkpoint(lease_id, 0)])
            outcome: ApplyResult = yield partial(member.leader_requests.propose, Kind.LEASE_CHECKPOINT, clear)
            if outcome.error is not None:
                raise outcome.error

    def renew_at_once(self, lease_id: int, confirmed: bool) -> int | None:
        """Like `renew`, if this member can respond without contacting others or waiting; otherwise None.

        `confirmed`: others have just confirmed that the state has every acknowledged write.
        """
        if not (confirmed or self._member.is_current):
            return None
        try:
            return self._renew(lease_id)
        except (NotPrimaryError, LeaseExpiringError):
            return None

    def _renew(self, lease_id: int) -> int | None:
        """The new TTL; None if a saved checkpoint must be cleared through the log first."""
        try:
            ttl = self._member.machine.lessor.renew(lease_id)
        except errors.LeaseNotFound:
            return 0
        if ttl is not None:
            self._member.metrics.leases_renewed += 1
        return ttl

    def time_to_live(self, body: bytes) -> Generator[Wait, Any, bytes]:
        request = LeaseTimeToLiveRequest.FromString(body)
        while True:
            yield from self._lead()
            try:
                return self._member.machine.lessor.time_to_live_body(request)
            except NotPrimaryError:
                continue

    def _lead(self) -> Generator[Wait, Any, None]:
        """Confirm that this member leads and has applied every acknowledged write. Raises ApiError."""
        member = self._member
        error: ApiError | None = yield current(member)
        if error is not None:
            raise error
        if not member.is_leader:
            raise errors.LeaderChanged
        if not member.machine.lessor.primary:
            yield later(member, member.config.heartbeat_s)  # newly elected: its first entry is not applied yet
