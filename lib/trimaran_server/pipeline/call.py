"""A call as its service sees it: the decoded request's origin, its permissions, and the ways to end it.

Services do not know who has authorized a call, or who observes it. Errors are objects up to here; the frontend's call gets
their code and text.
Invariant: a call ends once, and observers get one event for it.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Mapping, Sequence
from functools import partial
from typing import Any, Final

from trimaran.api import errors
from trimaran.api.call import AsTask, Call, InProcess, Internal, OnBehalf
from trimaran.api.errors import ApiError, StatusCode
from trimaran.api.keyrange import KeyRange
from trimaran.api.long_message import LongMessage, reply_long
from trimaran.api.needs import KeyLists, Needs, new_tuple
from trimaran.api.policy import Change, Event, Outcome, Principal, Request
from trimaran.api.rpc_spec import RpcSpec
from trimaran.api.wire import NUMBER_OCTETS, read_length
from trimaran.member.access.authorization import AccessControl, Query, authorize
from trimaran.member.base.activity import CallTimer
from trimaran.member.base.condition import Use
from trimaran.member.base.steps import Wait
from trimaran.member.member import Member
from trimaran.member.parts.proposals import Done, Undoable
from trimaran.mvcc.txn import WriteTxn
from trimaran.state.auth import MEMBER, MEMBER_AT, NOBODY, Who
from trimaran.state.entry import Kind
from trimaran.state.machine import ApplyResult
from trimaran_server.pipeline.observer_port import Observers
from trimaran_server.pipeline.own_lease import grant_request
from trimaran_server.pipeline.report import CallReport

_DENIAL_CODES: Final = (StatusCode.PERMISSION_DENIED, StatusCode.UNAUTHENTICATED)
#: Denials to which etcd gives other codes.
_DENIALS: Final = (errors.UserEmpty, errors.AuthFailed, errors.NoPasswordUser, errors.AuthOldRevision)
#: After these, and after any `retry_safe` error with the code UNAVAILABLE, clients repeat a call.
_REPEATED: Final = (errors.RequestTooManyRequests, errors.NotLeader, errors.NotSupportedForLearner)
_STALE_TOKEN: Final = (errors.InvalidAuthToken, errors.AuthOldRevision, errors.UserEmpty)
#: The memory that an event needs for one key, besides its bytes.
KEY_OVERHEAD_BYTES: Final = 128
_OK: Final = Outcome.OK
_PUT: Final = "/etcdserverpb.KV/Put"
_TXN: Final = "/etcdserverpb.KV/Txn"
# Protobuf tags: a response's header, the header's revision, and `succeeded` of a TxnResponse with the value true.
_HEADER: Final = 0x0A
_REVISION: Final = 0x18
_SUCCEEDED: Final = b"\x10\x01"


class ServedCall:
    """One call on its way through the member's pipeline.

    Attributes:
    outer: the frontend's call.
    data: the request's own bytes.
    who: the user that its proposals are logged with.
    key_count: for observers; a service that returns keys sets it.
    """

    def __init__(self, access: AccessControl, spec: RpcSpec, outer: Call, data: bytes) -> None:
        self.access = access
        self.member: Member = access.member
        self.spec = spec
        self.outer = outer
        self.data = data
        self.request: Any = None
        self.who = NOBODY
        self.ended = False
        self.key_count = self.sent_bytes = 0
        self.timer = CallTimer(self.member.activity)
        #: Whether authorizers or admission checks are still checking it.
        self.awaits_plugins = False
        self._has_proposed = self._is_reported = False
        #: For a plugin's service: how many of its requests may have had an effect.
        self._inner_writes = 0
        self._user = ""
        self._needs: Needs | None = None
        self._generation = access.callers.generation
        self._on_cancel: Callable[[], None] | None = None
        self._is_followed = False
        # The pipeline sets these if there are plugins.
        self.record: CallRecord | None = None
        #: The kind and the start of the entry that wraps a proposal, so that it is applied only under a condition.
        self.wrap: Callable[[Kind], tuple[Kind, bytes]] | None = None
        #: If not 0, a proposal is applied only at this auth revision.
        self.auth_revision = 0
        #: Called if such a condition fails, or if permissions change while the proposal is queued.
        self.retry: Callable[[], None] | None = None
        #: Called once when the call ends in any way, if it has a record or follows its client.
        self.on_end: Callable[[], None] | None = None
        #: The call continues if its client goes away, so that its true outcome is observed.
        self.shielded = False

    @property
    def path(self) -> str:
        return self.spec.path

    @property
    def metadata(self) -> Mapping[str, str]:
        return self.outer.metadata

    @property
    def peer(self) -> str:
        return self.outer.peer

    @property
    def user(self) -> str:
        """For operators: the caller's name, or else the name in its certificate. A stream keeps it when its token expires."""
        if not self._user:
            if self.record is not None:
                self._user = self.record.principal.name
            elif self.access.identifies:
                self._user = self.who.user or self.access.callers.principal_or_anonymous(self.outer).name
        outer = self.outer
        return self._user or (outer.user if isinstance(outer, AsTask) else getattr(outer, "common_name", None) or "")

    @property
    def address(self) -> str:
        """The caller's address, for operators. Read during apply, like `user`, so it must tolerate frontend bugs."""
        peer = getattr(self.outer, "peer", "")
        return str(getattr(peer, "label", peer))

    @property
    def connection(self) -> str:
        """Calls with the same value share their turns. See api.call.ConnectionAddress."""
        peer = getattr(self.outer, "peer", "")
        return str(getattr(peer, "connection", peer))

    @property
    def cancelled(self) -> bool:
        return not self.shielded and self.outer.cancelled

    @property
    def is_abandoned(self) -> bool:
        """Whether the caller has gone, even if the call is shielded."""
        return self.outer.cancelled

    @property
    def is_outdated(self) -> bool:
        """Whether permissions have changed since authorizers allowed it. Apply checks only the stored roles."""
        return self.access.enforces and self._generation != self.access.callers.generation

    @property
    def is_in_process(self) -> bool:
        return str(getattr(self.outer, "peer", "")) == "in-process"

    @property
    def wants_leader(self) -> bool:
        """Whether the client requires a member with a leader (`hasleader: true`, as etcd's clients send it)."""
        return self.outer.metadata.get("hasleader") == "true"

    @property
    def is_identified(self) -> bool:
        """Whether the caller's identity matters. If not, `require` allows everything."""
        return self.access.identifies

    @property
    def generation(self) -> int:
        """A number that changes whenever permissions may have changed."""
        return self.access.callers.generation

    @property
    def needs(self) -> Needs:
        if self._needs is None:
            self._needs = self.spec.describe(self.request)
        return self._needs

    # Permissions.

    def authorized(self, who: Who) -> None:
        self.who, self._generation = who, self.access.callers.generation

    def authorized_without_check(self) -> None:
        """Authorize the call while auth is off. It may be on by the time that a proposal is applied."""
        if isinstance(self.outer, InProcess):
            self.who = MEMBER

    def out_of_service(self) -> ApiError:
        """The error for this call while its member is out of service."""
        return errors.Repairing() if self.spec.server_streaming and not self.wants_leader else errors.NoLeader()

    def confirm(self) -> None:
        """After a wait: check the stored roles again if they allowed the request, and have changed. Raises ApiError."""
        if not self.member.allows(Use.CALL):
            raise self.out_of_service()
        if self._generation != self.access.callers.generation and self.who is not MEMBER:
            try:
                self.authorized(self.access.check_roles(self.outer, self.needs, self.spec.checks_token))
            except errors.InvalidAuthToken:
                callers = self.access.callers
                if callers.port.tokens_local and self._generation <= callers.voided_generation:
                    raise errors.TokenPending from None  # a snapshot drops all tokens; a retry asks the other members
                raise

    def check_unchanged(self) -> None:
        """During a read of several turns: raises AuthOldRevision if auth has changed since it began, as etcd does."""
        auth = self.member.machine.auth
        if auth.enabled and self.who is not MEMBER and self.who.revision != auth.revision:
            raise errors.AuthOldRevision

    def local_query(self, needs: Needs) -> Query:
        return Query(self.outer, needs, partial(self.access.wait_for_token, self.outer), is_local=True)

    def require(self, needs: Needs) -> Generator[Wait, Any, None]:
        """Authorize something that the request does not show. Raises ApiError."""
        ruling = yield from authorize(self.access, self.local_query(needs))
        if ruling.error is not None:
            if self.record is not None:
                self.record.decided(ruling.plugin, ruling.reason, Outcome.DENIED)
            raise ruling.error

    def require_readable(self, keys: KeyLists) -> Generator[Wait, Any, None]:
        """`require` for keys that the response reveals."""
        needs = self.spec.describe(self.request)
        needs.listed_keys = keys
        return self.require(needs)

    # For observers.

    def note(self, name: str, value: str) -> None:
        """Add to the `details` of the request."""
        if self.record is not None and self.record.details is not None:
            self.record.details[name] = value

    def logged_in(self, token: str) -> None:
        """Attribute a login's event to the user of the new token."""
        if self.record is not None:
            self.record.principal = self.access.callers.token_principal(token, self.outer.peer)

    # The client.

    def follow_client(self, on_cancel: Callable[[], None] | None = None) -> None:
        """Call `on_cancel` if the client goes away, or if the pipeline ends the call."""
        if on_cancel is not None:
            self._on_cancel = on_cancel
        if not self.ended and not self.shielded:
            self.outer.on_cancel, self._is_followed = self._cancel, True

    def when_writable(self, callback: Callable[[], None]) -> None:
        """Call this whenever there is space again, after `send` has returned False."""
        if not self.ended:
            self.outer.on_writable = callback

    def _cancel(self) -> None:
        if not self.ended and not self.shielded:
            self._release()
            self._end(Outcome.CANCELLED, "", b"", 0)
            self.report(StatusCode.CANCELLED.name, 0)

    def _release(self) -> None:
        on_cancel, self._on_cancel = self._on_cancel, None
        if on_cancel is not None:
            on_cancel()

    # The log.

    def propose(
        self,
        kind: Kind,
        body: bytes,
        added_bytes: int = 0,
        done: Callable[[ApplyResult], None] | None = None,
        keys: int = 0,
        head: bytes = b"",
    ) -> None:
        """Put a request in the log on behalf of the caller. By default, its result is the response.

        `keys` estimates how many keys applying it will visit, if that may be many. `head` precedes the body in the entry,
        and does not count against the size limit.
        """
        if not self._has_proposed:
            self._count_for_origin(1)
        self._has_proposed = True
        self.timer.wait_for_cluster()
        if self.wrap is not None:
            kind, condition = self.wrap(kind)
            head = condition + head
        respond: Done = self.respond if done is None else done
        if isinstance(self.outer, OnBehalf) and self.outer.on_applied is not None:
            respond = Undoable(respond, partial(self._applied, self.outer.on_applied))
        # No client would repeat a service's clean-up, so it is not refused during a stall.
        source = None if isinstance(self.outer, Internal) else self
        who = Who("", MEMBER_AT + self.auth_revision) if self.auth_revision else self.who
        self.member.proposals.add(kind, body, respond, added_bytes, who, head, source, keys)

    def _applied(self, on_applied: Callable[[bytes], None], result: ApplyResult) -> None:
        if result.error is None:
            on_applied(self.member.header(result.revision) + result.body)

    def respond(self, result: ApplyResult) -> None:
        error = result.error
        self.timer.apply_s = result.apply_s
        self.member.activity.caused_by(self, result.apply_s)
        if error is None:
            if self.record is not None:
                self.record.written = result.written
            self.reply(self.member.header(result.revision) + result.body)
        elif self.retry is not None and isinstance(error, errors.AuthOldRevision):  # includes LeaseKeysChanged
            self.retry()
        else:
            self.fail(error)

    # Responses.

    def reply(self, message: bytes) -> None:
        if self._end(_OK, "", message, len(message)):
            self._acknowledge(partial(self.outer.reply, message), len(message))
        else:
            self.outer.reply(message)
            self.report("", len(message))

    def reply_long(self, message: LongMessage) -> None:
        """Respond to a read with a long message, which must not be used afterwards."""
        self.key_count = message.key_count
        size_bytes = message.size
        self._end(_OK, "", b"" if self.record is None else message.start(), size_bytes)
        reply_long(self.outer, message)
        self.report("", size_bytes)

    def send(self, message: bytes) -> bool:
        self.sent_bytes += len(message)
        return self.outer.send(message)

    def finish(self) -> None:
        if self._end(_OK, "", b"", 0):
            self._acknowledge(self.outer.finish, 0)
        else:
            self.outer.finish()
            self.report("", 0)

    def _count_for_origin(self, writes: int) -> None:
        outer = self.outer
        if isinstance(outer, OnBehalf) and isinstance(outer.origin, ServedCall):
            outer.origin._inner_writes += writes
            outer.origin._count_for_origin(writes)

    def fail(self, error: ApiError) -> None:
        if not self.ended:
            if error.retry_safe and self._has_proposed:
                self._count_for_origin(-1)
            if self._inner_writes and self.spec.since is None and _is_retried(error):  # Lock, Election: as in etcd
                error = errors.StatusError(error.code, f"{error.text} (the call may have been applied in part)")
            self._end(_outcome_of(error) if self.record is None else self.record.failure(error), error.text, b"", 0)
            _fail(self.outer, error)
            self.report(StatusCode(error.code).name, 0)

    def abort(self, error: ApiError) -> None:
        """End the call from outside its service."""
        self._release()
        self.fail(error)

    def _end(self, outcome: Outcome, error: str, response: bytes, size_bytes: int) -> bool:
        """Mark the call as ended. Returns whether the response has to wait until observers have recorded the call."""
        if self.ended:
            return False
        self.ended = True
        record = self.record
        if record is None and not self._is_followed:
            return False
        on_end = self.on_end
        self.on_end = self.retry = self._on_cancel = self.outer.on_cancel = self.outer.on_writable = None  # cycles
        if on_end is not None:
            on_end()
        return record is not None and record.end(self, outcome, error, response, size_bytes)

    def report(self, error: str, size_bytes: int) -> None:
        """Notify the listeners of the member's activity. This follows the response, whose encoding is part of the work."""
        spec, timer, member = self.spec, self.timer, self.member
        if self._is_reported or spec.client_streaming:
            return
        self._is_reported = True
        timer.caught_up()
        if self.awaits_plugins:
            timer.plugins_done()
        duration_s = timer.stop(self)
        if spec.server_streaming or not spec.is_builtin:  # it may wait by design
            duration_s = timer.work_s + timer.plugin_s
        elif spec.has_keys:
            (member.metrics.write_s if self._has_proposed else member.metrics.read_s).observe(duration_s)
        if duration_s >= member.activity.longer_than_s and not isinstance(self.outer, Internal):
            report = self.new_report(self.request, len(self.data))
            report.error, report.response_bytes, report.key_count = error, self.sent_bytes + size_bytes, self.key_count
            report.duration_s, report.work_s, report.plugin_s = duration_s, timer.work_s, timer.plugin_s + timer.held_s
            report.timer = timer
            report.send(member.activity)

    def new_report(self, request: Any, request_bytes: int) -> CallReport:
        spec = self.spec
        return CallReport(spec.path, self.address, self.user, request if spec.is_builtin else None, request_bytes)

    def _acknowledge(self, respond: Callable[[], None], size_bytes: int) -> None:
        self.timer.hold(self)
        assert self.record is not None
        assert self.record.observers is not None
        self.record.observers.when_recorded(_HeldResponse(self, respond, size_bytes).release)


