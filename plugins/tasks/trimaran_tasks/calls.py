"""The calls of one run of a task: those of an embedded client, made as the task's user.

The embedded client's calls have the rights of the embedding program. None of them reaches the member: every method
gets a `_TaskCall` in its place, which has only a user's name.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any, Final, NamedTuple

from trimaran.api import errors
from trimaran.api.call import AsTask, Call, Method
from trimaran.api.errors import ApiError
from trimaran.member.member import Member
from trimaran.runtime.node import Node
from trimaran_client.embedded.calls import EmbeddedCalls
from trimaran_support.journal import READ_PATH, SNAPSHOT_PATH

#: How often a request is repeated because users or roles changed while it was in progress.
_REPEATS_MAX: Final = 10

#: Takes the path of a failed call, and its error.
OnError = Callable[[str, ApiError], None]


class _Caller(NamedTuple):
    user: str
    on_error: OnError
    member: Member
    reads_log: bool


def open_calls(node: Node, user: str, on_error: OnError, *, reads_log: bool) -> EmbeddedCalls:
    caller = _Caller(user, on_error, node.member, reads_log)
    methods = {
        path: replace(method, start=partial(_start, method, caller), deny=None) for path, method in node.methods.items()
    }
    # If the member's turn ran inside the task, a slow disk would count as the task's stall.
    return EmbeddedCalls(node, methods, takes_turns=False)


def close_calls(calls: EmbeddedCalls) -> None:
    """The member keeps running, so it must also drop its part of each call, such as a watcher."""
    running = list(calls.open)
    calls.close(errors.Stopped())
    for call in running:
        call.cancel()


def _start(method: Method, caller: _Caller, inner: Call, *request: bytes, repeats: int = _REPEATS_MAX) -> Any:
    call = _TaskCall(inner, caller)
    if repeats and not method.client_streaming and not method.server_streaming:
        call.repeat = partial(_start, method, caller, inner, *request, repeats=repeats - 1)
    return method.start(call, *request)


class _TaskCall(AsTask):
    """Implements api.call.Call, by forwarding to the client's call."""

    peer = "in-process"
    common_name = ""

    def __init__(self, inner: Call, caller: _Caller) -> None:
        self.user = caller.user
        # The operator has configured it to copy this member's data, and enabling auth must not end that.
        self.needs_no_role = caller.reads_log and inner.path in (READ_PATH, SNAPSHOT_PATH)
        self.path = inner.path
        self.metadata = inner.metadata
        self.reply, self.send, self.finish = inner.reply, inner.send, inner.finish
        self.repeat: Callable[[], object] | None = None
        self._inner = inner
        self._caller = caller

    @property
    def cancelled(self) -> bool:
        return self._inner.cancelled

    @property
    def on_cancel(self) -> Callable[[], None] | None:
        return self._inner.on_cancel

    @on_cancel.setter
    def on_cancel(self, callback: Callable[[], None] | None) -> None:
        self._inner.on_cancel = callback

    @property
    def on_writable(self) -> Callable[[], None] | None:
        return self._inner.on_writable

    @on_writable.setter
    def on_writable(self, callback: Callable[[], None] | None) -> None:
        self._inner.on_writable = callback

    def fail(self, code: int, text: str) -> None:
        error = errors.from_status(code, text)
        # A change of users or roles fails the requests in progress, without effect. Remote clients repeat them too.
        if isinstance(error, errors.AuthOldRevision) and self.repeat is not None:
            self._caller.member.next_turn(self._start_again)
        else:
            self._caller.on_error(self.path, error)
            self._inner.fail(code, text)

    def _start_again(self, _: object) -> None:
        if self.repeat is not None and not self.cancelled:
            self.on_cancel = None
            self.repeat()
