"""A member's methods. Every call runs through the same stages (stages.py), whoever makes it.

A row of the table of RPCs (api/services.py) describes each stage for one RPC, and its service provides the handler.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from functools import partial
from typing import Any, Final

from trimaran.api import errors
from trimaran.api.call import AsTask, Call, InProcess, Internal, Method, OnBehalf, OnLearners, StreamHandler
from trimaran.api.errors import ApiError
from trimaran.api.keyrange import KeyRange
from trimaran.api.learner_policy import LearnerMode
from trimaran.api.needs import CALL, Needs
from trimaran.api.policy import Change, Event, Outcome, Principal, Request
from trimaran.api.rpc_spec import RpcSpec
from trimaran.api.services import SPECS, highest_level
from trimaran.member.access.authorization import AccessControl
from trimaran.member.base.condition import Use
from trimaran.member.base.quota import FairQuota
from trimaran.member.base.steps import start
from trimaran.state.machine import ApplyResult
from trimaran.state.version import VERSIONS
from trimaran_server.pipeline.admission import Check
from trimaran_server.pipeline.call import KEY_OVERHEAD_BYTES, CallRecord, ServedCall
from trimaran_server.pipeline.observer_port import Observers
from trimaran_server.pipeline.single import SingleRequest, details_of, principal_of
from trimaran_server.pipeline.stages import Stages, can_skip_stages, validate
from trimaran_server.pipeline.streams import WAITING_BYTES_ALL_MAX, EndedStream, Messages
from trimaran_server.pipeline.watches import WatchMessages

#: `handle(call, request)` may raise ApiError, which ends the call. If the client sends a stream, it is `handle(call)`, and
#: returns a streams.MessageHandler.
Handler = Callable[..., Any]

_WATCH: Final = "/etcdserverpb.Watch/Watch"
_REVOKE: Final = "/etcdserverpb.Lease/LeaseRevoke"


class Pipeline:
    """`methods` has the RPCs that it serves, by path. `observers` is None if there are none."""

    def __init__(self, access: AccessControl, checks: list[Check], observers: Observers | None) -> None:
        self.member = access.member
        self.callers = access.callers
        self.access = access
        self.stages = Stages(access.chain.port, checks)
        self.observers = observers
        #: Whether authorizers or admission checks are configured.
        self.asks_plugins = access.enforces or bool(checks)
        self.has_plugins = self.asks_plugins or observers is not None
        #: Shared by the messages of all streams.
        self.waiting_bytes = FairQuota(WAITING_BYTES_ALL_MAX)
        self.methods: dict[str, Method] = {}
        #: The etcd API level that is reported to clients.
        self.api_version = api_version(())
        self.member.on_leases_expired = self._leases_expired

    def serve(self, handlers: Mapping[str, Handler]) -> None:
        """Serve these RPCs of the table, by path."""
        for path, handle in handlers.items():
            self.add(SPECS[path], handle)

    def add(self, spec: RpcSpec, handle: Handler) -> None:
        self.methods[spec.path] = self.method(spec, handle)
        self.api_version = api_version(self.methods)

    def method(self, spec: RpcSpec, handle: Handler) -> Method:
        route = _Route(self, spec, handle)
        begin: Handler = route.open if spec.client_streaming else route.start
        return Method(spec.path, spec.client_streaming, spec.server_streaming, begin, True, route.deny)

    def _leases_expired(self, result: ApplyResult) -> None:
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
        pipeline = self.pipeline
        call = self._new_call(outer, data)
        try:
            _require_leader(call)
            call.request = self.spec.decode(data)
            if pipeline.member.is_learner:
                _check_learner(call)
            if self.spec.has_keys and pipeline.member.overdue_leases.has_any():
                keys = [KeyRange(action.key, action.range_end) for action in call.needs.actions]
                pipeline.member.overdue_leases.wait(keys, partial(self._resume, call))
            else:
                self._serve(call)
        except ApiError as error:
            call.fail(error)
        self._pause(call)

    def _resume(self, call: ServedCall, error: ApiError | None) -> None:
        """The call's keys have no overdue lease any more, or its expiry has failed."""
        is_resumed = call.timer.resume()
        try:
            if error is not None:
                raise error
            if is_resumed and call.is_abandoned:
                raise errors.ContextCanceled
            _require_leader(call)
            self._serve(call)
        except ApiError as failure:
            call.fail(failure)
        if is_resumed:
            self._pause(call)

    def _serve(self, call: ServedCall) -> None:
        if can_skip_stages(call):
            validate(call, call.request)
            call.authorized_without_check()
            self.handle(call, call.request)
        else:
            start(self.pipeline.stages.serve(SingleRequest(call, self.handle, self.pipeline.asks_plugins)))
            if call.record is not None:
                call.follow_client()

    def _pause(self, call: ServedCall) -> None:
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
            return WatchMessages(call, self.handle(call), pipeline.waiting_bytes, pipeline.stages)
        return Messages(call, self.handle(call), pipeline.waiting_bytes, pipeline.stages)

    def deny(self, outer: Call, data: bytes, error: ApiError, plugin: str) -> None:
        """See api.call.Method."""
        spec, call = self.spec, self._new_call(outer, data)
        record = call.record
        try:
            if record is not None and spec.client_streaming:
                record.needs = _stream_needs(spec)
            elif record is not None:
                call.request = spec.decode(data)
                record.needs, record.details = call.needs, details_of(call, is_allowed=False)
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
            # Plugins do not see health probes, but observers see the member revoke a dead client's lease.
            if service_call is not None or not isinstance(outer, Internal) or self.spec.path == _REVOKE:
                call.record = CallRecord(pipeline.observers, principal_of(call, service_call), service_call)
                call.record.request_bytes = len(data)
        return call


def _require_leader(call: ServedCall) -> None:
    member = call.member
    if not member.allows(Use.CALL):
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


def api_version(served: Collection[str]) -> str:
    """The newest etcd minor version whose RPC paths are all in `served`, as "3.N.0", or "0.0.0".

    Clients decide by it which RPCs to send, so it must never promise one that returns UNIMPLEMENTED.
    The last number is this build's, if it has that level.
    """
    level, own = highest_level(served) or "0.0.0", VERSIONS[-1]
    return str(own) if level == str(own._replace(level=0)) else level
