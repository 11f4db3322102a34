"""Calls between members: outgoing calls that wait for a response, and the handlers of incoming ones.

Owns call numbers, deadlines and limits. No I/O: messages come in by `receive` and go out by `take`. Messages for a
member that cannot be reached are kept until the link is up, at most for the request timeout: after a start, links come
up one by one. A request that is safe to repeat is sent again while it has no response: a lease cannot wait for a
timeout.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from math import inf
from typing import Final

from trimaran.api import errors
from trimaran.api.errors import ApiError
from trimaran.member.base.condition import Use
from trimaran.member.base.core import MemberCore
from trimaran.member.parts.peer_rpc_codec import PeerMethod, PeerRpc

#: Calls that may wait for a response concurrently.
CALLS_MAX = 100_000
#: Messages kept for one unreachable member; further ones are dropped.
HELD_MAX: Final = 10_000

#: Time until an unanswered request is sent again, in seconds. It doubles with each repetition.
REPEAT_S: Final = 0.5
#: Requests that are cheap, and harmless if they arrive twice.
_REPEATABLE: Final = (
    PeerMethod.LEASE_RENEW,
    PeerMethod.LEASE_RENEW_PROMPTLY,
    PeerMethod.WAITING_RENEWALS,
    PeerMethod.LEASE_TIME_TO_LIVE,
    PeerMethod.STATUS,
    PeerMethod.VERSION,
)

#: Called with the response's body, or the error.
Done = Callable[["bytes | ApiError"], None]
#: Handles a request's body, and calls `done` once, immediately or later.
Handler = Callable[[bytes, Done], None]


class _Call:
    __slots__ = ("deadline", "done", "repeat_at", "repeat_s", "request", "to")

    def __init__(self, request: PeerRpc, now: float, deadline: float, done: Done) -> None:
        self.to = request.to
        self.request = request
        self.deadline = deadline
        self.done = done
        self.repeat_s = REPEAT_S
        self.repeat_at = now + REPEAT_S if request.method in _REPEATABLE else inf


class PeerRpcs:
    def __init__(self, member: MemberCore, first_number: int) -> None:
        self._member = member
        self._number = first_number
        self._calls: dict[int, _Call] = {}
        self._outgoing: list[PeerRpc] = []
        # By member: messages in order, each with its deadline.
        self._queued: dict[int, deque[tuple[float, PeerRpc]]] = {}
        self._handlers: dict[int, Handler] = {}

    def serve(self, method: PeerMethod, handler: Handler) -> None:
        self._handlers[method] = handler

    def call(self, to: int, method: PeerMethod, body: bytes, done: Done) -> None:
        """Call one member. After a Timeout, the request may still have been carried out."""
        member = self._member
        if len(self._calls) >= CALLS_MAX:
            done(errors.RequestTooManyRequests())
            return
        self._number += 1
        request = PeerRpc(to, member.id, method, self._number, body)
        self._calls[self._number] = _Call(request, member.host.now(), member.deadline(), done)
        self._send(request)

    def call_leader(self, method: PeerMethod, body: bytes, done: Done) -> None:
        """Call the leader. If this member leads, its own handler is called."""
        member = self._member
        if member.stopped is not None:
            done(member.stopped)
        elif not member.has_leader:
            done(errors.NoLeader())
        else:
            self.call_any(member.id if member.is_leader else member.order.leader, method, body, done)

    def call_any(self, to: int, method: PeerMethod, body: bytes, done: Done) -> None:
        """Call a member, which may be this one."""
        if to == self._member.id:
            self._handlers[method](body, done)
        else:
            self.call(to, method, body, done)

    def receive(self, rpc: PeerRpc) -> None:
        """Handle a request or a response. Responses to calls that have ended are dropped."""
        if rpc.is_response:
            call = self._calls.get(rpc.number)
            if call is not None and call.to == rpc.sender:
                del self._calls[rpc.number]
                call.done(_error(rpc.body) if rpc.refused else rpc.body)
            return
        handler = self._handlers.get(rpc.method)
        if (error := self._member.refusal(Use.CALL)) is not None:
            self._answer(rpc, error)
        elif handler is None:
            text = f"member {self._member.id:x} does not support the peer RPC {rpc.method}: upgrade it"
            self._answer(rpc, ApiError(text))
        else:
            handler(rpc.body, partial(self._answer, rpc))

    def _answer(self, request: PeerRpc, result: bytes | ApiError) -> None:
        refused = isinstance(result, ApiError)
        body = f"{type(result).__name__} {result.text}".encode() if isinstance(result, ApiError) else result
        self._send(
            request._replace(to=request.sender, sender=self._member.id, body=body, is_response=True, refused=refused)
        )

    def _send(self, rpc: PeerRpc) -> None:
        member = self._member
        if rpc.to in member.linked_since:
            self._outgoing.append(rpc)
            member.host.wake()
            return
        queued = self._queued.setdefault(rpc.to, deque())
        if len(queued) < HELD_MAX:
            queued.append((member.deadline(), rpc))

    def link_up(self, peer: int) -> None:
        """Send the messages kept for this member, except requests whose callers have timed out."""
        for _, rpc in self._queued.pop(peer, ()):
            if rpc.is_response or rpc.number in self._calls:
                self._outgoing.append(rpc)

    @property
    def waiting(self) -> bool:
        """Whether there are messages to send."""
        return bool(self._outgoing)

    def take(self) -> list[PeerRpc]:
        """Take the messages to send."""
        outgoing, self._outgoing = self._outgoing, []
        return outgoing

    def tick(self, now: float) -> None:
        """End calls that timed out, repeat unanswered requests, and drop kept messages past their deadline."""
        for queued in self._queued.values():
            while queued and queued[0][0] <= now:
                queued.popleft()
        self._end([number for number, call in self._calls.items() if call.deadline <= now], errors.Timeout)
        for call in self._calls.values():
            if call.repeat_at <= now and call.to in self._member.linked_since:
                call.repeat_s *= 2
                call.repeat_at = now + call.repeat_s
                self._send(call.request)

    def extend_lease_calls(self) -> None:
        """A large write is being applied here. These calls may wait for the same one at the leader."""
        deadline = self._member.deadline()
        for call in self._calls.values():
            if call.request.method in (PeerMethod.LEASE_RENEW, PeerMethod.LEASE_TIME_TO_LIVE):
                call.deadline = deadline

    def leader_lost(self, leader: int) -> None:
        """End the calls to this leader now, without waiting for the timeout. They may have been carried out."""
        self._end([number for number, call in self._calls.items() if call.to == leader], errors.LeaderChanged)

    def _end(self, numbers: list[int], error: type[ApiError]) -> None:
        for number in numbers:
            call = self._calls.pop(number, None)  # the callback of an earlier call may have ended it
            if call is not None:
                call.done(error())

    def stop(self, error: ApiError) -> None:
        calls, self._calls = self._calls, {}
        for call in calls.values():
            call.done(error)
        self._outgoing.clear()
        self._queued.clear()


def _error(body: bytes) -> ApiError:
    """The error that a refusal names. For a class unknown to this build, a generic error with the same text."""
    name, _, text = body.decode("utf-8", "replace").partition(" ")
    kind = getattr(errors, name, None)
    if isinstance(kind, type) and issubclass(kind, ApiError) and kind.text == text:
        return kind()
    return ApiError(text)
