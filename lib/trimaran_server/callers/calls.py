"""The calls of an embedded client, made as another caller.

The embedded client's own calls have the rights of the embedding program. None of them reaches the member: every method
gets a `_CallerCall` in its place, which has only the caller's credentials.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Mapping
from dataclasses import replace
from functools import partial
from typing import Any, Final, NamedTuple

from trimaran.api import errors
from trimaran.api.call import AsTask, Call, InProcess, Method, OnBehalf
from trimaran.api.errors import ApiError, StatusCode, StatusError
from trimaran.api.services import SPECS
from trimaran.runtime.interface import Node
from trimaran_client.embedded.calls import EmbeddedCalls
from trimaran_client.embedded.task_calls import NO_METADATA
from trimaran_server.pipeline.call import ServedCall
from trimaran_server.pipeline.pipeline import Pipeline
from trimaran_server.pipeline.streams import EndedStream

#: How often a request is repeated because users or roles changed while it was in progress.
_REPEATS_MAX: Final = 10
_REVOKE: Final = "/etcdserverpb.Lease/LeaseRevoke"
_WATCH: Final = "/etcdserverpb.Watch/Watch"
_TIMES: Final = "/trimaran.History/Times"


class Caller(NamedTuple):
    """The identity and restrictions of an in-process client; anonymous by default."""

    peer: str
    metadata: Mapping[str, str] = NO_METADATA
    common_name: str = ""
    #: The user of a task, and the paths that it may call without a stored role.
    task_user: str = ""
    paths_without_role: Container[str] = ()
    is_embedding_program: bool = False
    #: The call of the service that acts for this caller.
    origin: ServedCall | None = None
    read_only: bool = False
    #: Takes the path of a failed call, and its error.
    on_error: Callable[[str, ApiError], None] | None = None


class CallerCalls:
    """Sends calls through the pipeline on behalf of one caller. `calls` is for an EmbeddedBackend."""

    def __init__(self, node: Node, pipeline: Pipeline, caller: Caller) -> None:
        self.pipeline = pipeline
        self.caller = caller
        # If the member's turn ran inside a task, a slow disk would count as the task's stall.
        self.calls = EmbeddedCalls(node, self._as_caller, takes_turns=False)

    def close(self) -> None:
        """End all open calls. The member keeps running, so its part of each, such as a watcher, is cancelled too."""
        running = list(self.calls.open)
        self.calls.close(errors.Stopped())
        for call in running:
            call.cancel()

    def _as_caller(self, method: Method) -> Method:
        return replace(method, start=partial(self._start, method), deny=None)

    def _start(self, method: Method, inner: Call, *request: bytes, repeats: int = _REPEATS_MAX) -> Any:
        if (refusal := self._refusal(method, *request)) is not None:
            inner.fail(int(refusal.code), refusal.text)
            return EndedStream()
        caller = self.caller
        kind = _TaskCall if caller.task_user else _EmbeddedCall if caller.is_embedding_program else _CallerCall
        call = kind(inner, self)
        if repeats and not method.client_streaming and not method.server_streaming:
            call.repeat = partial(self._start, method, inner, *request, repeats=repeats - 1)
        return method.start(call, *request)

    def _refusal(self, method: Method, request: bytes = b"") -> ApiError | None:
        if self.caller.read_only and not _only_reads(method, request):
            return StatusError(StatusCode.PERMISSION_DENIED, f"trimaran: a read_only method cannot call {method.path}")
        return self.calls.closed


def _only_reads(method: Method, request: bytes) -> bool:
    if method.client_streaming:
        return method.path == _WATCH
    return (
        method.read_only or method.path == _TIMES or (method.path in SPECS and SPECS[method.path].only_reads(request))
    )


class _CallerCall(OnBehalf):
    """Implements api.call.Call, by forwarding to the client's call."""

    def __init__(self, inner: Call, owner: CallerCalls) -> None:
        caller = owner.caller
        self.path = inner.path
        self.peer, self.common_name, self.origin = caller.peer, caller.common_name, caller.origin
        self.metadata: Mapping[str, str] = {**inner.metadata, **caller.metadata}
        self.reply, self.send, self.finish = inner.reply, inner.send, inner.finish
        self.repeat: Callable[[], object] | None = None
        self._inner = inner
        self._owner = owner
        # A cancelled block revokes its lease without waiting, and an authorizer may not have allowed that yet.
        self._can_be_cancelled = inner.path != _REVOKE

    @property
    def cancelled(self) -> bool:
        return self._can_be_cancelled and self._inner.cancelled

    @property
    def on_cancel(self) -> Callable[[], None] | None:
        return self._inner.on_cancel

    @on_cancel.setter
    def on_cancel(self, callback: Callable[[], None] | None) -> None:
        if self._can_be_cancelled:
            self._inner.on_cancel = callback

    @property
    def on_writable(self) -> Callable[[], None] | None:
        return self._inner.on_writable

    @on_writable.setter
    def on_writable(self, callback: Callable[[], None] | None) -> None:
        self._inner.on_writable = callback

    def fail(self, code: int, text: str) -> None:
        error, owner = errors.from_status(code, text), self._owner
        # A change of users or roles fails the requests in progress, without effect. Remote clients repeat them too.
        if isinstance(error, errors.AuthOldRevision) and self.repeat is not None and self._has_valid_credentials():
            owner.pipeline.member.next_turn(self._start_again)
            return
        if owner.caller.on_error is not None:
            owner.caller.on_error(self.path, error)
        self._inner.fail(code, text)

    def _has_valid_credentials(self) -> bool:
        """Whether the caller is still identified after an auth change, which invalidates signed tokens."""
        call: Any = self
        return bool(self._owner.pipeline.callers.principal_or_anonymous(call).name)

    def _start_again(self, _: object) -> None:
        if self.repeat is not None and not self.cancelled:
            self.on_cancel = None
            self.repeat()


class _TaskCall(_CallerCall, AsTask):
    def __init__(self, inner: Call, owner: CallerCalls) -> None:
        super().__init__(inner, owner)
        self.user = owner.caller.task_user
        self.needs_no_role = inner.path in owner.caller.paths_without_role


class _EmbeddedCall(_CallerCall, InProcess):
    """A call from a service that the embedding program has called."""
