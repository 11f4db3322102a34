"""A member's methods. Every call runs through the same stages, whichever frontend, page, service or program makes it.

A row of the table of RPCs (api/services.py) describes each stage for one RPC, and its service provides the handler.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from google.protobuf.json_format import MessageToDict

from trimaran.api import errors
from trimaran.api.call import AsTask, Call, InProcess, Internal, Method, OnBehalf, OnLearners, StreamHandler
from trimaran.api.errors import ApiError
from trimaran.api.keyrange import KeyRange
from trimaran.api.learner_policy import LearnerMode
from trimaran.api.needs import CALL, Needs
from trimaran.api.policy import Change, Event, Outcome, Principal, Request
from trimaran.api.rpc_spec import RpcSpec
from trimaran.api.services import SPECS
from trimaran.member.auth import CallerResolver
from trimaran.member.auth_port import AuthPort, NoProviders
from trimaran.member.member import Member
from trimaran.member.pipeline.access import AccessControl, Authorization
from trimaran.member.pipeline.admission import Admission, Check, checks_for
from trimaran.member.pipeline.authorizers import Chain, Link
from trimaran.member.pipeline.call import KEY_OVERHEAD_BYTES, CallRecord, ServedCall
from trimaran.member.pipeline.port import Observers, PolicyPort
from trimaran.member.pipeline.streams import WAITING_BYTES_ALL_MAX, EndedStream, Messages
from trimaran.member.pipeline.watches import WatchMessages
from trimaran.member.quota import FairQuota
from trimaran.member.version import api_version
from trimaran.state.entry import Kind
from trimaran.state.lease_condition import LeaseCondition
from trimaran.state.leases import digest
from trimaran.state.machine import ApplyResult

#: `handle(call, request)` may raise ApiError, which ends the call. If the client sends a stream, it is `handle(call)`, and
#: returns a streams.MessageHandler.
Handler = Callable[..., Any]

_WATCH: Final = "/etcdserverpb.Watch/Watch"
_REVOKE: Final = "/etcdserverpb.Lease/LeaseRevoke"
#: Plugins are not shown the fields of a longer request that was denied: converting them would cost more than the denial.
_DENIED_DETAILS_BYTES_MAX: Final = 4096


class PolicyPlugins(NamedTuple):
    """`enforces`: `links` is more than the stored roles. `observers` is None if there are none."""

    port: PolicyPort
    links: list[Link]
    enforces: bool
    checks: list[Check]
    observers: Observers | None


class _NoPlugins:
    def run(self, plugin: str, _job: Callable[[], Any], _timeout_s: float, _done: Callable[[Any], None]) -> None:
        raise AssertionError(f"there is no plugin {plugin}")

    def failed(self, plugin: str, _error: BaseException) -> None:
        raise AssertionError(f"there is no plugin {plugin}")


class Pipeline:
    """`methods` has the RPCs that it serves, by path. Implements member.MemberListener."""

    def __init__(
        self,
        member: Member,
        auth: AuthPort | None = None,
        plugins: PolicyPlugins | None = None,
        monotonic: Callable[[], float] | None = None,
    ) -> None:
        """`monotonic` is a clock that is cheaper to read than the member's."""
        port, links, enforces, checks, observers = plugins or PolicyPlugins(_NoPlugins(), [], False, [], None)
        self.member = member
        self.callers = CallerResolver(member, auth or NoProviders(), monotonic or member.host.now)
        self.access = AccessControl(member, self.callers, Chain(member, self.callers, port, links, enforces=enforces))
        self.port = port
        self.checks = checks
        self.observers = observers
        self.has_plugins = enforces or bool(checks) or observers is not None
        #: Shared by the messages of all streams.
        self.waiting_bytes = FairQuota(WAITING_BYTES_ALL_MAX)
        self.methods: dict[str, Method] = {}
        #: The etcd API level that is reported to clients.
        self.api_version = api_version(())
        member.add_listener(self)

    def serve(self, handlers: Mapping[str, Handler]) -> None:
        """Serve these RPCs of the table, by path."""
        for path, handle in handlers.items():
            self.add(SPECS[path], handle)

    def add(self, spec: RpcSpec, handle: Handler) -> None:
        self.methods[spec.path] = self.method(spec, handle)
        self.api_version = api_version(self.methods)

    def method(self, spec: RpcSpec, handle: Handler) -> Method:
        route = _Route(self, spec, handle)
        start: Handler = route.open if spec.client_streaming else route.start
        return Method(spec.path, spec.client_streaming, spec.server_streaming, start, True, route.deny)

    def auth_changed(self, dead_tokens: Sequence[str | None]) -> None:
        self.callers.auth_changed(dead_tokens)

    def leases_expired(self, result: ApplyResult) -> None:
        """Observers see an expiry as a revocation by the member itself."""
        observers = self.observers
        if observers is None:
            return
        for lease, keys, revision in result.expired or ():
            details, deletes = {"ID": str(lease), "expired": True}, [KeyRange(key) for key in keys]
            request = Request(Principal(method="member"), _REVOKE, (), (), deletes, details, "", True)
            changes = [Change(key, True) for key in keys]
            event = Event(observers.unix_time(), request, Outcome.OK, revision)
            observers.observe(event.measured(key_count=len(keys), changes=changes), KEY_OVERHEAD_BYTES * len(keys))


