"""Runs the handlers of services plugins.

No I/O, so the simulator uses it too. A plugin reaches the store only through the member's own methods, so every check
that applies to a client applies to it.
"""

from __future__ import annotations

import itertools
import traceback
from collections.abc import Callable, Generator, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final, TypeVar

from google.protobuf.message import Message

from trimaran.api.call import AsTask, InProcess, Internal, Method, OnBehalf
from trimaran.api.errors import (
    ApiError,
    AuthOldRevision,
    Compacted,
    InvalidAuthToken,
    StatusCode,
    StatusError,
    TokenPending,
    from_status,
    is_valid_status,
)
from trimaran.api.messages import RangeRequest, ResponseHeader, WatchResponse
from trimaran.api.needs import Needs
from trimaran.api.policy import Action, Explanation, Principal, Verb
from trimaran.api.rpc_spec import RpcSpec
from trimaran.api.services import RPCS, SPECS
from trimaran.hooks.services import ServiceMethod, Waiting
from trimaran.member.base.steps import Future, Resume, Steps, start
from trimaran.member.waits import later
from trimaran.mvcc.watch import Watcher
from trimaran_server.pipeline.call import ServedCall
from trimaran_server.pipeline.long_calls import run_for, writable
from trimaran_server.pipeline.pipeline import Handler
from trimaran_server.plugins.services.activity import ask_members, check_size

T = TypeVar("T")

#: A read or a send can complete immediately. After this many waits, a handler lets other work run.
_WAITS_PER_TURN: Final = 32
#: An undo that fails with one of these codes is repeated after this time.
_OUTAGES: Final = (StatusCode.UNAVAILABLE, StatusCode.RESOURCE_EXHAUSTED, StatusCode.DATA_LOSS)
_UNDO_PAUSE_S: Final = 0.5
#: The RPCs that `ServiceCall.request` can call, by request class.
_UNARY: Final = {
    rpc.request: rpc
    for rpc in RPCS.values()
    if SPECS[rpc.path].is_builtin and not rpc.client_streaming and not rpc.server_streaming
}


def hosted(methods: Mapping[str, Method], method: ServiceMethod) -> tuple[RpcSpec, Handler]:
    """The row and the handler for a plugin's method. Its requests go to `methods`."""
    known = SPECS.get(method.path)
    spec = RpcSpec(
        method.path,
        method.request.FromString,
        method.access,
        server_streaming=method.streaming,
        on_learners=method.on_learners,
        since=None if known is None else known.since,
    )
    return spec, partial(_start, methods, method)


def _start(methods: Mapping[str, Method], method: ServiceMethod, call: ServedCall, request: Any) -> None:
    # A unary call may wait as long as a stream, so it also ends when the leader that it requires is lost.
    run_for(call, HandlerCall(methods, method, call).run(request), streaming=True)


class _Wait:
    """The only value that a handler may yield."""

    def __init__(self, wait: Callable[[Resume], None]) -> None:
        self.wait = wait