class _HeldResponse:
    """A response that waits for observers. If they are too slow, the client gets a timeout for an applied write."""

    def __init__(self, call: ServedCall, respond: Callable[[], None], size_bytes: int) -> None:
        self._call = call
        self._respond = respond
        self._size_bytes = size_bytes
        self._timer = call.member.timers.call_after(call.member.config.request_timeout_s, partial(_expire, call))

    def release(self) -> None:
        if self._timer.callback is not None:
            self._timer.cancel()
            self._respond()
            self._call.report("", self._size_bytes)


def _expire(call: ServedCall) -> None:
    _fail(call.outer, errors.Timeout())
    call.report(errors.Timeout.code.name, 0)


class CallRecord:
    """A call as plugins see it. `origin` is the record of the service's call that has made this one."""

    def __init__(self, observers: Observers | None, principal: Principal, origin: ServedCall | None) -> None:
        self.observers = observers
        self.principal = principal
        self.origin = origin
        self.needs: Needs | None = None
        self.details: dict[str, Any] | None = None
        #: The keys of the lease that it revokes.
        self.revoked: Sequence[bytes] | None = None
        self.written: WriteTxn | None = None
        self.is_handled = False
        self.request_bytes = 0
        self.plugin = ""
        self.reason = ""
        self._began = 0.0 if observers is None else observers.stopwatch()
        self._failure: Outcome | None = None

    def request(self, path: str) -> Request:
        needs, via = self.needs, "" if self.origin is None else self.origin.path
        if needs is None:
            return Request(self.principal, path, via=via)
        deletes = needs.deletes() if self.revoked is None else [KeyRange(key) for key in self.revoked]
        actions = needs.actions
        if needs.expiring is not None:  # the grant is shown as a separate request
            path, actions = needs.path, actions[1:]
        fields = (self.principal, path, actions, needs.puts(), deletes, self.details, via, needs.is_write)
        made: Request = new_tuple(Request, fields)
        return made

    def grant(self) -> Request | None:
        """The LeaseGrant that is part of the request, if that is a put with a TTL."""
        expiring = None if self.needs is None else self.needs.expiring
        return None if expiring is None else grant_request(self.principal, expiring)

    def decided(self, plugin: str, reason: str, failure: Outcome | None = None) -> None:
        """Record a plugin's decision. If the call fails now, its outcome is `failure`, even if a service wraps the error."""
        self.plugin, self.reason, self._failure = plugin, reason, failure

    def failure(self, error: ApiError) -> Outcome:
        outcome = self._failure or _outcome_of(error)
        passed_to = None if self.origin is None else self.origin.record
        if passed_to is not None and outcome is not Outcome.FAILED:
            passed_to.decided(self.plugin, self.reason, outcome)
        return outcome

    def end(self, call: ServedCall, outcome: Outcome, error: str, response: bytes, size_bytes: int) -> bool:
        """Give observers the event. Returns whether the response has to wait for them."""
        observers, path = self.observers, call.spec.path
        if observers is None:
            return False
        revision, body_at = _read_header(response) if call.spec.is_builtin or call.spec.since is not None else (0, 0)
        succeeded = response[body_at : body_at + 2] == _SUCCEEDED if response and path == _TXN else None
        request = self.request(path)
        if response and (grant := self.grant()) is not None:
            succeeded = self.written is not None if request.rpc == _TXN else None
            if self.written is not None:
                observers.observe(Event(observers.unix_time(), grant, outcome, revision), 0)
        fields = (observers.unix_time(), request, outcome, revision, error, self.plugin, self.reason, succeeded)
        records = () if self.written is None else self.written.records
        is_put = bool(records) and path == _PUT
        changes = None if is_put else [new_tuple(Change, (each.key, each.tombstone)) for each in records]
        duration_s, key_count = observers.stopwatch() - self._began, call.key_count + len(records)
        event = new_tuple(Event, fields)  # faster than its constructor and `measured`
        event.measures = (
            duration_s,
            self.request_bytes,
            call.sent_bytes + size_bytes,
            key_count,
            changes,
            self.is_handled,
        )
        observers.observe(event, self.request_bytes + KEY_OVERHEAD_BYTES * len(records))
        return outcome is _OK and request.is_write and observers.before_response


def _fail(outer: Call, error: ApiError) -> None:
    if isinstance(outer, OnBehalf):
        outer.fail_with(error)
    else:
        outer.fail(int(error.code), error.text)


def _is_retried(error: ApiError) -> bool:
    return error.retry_safe and (error.code == StatusCode.UNAVAILABLE or isinstance(error, _REPEATED + _STALE_TOKEN))


def _outcome_of(error: ApiError) -> Outcome:
    return Outcome.DENIED if error.code in _DENIAL_CODES or isinstance(error, _DENIALS) else Outcome.FAILED


def _read_header(response: bytes) -> tuple[int, int]:
    """The revision of one of etcd's responses, and where its header ends. All fields of a header are numbers."""
    if not response or response[0] != _HEADER:
        return 0, 0
    size, at = read_length(response, 1)
    end = at + size
    while at < end:
        if response[at] == _REVISION:
            return read_length(response, at + 1, NUMBER_OCTETS)[0], end
        at += 1
        while at < end and response[at] & 0x80:
            at += 1
        at += 1
    return 0, end