class _Route:
    """The entry of one RPC."""

    def __init__(self, pipeline: Pipeline, spec: RpcSpec, handle: Handler) -> None:
        self.pipeline = pipeline
        self.spec = spec
        self.handle = handle

    def start(self, outer: Call, data: bytes) -> None:
        spec, member = self.spec, self.pipeline.member
        call = self._new_call(outer, data)
        try:
            _require_leader(call)
            request = call.request = spec.decode(data)
            if member.is_learner:
                _check_learner(call)
            validate = spec.validate
            if validate is not None:
                validate(request, member.config)
            if call.record is None and not member.machine.auth.enabled:
                call.authorized_without_check()
                self.handle(call, request)
            else:
                _Passage(self, call).begin()
        except ApiError as error:
            call.fail(error)
        if call.awaits_plugins:
            call.timer.plugins_done()
        call.timer.pause(call)

    def open(self, outer: Call) -> StreamHandler:
        """Each message of the stream is authorized on its own."""
        pipeline, call = self.pipeline, self._new_call(outer, b"")
        call.timer.pause(call)
        if call.record is not None:
            call.record.needs = _stream_needs(self.spec)
        try:
            _require_leader(call)
            if pipeline.member.is_learner:
                _check_learner(call)
        except ApiError as error:
            call.fail(error)
            return EndedStream()
        if call.record is not None:
            call.record.is_handled = True
        if self.spec.path == _WATCH:
            return WatchMessages(call, self.handle(call), pipeline.waiting_bytes, pipeline.port, pipeline.checks)
        return Messages(call, self.handle(call), pipeline.waiting_bytes)

    def deny(self, outer: Call, data: bytes, error: ApiError, plugin: str) -> None:
        """See api.call.Method."""
        spec, call = self.spec, self._new_call(outer, data)
        record = call.record
        try:
            if record is not None and spec.client_streaming:
                record.needs = _stream_needs(spec)
            elif record is not None:
                call.request = spec.decode(data)
                record.needs, record.details = call.needs, _details(call, is_allowed=False)
        except ApiError:
            pass  # a malformed request is still denied
        if record is not None:
            record.decided(plugin, "", Outcome.DENIED)
        call.fail(error)

    def _new_call(self, outer: Call, data: bytes) -> ServedCall:
        pipeline = self.pipeline
        call = ServedCall(pipeline.access, self.spec, outer, data)
        if pipeline.has_plugins:
            origin = outer.origin if isinstance(outer, OnBehalf) else None
            service_call = origin if isinstance(origin, ServedCall) else None
            if service_call is not None or not isinstance(outer, Internal):  # plugins do not see health probes
                call.record = CallRecord(pipeline.observers, _principal(call, service_call), service_call)
                call.record.request_bytes = len(data)
        return call


