"""The Revoke RPC: a client logs out, and its token becomes invalid at every member.

Only tokens that live in the members' memory can be revoked, so their revocations live there too. A member sends a new
revocation to the others immediately. It also repeats all that it has, with growing pauses, because a member may have
missed one or restarted. A new link, or a missed revocation, begins those pauses again.
Messages have the digests of tokens, never the tokens.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass
from functools import partial
from typing import Final

from trimaran.api.errors import ApiError, StatusCode, StatusError
from trimaran.api.messages import RevokeTokenRequest, RevokeTokenResponse
from trimaran.member.access.authorization import AccessControl
from trimaran.member.access.callers import token_of
from trimaran.member.access.revocations import Revocation, token_digest
from trimaran.member.base.steps import Resume, Steps
from trimaran.member.parts.peer_rpc_codec import PeerMethod
from trimaran.member.parts.peer_rpcs import Done
from trimaran_server.broadcast import ask_each, linked_peers
from trimaran_server.pipeline.call import ServedCall
from trimaran_server.pipeline.long_calls import reply_now, run_for

REVOKE_PATH: Final = "/trimaran.Tokens/Revoke"
#: How long a call waits for the other members, and how often a member looks for those whose repetition is due.
RESEND_S: Final = 2.0
PAUSE_S_MAX: Final = 120.0
_SIGNED: Final = "trimaran: this kind of token cannot be revoked; it stays valid until it expires"


@dataclass
class _Schedule:
    """When all revocations are next sent to one member."""

    linked_since: float
    due_at: float = 0.0
    pause_s: float = RESEND_S


class TokenRevocation:
    def __init__(self, access: AccessControl) -> None:
        self._access = access
        self._member = access.member
        self._callers = access.callers
        self._schedules: dict[int, _Schedule] = {}
        access.member.peer_rpcs.serve(PeerMethod.TOKENS_REVOKED, self._learn)

    def revoke(self, call: ServedCall, _request: RevokeTokenRequest) -> None:
        run_for(call, self._revoke(call))

    def _revoke(self, call: ServedCall) -> Steps:
        callers = self._callers
        if callers.unknown_token(call.outer):
            error: ApiError | None = yield partial(self._access.wait_for_token, call.outer)
            if error is not None:
                raise error
        token = token_of(call.outer)
        user = callers.token_principal(token, call.peer).name  # raises for an invalid token
        if callers.port.resolve_local(token) is None:
            raise StatusError(StatusCode.FAILED_PRECONDITION, _SIGNED)
        revoked = {token_digest(token): callers.revoked.next_of(user)}
        self._keep(revoked)
        unconfirmed = yield partial(self._announce, revoked)
        reply_now(call, RevokeTokenResponse(unconfirmed=unconfirmed))

    def _learn(self, body: bytes, done: Done) -> None:
        self._keep({digest: Revocation(*fields) for digest, fields in json.loads(body).items()})
        done(b"")

    def _keep(self, revoked: Mapping[str, Revocation]) -> None:
        if not self._callers.revoked.by_digest:
            self._member.timers.call_after(RESEND_S, self._resend)
        self._callers.revoke(revoked)

    def _announce(self, revoked: Mapping[str, Revocation], resume: Resume) -> None:
        """`resume` gets the members that have not confirmed it. They are told again, even if the call has ended."""
        member = self._member

        def note(results: Mapping[int, bytes | ApiError]) -> None:
            failed = [peer for peer, result in results.items() if isinstance(result, ApiError)]
            for peer in failed:
                self._schedules.pop(peer, None)
            resume(failed)

        others = [each.id for each in member.machine.members.all() if each.id != member.id]
        ask_each(member, others, PeerMethod.TOKENS_REVOKED, _encode(revoked), RESEND_S, note)

    def _resend(self) -> None:
        member = self._member
        self._schedules = {peer: self._schedule_of(peer) for peer in linked_peers(member)}
        for peer, schedule in self._schedules.items():
            if schedule.due_at <= member.timers.now:
                schedule.pause_s = min(2 * schedule.pause_s, PAUSE_S_MAX)
                schedule.due_at = member.timers.now + schedule.pause_s
                body = _encode(self._callers.revoked.by_digest)
                member.peer_rpcs.call(peer, PeerMethod.TOKENS_REVOKED, body, lambda _: None)
        member.timers.call_after(RESEND_S, self._resend)

    def _schedule_of(self, peer: int) -> _Schedule:
        linked_since, known = self._member.linked_since[peer], self._schedules.get(peer)
        return known if known is not None and known.linked_since == linked_since else _Schedule(linked_since)


def _encode(revoked: Mapping[str, Revocation]) -> bytes:
    return json.dumps(revoked).encode()
