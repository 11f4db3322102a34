"""Which members a membership change may count on. A link alone does not show that.

A member whose condition does not count towards a quorum tells the others at every tick, and a report is valid for one election
timeout. So healthy members send nothing, and a restart leaves nothing stale. Silence covers a member that cannot send, and a
repair in a release that does not report its condition.
"""

from __future__ import annotations

from collections.abc import Mapping
from math import inf
from typing import Final

from trimaran.member.base.condition import Use
from trimaran.member.base.core import MemberCore
from trimaran.member.parts.peer_rpc_codec import PeerMethod
from trimaran.member.parts.peer_rpcs import Done, PeerRpcs

SILENT: Final = "SILENT"


class PeerConditions:
    """`heard_at` has the time of each peer's last message of the consensus."""

    def __init__(self, member: MemberCore, peer_rpcs: PeerRpcs, heard_at: Mapping[int, float]) -> None:
        self._member = member
        self._peer_rpcs = peer_rpcs
        self._heard_at = heard_at
        #: By peer: when it last reported a condition, and its name.
        self._reported: dict[int, tuple[float, str]] = {}
        peer_rpcs.serve(PeerMethod.CONDITION, self._note)

    def tick(self) -> None:
        member = self._member
        if not member.allows(Use.QUORUM) and member.order.consensus is not None and member.stopped is None:
            report = member.id.to_bytes(8) + member.condition.name.encode()
            for peer in member.linked_since:
                self._peer_rpcs.call(peer, PeerMethod.CONDITION, report, lambda _: None)

    def _note(self, report: bytes, done: Done) -> None:
        self._reported[int.from_bytes(report[:8])] = (self._member.timers.now, report[8:].decode("ascii", "replace"))
        done(b"")

    def impairment(self, peer: int) -> str:
        """Why a leader cannot count on this member, which may be itself; "" if it can."""
        member = self._member
        if peer == member.id:
            return "" if member.allows(Use.QUORUM) else member.condition.name
        recently = member.timers.now - member.config.election_s
        reported_at, condition = self._reported.get(peer, (-inf, ""))
        if reported_at >= recently:
            return condition
        # Raft's `active` is false for a moment in each election timeout, and another consensus may be silent while idle.
        is_active = any(each.id == peer and each.active for each in member.order.status().progress)
        return "" if is_active or self._heard_at.get(peer, -inf) >= recently else SILENT