class _Passage:
    """Authorizes and admits one call, and passes it to its handler."""

    def __init__(self, route: _Route, call: ServedCall) -> None:
        self._route = route
        self._call = call
        #: Until when the request is authorized again if the keys of its leases change; 0 before that has happened.
        self._retry_until = 0.0

    def begin(self) -> None:
        """Raises ApiError."""
        call = self._call
        record = call.record
        if record is None:
            self._authorize()
            return
        needs = record.needs = call.needs
        call.access.personalize(needs, record.principal.name)
        observers = record.observers
        if observers is not None and (needs.actions or needs.is_write) and not isinstance(call.outer, Internal):
            refusal = observers.refusal(needs.is_write)
            if refusal is not None:
                record.observers = None
                raise refusal
        call.awaits_plugins = call.access.enforces or bool(self._route.pipeline.checks)
        is_verified = record.origin is None and record.principal.method != "none"
        self._authorize(record.principal if is_verified else None)
        call.follow_client()

    def _authorize(self, principal: Principal | None = None) -> None:
        call = self._call
        authorization = Authorization(call.access, call.outer, call.needs, call.spec.checks_token, self._authorized)
        authorization.wants_lease_keys = call.needs.revokes and call.record is not None
        authorization.is_contended = self._retry_until > 0
        authorization.principal, authorization.timer = principal, call.timer
        authorization.begin()

    def _authorized(self, result: Authorization) -> None:
        call, error = self._call, result.error
        record = call.record
        if call.ended or (record is None and call.cancelled):
            return
        if record is not None:
            if result.caught_up and record.principal.method == "none":  # its token may have arrived meanwhile
                record.principal = _principal(call, record.origin)
            record.decided(result.plugin, result.reason)
            record.details = _details(call, is_allowed=error is None)
        if error is not None:
            call.fail(error)
            return
        call.authorized(result.who)
        if record is None or isinstance(call.outer, Internal):
            self._handle()
            return
        if call.needs.leases is not None:
            self._set_condition(record, result)
        is_admitted = self._retry_until > 0 and not call.needs.revokes
        if self._route.pipeline.checks and call.needs.actions and not is_admitted:
            self._admit(record.request(call.spec.path))
        else:
            self._handle()

    def _set_condition(self, record: CallRecord, result: Authorization) -> None:
        """Apply cannot ask plugins about keys that are attached to the request's leases meanwhile."""
        call, pipeline = self._call, self._route.pipeline
        version, condition = pipeline.member.machine.version, result.condition
        call.wrap = None
        if call.needs.revokes:
            keys = record.revoked = list(result.lease_keys[0])
            if (pipeline.access.enforces or pipeline.checks) and version.allows(Kind.LEASE_REVOKE_IF):
                call.wrap = partial(_revoke_if, digest(keys))
        elif condition is not None and version.allows(Kind.IF_LEASE_KEYS):
            call.wrap = partial(_conditional, condition)
        call.retry = None if call.wrap is None else self._retry

    def _retry(self) -> None:
        call = self._call
        self._retry_until = self._retry_until or call.member.deadline()
        if call.member.host.now() > self._retry_until:
            call.fail(errors.AuthOldRevision())
            return
        if call.needs.revokes:  # it deletes other keys now, so it is admitted again
            finish, call.on_end = call.on_end, None
            if finish is not None:
                finish()
        self._authorize()

    def _admit(self, request: Request) -> None:
        pipeline = self._route.pipeline
        checks = checks_for(pipeline.checks, request)
        if checks:
            Admission(pipeline.port, checks, request, self._call, self._admitted).advance()
        else:
            self._handle()

    def _admitted(self, admission: Admission) -> None:
        call = self._call
        if call.ended:
            admission.finish()
            return
        call.on_end = admission.finish
        if admission.error is None:
            self._handle()
        elif call.record is not None:
            call.record.decided(admission.plugin, "", Outcome.REJECTED)
            call.fail(admission.error)

    def _handle(self) -> None:
        call = self._call
        spec = call.spec
        if call.record is not None:
            call.record.is_handled = True
            # A login has no actions, and no effect once its client has gone.
            changes = call.needs.is_write and bool(call.needs.actions)
            call.shielded = changes and spec.is_builtin and not spec.server_streaming
        is_resumed = call.timer.resume()
        if call.awaits_plugins:
            call.awaits_plugins = False
            call.timer.plugins_done()
        try:
            call.confirm()
            self._route.handle(call, call.request)
        except ApiError as error:
            call.fail(error)
        if is_resumed:
            call.timer.pause(call)


def _principal(call: ServedCall, origin: ServedCall | None) -> Principal:
    """Plugins see a service's request as that of the service's caller, even if the member makes it to clean up."""
    return call.access.callers.principal_or_anonymous(call.outer if origin is None else origin.outer)


def _require_leader(call: ServedCall) -> None:
    member = call.member
    if member.out_of_service is not None:
        raise call.out_of_service()
    if not member.has_leader and call.wants_leader and not member.expects_leader:
        raise errors.NoLeader


def _check_learner(call: ServedCall) -> None:
    """Clients can use another member. Tasks and the embedding program cannot, so a learner serves them too."""
    served_on = call.spec.learners_for(call.request)
    is_embedded = isinstance(call.outer, InProcess) and (
        isinstance(call.outer, OnBehalf) or not isinstance(call.outer, Internal)
    )
    is_served = served_on is OnLearners.ALL or (
        served_on is OnLearners.READ_ONLY and call.member.learner_mode is LearnerMode.READ_ONLY
    )
    if not is_served and not is_embedded and not isinstance(call.outer, AsTask):
        raise errors.NotSupportedForLearner


def _stream_needs(spec: RpcSpec) -> Needs:
    """What observers see of a stream as a whole."""
    needs = Needs(spec.path)
    needs.add(CALL)
    return needs


def _details(call: ServedCall, *, is_allowed: bool) -> dict[str, Any] | None:
    secrets = call.spec.secrets
    if secrets is None:
        return None
    if not is_allowed and len(call.data) > _DENIED_DETAILS_BYTES_MAX:
        return {}
    return {name: value for name, value in MessageToDict(call.request).items() if name not in secrets}


def _revoke_if(expected: bytes, _kind: Kind) -> tuple[Kind, bytes]:
    return Kind.LEASE_REVOKE_IF, expected


def _conditional(condition: LeaseCondition, kind: Kind) -> tuple[Kind, bytes]:
    return Kind.IF_LEASE_KEYS, condition.encode(kind)
