"""Requests that only the leader may make: lease expiries and checkpoints, automatic compactions, version steps, and the
removal of silent members from a shared log.

Each depends on what the leader knew when it decided. It can reach the log much later: a deposed leader forwards it to
its successor, and a shared log accepts an abandoned call after newer ones. So it carries its term and a sequence number.
That number also says which entries the leader had applied, so a request cannot reach a lease that was granted later.
Invariant: the requests of a term take effect in that term and in the order in which they were made, or not at all.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf

from trimaran.member.base.core import MemberCore
from trimaran.member.parts.proposals import Proposals
from trimaran.state.auth import MEMBER
from trimaran.state.entry import Kind, encode_leader_only, first_sequence
from trimaran.state.machine import ApplyResult


class LeaderRequests:
    def __init__(self, member: MemberCore, proposals: Proposals) -> None:
        self._proposals = proposals
        self.member = member
        # The term and sequence number of the last request.
        self._term = 0
        self._sequence = 0
        self._settle_again_at = -inf

    @property
    def next_sequence(self) -> int:
        machine = self.member.machine
        return max(self._sequence + 1, machine.leader_sequence + 1, first_sequence(machine.applied_index))

    def propose(self, kind: Kind, body: bytes, done: Callable[[ApplyResult], None]) -> None:
        """Like `Member.propose`, for a leader. The outcome of a request that came too late is LeaderChanged."""
        term, sequence = self.member.order.term, self.next_sequence
        if not self.member.machine.version.is_below_floor:  # or it is refused at once, and needs no settling
            self._term, self._sequence = term, sequence
        fenced = encode_leader_only(term, sequence, kind, body)
        self._proposals.add(Kind.LEADER_ONLY, fenced, done, 0, MEMBER, b"")

    @property
    def settled(self) -> bool:
        """Whether none of this member's earlier requests can still take effect."""
        member = self.member
        return self._term != member.order.term or self._sequence <= member.machine.leader_sequence

    def settle(self) -> None:
        """Supersede the outstanding requests with one that has no effect. Call it at every tick, as that may be lost too.

        It reuses the last sequence number: with a new one for each attempt, a slow log would never catch up.
        """
        member = self.member
        if not self.settled and member.timers.now >= self._settle_again_at:
            self._settle_again_at = member.timers.now + member.config.election_s
            body = encode_leader_only(self._term, self._sequence, Kind.LEASE_CHECKPOINT, b"")
            self._proposals.add(Kind.LEADER_ONLY, body, lambda _: None, 0, MEMBER, b"")