class HandlerCall:
    """Implements hooks.services.ServiceCall."""

    def __init__(self, methods: Mapping[str, Method], method: ServiceMethod, call: ServedCall) -> None:
        self._member = call.member
        self._method = method
        self._methods = methods
        self.served = call
        self._not_started = ""
        self.metadata = call.metadata
        #: Called if the call does not succeed; None once that has happened.
        self._undos: list[Callable[[], None]] | None = []

    def run(self, request: Any) -> Steps:
        """Run the handler, and contain its exceptions: it resumes within the member's turn, which must continue."""
        method = self._method
        handle: Callable[..., object] = method.handle
        try:
            response = yield from self.drive(handle(self, request))
            self._check_waited()
            if method.streaming and response is not None:
                raise TypeError("a streaming handler must `send` its responses, and return None")
            if not method.streaming and not isinstance(response, Message):
                raise TypeError(f"the handler returned {type(response)}, which is not a protobuf message")
            data = b"" if method.streaming else self._encoded(response)
            if not self.served.is_abandoned:
                self._undos = []
        except Exception as error:
            if isinstance(error, ApiError) and is_valid_status(error):
                raise
            cause = traceback.format_exc()
            if isinstance(error, ApiError):
                cause += "An error needs a StatusCode other than OK, from trimaran.api.errors, and a str."
            self._member.host.warn("service_failed", rpc=method.path, error=cause)
            raise StatusError(StatusCode.INTERNAL, f"{method.path} failed; the member's log has the cause") from error
        finally:
            undos, self._undos = self._undos, None
            for undo in reversed(undos or ()):
                undo()
        if method.streaming:
            self.served.finish()
        else:
            self.served.reply(data)

    def _encoded(self, response: Message) -> bytes:
        declared = self._method.response
        if declared is not None and not isinstance(response, declared):
            raise TypeError(f"the method declares the response {declared}, but its handler gave {type(response)}")
        return response.SerializeToString()

    def _permitted(self, inner: _InnerCall) -> _InnerCall:
        if self._method.read_only and not SPECS[inner.path].only_reads(inner.data):
            raise TypeError(f"the method is declared read_only, but its request to {inner.path} is not a read")
        return inner

    def drive(self, handler: object) -> Steps:
        """A handler's generator as the kernel's steps."""
        if not isinstance(handler, Generator):
            return handler  # it had nothing to wait for
        value = None
        try:
            for number in itertools.count(1):
                try:
                    waiting = handler.send(value)
                except StopIteration as end:
                    return end.value
                if not isinstance(waiting, _Wait):
                    raise TypeError(f"the handler yielded {waiting!r}: use `yield from` on a method of its call")
                value = yield waiting.wait
                if number % _WAITS_PER_TURN == 0:
                    yield self._member.next_turn
        finally:
            handler.close()

    def wait(self, wait: Callable[[Resume], None]) -> Waiting[Any]:
        return (yield _Wait(wait))

    def _tracked(self, name: str, steps: Waiting[T]) -> Waiting[T]:
        """Wrap `steps` to detect a handler that never runs them."""

        def started() -> Waiting[T]:
            self._not_started = ""
            return (yield from steps)

        self._check_waited()
        self._not_started = name
        return started()

    def _check_waited(self) -> None:
        if self._not_started:
            raise TypeError(f"`call.{self._not_started}(...)` has no effect without `yield from`")

    @property
    def stopping(self) -> bool:
        return self._member.stopped is not None

    @property
    def principal(self) -> Principal:
        return self.served.access.callers.principal_or_anonymous(self.served.outer)

    def authorize(self, action: Action, principal: Principal | None = None) -> Waiting[Explanation]:
        return self._tracked("authorize", self._authorize(action, principal))

    def identify(self) -> Waiting[Principal]:
        return self._tracked("identify", self._identify())

    def _identify(self) -> Waiting[Principal]:
        access, callers = self.served.access, self.served.access.callers
        if self.served.is_identified and not self._member.is_current and callers.may_be_new(self.served.outer):
            failure: ApiError | None = yield _Wait(partial(access.wait_for_token, self.served.outer))
            if failure is not None:
                raise failure
        try:
            return callers.principal(self.served.outer)
        except ApiError as error:
            if isinstance(error, TokenPending) and self.served.is_identified:
                raise
            return Principal(address=self.served.peer)

    def _authorize(self, action: Action, principal: Principal | None) -> Waiting[Explanation]:
        principal = principal or (yield from self._identify())
        if not isinstance(action, Action) or not isinstance(principal, Principal):
            raise TypeError("`authorize` takes an Action and a Principal, from trimaran.hooks.policy")
        verdict = yield _Wait(partial(self.served.access.explain, principal, action))
        return Explanation(verdict.allowed, verdict.plugin, verdict.reason)

    def header(self, revision: int) -> ResponseHeader:
        return WatchResponse.FromString(self._member.header(revision)).header

    def request(self, message: Message) -> Waiting[Any]:
        return self._tracked("request", self._request(message))

    def request_with_undo(self, message: Message, undo: Callable[[Any], Message | None]) -> Waiting[Any]:
        return self._tracked("request_with_undo", self._request(message, partial(self._applied, message, undo)))

    def next_events(self, key: bytes, range_end: bytes = b"", *, after: int) -> Waiting[WatchResponse]:
        return self._tracked("next_events", self._next_events(key, range_end, after))

    def wait_for_change(
        self, key: bytes, range_end: bytes = b"", *, after: int, deletes_only: bool = False
    ) -> Waiting[None]:
        return self._tracked("wait_for_change", self._wait_for_change(key, range_end, after, deletes_only))

    def send(self, message: Message) -> Waiting[None]:
        return self._tracked("send", self._send(message))

    def sleep(self, seconds: float) -> Waiting[None]:
        return self._tracked("sleep", self._sleep(seconds))

    def pause(self) -> Waiting[None]:
        return self._tracked("pause", self._pause())

    def _pause(self) -> Waiting[None]:
        yield _Wait(self._member.next_turn)

    def ask_members(self, name: str, request: bytes, timeout_s: float) -> Waiting[Mapping[int, bytes | ApiError]]:
        return self._tracked("ask_members", self._ask_members(name, request, timeout_s))

    def _ask_members(self, name: str, request: bytes, timeout_s: float) -> Waiting[Any]:
        if not isinstance(name, str) or not isinstance(request, bytes):
            raise TypeError("`ask_members` takes a str and bytes")
        check_size(request)
        return (yield _Wait(partial(ask_members, self._member, name, request, float(timeout_s))))

    def clean_up(self, message: Message) -> None:
        self._permitted(_CleanUpCall(self.served, message)).start(self._methods, self._cleaned_up)

    def _cleaned_up(self, result: bytes | ApiError) -> None:
        if isinstance(result, ApiError) and not self.stopping:
            self._member.host.warn("service_clean_up_failed", rpc=self.served.path, error=result.text)

    def _applied(self, message: Message, undo: Callable[[Any], Message | None], response: bytes) -> None:
        steps = self._undo(undo, _UNARY[type(message)].response.FromString(response))
        if self._undos is None:
            start(steps)
        else:
            self._undos.append(partial(start, steps))

    def _undo(self, undo: Callable[[Any], Message | None], response: Message) -> Steps:
        try:
            message = undo(response)
            while message is not None:
                call = _CleanUpCall(self.served, message)
                call.on_applied = lambda _response: None  # a member that stops waits for such writes
                result = yield partial(call.start, self._methods)
                if not isinstance(result, ApiError) or result.code not in _OUTAGES or self.stopping:
                    return self._cleaned_up(result)
                yield later(self._member, _UNDO_PAUSE_S)
        except Exception:
            self._member.host.warn("service_failed", rpc=self._method.path, error=traceback.format_exc())

    def _request(self, message: Message, on_applied: Callable[[bytes], None] | None = None) -> Waiting[Any]:
        while True:
            inner = self._permitted(_inner_call(self.served, message))
            inner.on_applied = on_applied
            try:
                result = yield _Wait(partial(inner.start, self._methods))
            finally:
                inner.cancel()
            if not isinstance(result, ApiError):
                return inner.rpc.response.FromString(result)
            if not isinstance(result, AuthOldRevision) or not isinstance(message, RangeRequest):
                raise result
            # Any auth change fails a read of several turns. Repeat it, as clients do, unless the token is void now.
            if self.served.is_identified:
                with suppress(InvalidAuthToken):  # the next attempt looks it up, or reports it
                    self.served.access.callers.principal(self.served.outer)

    def _wait_for_change(self, key: bytes, range_end: bytes, after: int, deletes_only: bool) -> Waiting[None]:
        yield from self._watch(key, range_end, after, deletes_only)

    def _next_events(self, key: bytes, range_end: bytes, after: int) -> Waiting[WatchResponse]:
        fields, revision = yield from self._watch(key, range_end, after, False)
        yield from self._require_watch(key, range_end)  # permissions may have changed during the wait
        if not fields:
            raise Compacted
        return WatchResponse.FromString(self._member.header(revision) + fields)

    def _require_watch(self, key: bytes, range_end: bytes) -> Waiting[None]:
        if not isinstance(key, bytes) or not isinstance(range_end, bytes):
            raise TypeError("key and range_end must be bytes")
        needs = Needs(self._method.path)
        needs.add(Verb.WATCH, key, range_end)
        return _waits(self.served.require(needs))

    def _watch(self, key: bytes, range_end: bytes, after: int, deletes_only: bool) -> Waiting[Any]:
        """Wait for a change in the range after revision `after`. Returns the value of a `_Wakeup`."""
        yield from self._require_watch(key, range_end)
        member, sink = self._member, _Wakeup()
        watcher = member.hub.add(0, key, range_end, max(int(after), 0) + 1, no_put=deletes_only, sink=sink)
        member.host.wake()
        try:
            return (yield _Wait(sink.wait))
        finally:
            member.hub.remove(watcher)

    def _send(self, message: Message) -> Waiting[None]:
        if not self._method.streaming:
            raise TypeError("`send` is only for a method that is declared with streaming=True")
        has_space = self.served.send(self._encoded(message))
        yield _Wait((lambda resume: resume(None)) if has_space else writable(self.served))

    def _sleep(self, seconds: float) -> Waiting[None]:
        if not seconds >= 0:
            raise ValueError(f"cannot sleep for {seconds} seconds")
        yield _Wait(later(self._member, float(seconds)))


