"""Logs when this member and its leader have different authorizers, admission checks or observers, or different rules.

Each member enforces its own, so a client can bypass a plugin or a rule through any member that lacks it.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from trimaran.api.errors import ApiError
from trimaran.member.member import Member
from trimaran.member.parts.peer_rpc_codec import PeerMethod
from trimaran.member.parts.peer_rpcs import Done

COMPARE_S: Final = 60.0
#: What a member without any of these plugins has.
DEFAULT_SUMMARY: Final = "authorization=rbac admission= observers="


class Agreement:
    """Compares `summary()` by a peer RPC."""

    def __init__(self, member: Member, method: PeerMethod, summary: Callable[[], str]) -> None:
        self._member = member
        self._method = method
        self._summary = summary
        #: By member, the two summaries that were logged.
        self._logged: dict[str, tuple[str, str]] = {}
        member.peer_rpcs.serve(method, self._asked)

    def compare(self) -> None:
        """Compare now, and every COMPARE_S from now on."""
        member = self._member
        if member.stopped is not None:
            return
        if member.has_leader and not member.is_leader:
            body = f"{member.id:x} {self._summary()}".encode()
            member.peer_rpcs.call_leader(self._method, body, partial(self._responded, member.order.leader))
        member.timers.call_after(COMPARE_S, self.compare)

    def _asked(self, body: bytes, done: Done) -> None:
        other, _, summary = body.decode(errors="replace").partition(" ")
        self._note(other, summary)
        done(self._summary().encode())

    def _responded(self, leader: int, response: bytes | ApiError) -> None:
        if not isinstance(response, ApiError):
            self._note(f"{leader:x}", response.decode(errors="replace"))

    def _note(self, other: str, summary: str) -> None:
        own = self._summary()
        if summary == own:
            self._logged.pop(other, None)
        elif self._logged.get(other) != (own, summary):
            self._logged[other] = own, summary
            advice = "give all members the same settings and rules: each enforces only its own"
            self._member.host.warn("policy_differs", own=own, other=summary, peer=other, next_step=advice)