def _waits(steps: Steps) -> Waiting[None]:
    """The kernel's steps, in the form that a handler yields."""
    value = None
    with suppress(StopIteration):
        while True:
            value = yield _Wait(steps.send(value))


def inherited_metadata(call: ServedCall) -> Mapping[str, str]:
    """The metadata for a service's requests. Omits the already checked `hasleader`, so they wait for a leader."""
    return {key: value for key, value in call.metadata.items() if key != "hasleader"}


class _InnerCall(OnBehalf):
    """A unary call of the member's own methods, with the credentials of `outer`. Implements api.call.Call."""

    def __init__(self, outer: ServedCall, message: Message) -> None:
        if type(message) not in _UNARY:
            raise TypeError(f"{type(message)} is not the request of a unary RPC in trimaran.api.messages")
        self.rpc = _UNARY[type(message)]
        self.path = self.rpc.path
        self.origin = outer
        self.metadata = inherited_metadata(outer)
        self.peer = outer.peer
        self.common_name = outer.outer.common_name
        self.cancelled = False
        self.on_cancel: Callable[[], None] | None = None
        self.on_writable: Callable[[], None] | None = None
        self.data = message.SerializeToString()
        self._done: Resume | None = None

    def start(self, methods: Mapping[str, Method], done: Resume) -> None:
        self._done = done
        methods[self.path].start(self, self.data)

    def cancel(self) -> None:
        if self._done is not None:
            self._done, self.cancelled = None, True
            if self.on_cancel is not None:
                self.on_cancel()

    def _end(self, result: bytes | ApiError) -> None:
        done, self._done = self._done, None
        if done is not None:
            done(result)

    def reply(self, message: bytes) -> None:
        self._end(message)

    def fail(self, code: int, text: str) -> None:
        self._end(from_status(code, text))

    def fail_with(self, error: ApiError) -> None:
        self._end(error)

    def send(self, _message: bytes) -> bool:
        raise AssertionError("a unary method replies once")

    def finish(self) -> None:
        raise AssertionError("a unary method replies once")


class _TrustedCall(_InnerCall, InProcess):
    """A request from a service that the embedding program has called."""


class _TaskCall(_InnerCall, AsTask):
    """A request from a service that a task has called."""

    def __init__(self, outer: ServedCall, message: Message, user: str) -> None:
        super().__init__(outer, message)
        self.user = user


def _inner_call(call: ServedCall, message: Message) -> _InnerCall:
    if isinstance(call.outer, AsTask):
        return _TaskCall(call, message, call.outer.user)
    return (_TrustedCall if isinstance(call.outer, InProcess) else _InnerCall)(call, message)


class _CleanUpCall(_InnerCall, Internal):
    """A request that cleans up after a service's call. It has all permissions."""


class _Wakeup:
    """The sink of a watcher. `wait` gives the first delivery and its revision; an empty one after a compaction."""

    def __init__(self) -> None:
        future = Future()
        self.set, self.wait = future.set, future.wait

    def deliver(self, _watcher: Watcher, fields: bytes, _count: int, revision: int) -> None:
        self.set((fields, revision))

    def compacted(self, _watcher: Watcher, compact_revision: int) -> None:
        self.set((b"", compact_revision))

    def caught_up(self) -> None:
        """Ignored: no progress was requested."""
