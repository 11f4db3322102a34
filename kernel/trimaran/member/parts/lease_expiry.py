"""The leader's regular work on leases: revoking expired ones, and saving the remaining time of long ones.

A lease whose time is over is not revoked immediately. The leader first confirms that it could have served a renewal, and asks
every connected member for the renewals that wait there. So a renewal that has reached any of them in time counts.
Source: etcd server/lease/lessor.go, server/etcdserver/server.go (revokeExpiredLeases; behaviour).
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from math import inf
from typing import Final

from trimaran.api.errors import ApiError
from trimaran.member.base.condition import Use
from trimaran.member.base.steps import Future, Steps, Wait, run
from trimaran.member.parts.elapsed_time import ElapsedTime
from trimaran.member.parts.leader_requests import LeaderRequests
from trimaran.member.parts.lease_entries import (
    EXPIRIES_PER_TICK,
    expiry_entries,
    propose_checkpoints,
)
from trimaran.member.parts.log_deadlines import LogDeadlines
from trimaran.member.parts.peer_rpc_codec import PeerMethod, decode_numbers
from trimaran.member.parts.peer_rpcs import PeerRpcs
from trimaran.state.entry import Kind
from trimaran.state.machine import ApplyResult

#: The longest time between two ticks of the leases, even if the heartbeat interval is longer.
LEASE_TICK_S: Final = 0.1
#: A member is still asked for this many election timeouts after its link broke. After that, it delays no expiry.
_REDIAL_ELECTIONS: Final = 2


class LeaseExpiry:
    """Revokes expired leases and saves checkpoints, on the leader.

    `confirm_leadership` and `next_turn` are the member's. `expired` gets the outcome of each entry that it proposes.
    """

    def __init__(
        self,
        requests: LeaderRequests,
        elapsed: ElapsedTime | LogDeadlines,
        peer_rpcs: PeerRpcs,
        confirm_leadership: Wait,
        next_turn: Wait,
        expired: Callable[[ApplyResult], None],
    ) -> None:
        self._member = requests.member
        self.requests = requests
        self.elapsed = elapsed
        self.timers = elapsed.timers
        self._peer_rpcs = peer_rpcs
        self._confirm_leadership = confirm_leadership
        self._next_turn = next_turn
        self._expired = expired
        #: Ends the inquiry in progress, at the latest when the timers show `_gives_up_at`.
        self._inquiry: Future | None = None
        self._gives_up_at = inf
        #: Leases that were due by this time may be revoked.
        self._cleared_until = -inf
        #: The entries in flight, and whether one has ended since the last tick.
        self._in_flight = 0
        self._has_moved = False

    def take_over(self) -> bool:
        """Let a leader start the lease timers as soon as that is safe. Returns whether they are running.

        It is safe once no older checkpoint or expiry can still take effect: neither one of an earlier term, nor its own
        from before it lost contact with a shared log. And the cluster must have reached the floor, so that they can be
        proposed.
        """
        member, timers = self._member, self.timers
        if member.machine.version.is_below_floor:
            return False
        if not timers.primary and member.machine.applied_term == member.order.term and self.requests.settled:
            # Each lease gets an extra election timeout: its client could not renew it during the election.
            timers.promote(member.config.election_s, member.last_term_s)
            self.elapsed.take_over()
        return timers.primary

    def tick(self) -> None:
        """Revoke expired leases and save checkpoints. Call it at every tick of a leader's leases."""
        requests, timers = self.requests, self.timers
        if not self.take_over():
            requests.settle()
            return
        self.elapsed.tick()
        if self._inquiry is not None and timers.now >= self._gives_up_at:
            self._inquiry.set()
        elif not (self._in_flight and self._has_moved):  # no earlier revocations are making progress
            self._expire()
        self._has_moved = False
        if self._inquiry is None and timers.has_expired():
            run(self._inquire())
        if checkpoints := self.elapsed.due_checkpoints():
            propose_checkpoints(requests, checkpoints)

    def _inquire(self) -> Steps:
        """Ask for the renewals that have arrived by now, and then revoke the leases that are still due."""
        began_at, ended = self.timers.now, Future()
        self._inquiry, self._gives_up_at = ended, inf
        if (yield self._confirm_leadership) is None:
            # A member that is paused or has just died must not keep leases alive for long.
            self._gives_up_at = self.timers.now + self._member.config.election_s
            self._collect_renewals(ended)
            yield ended.wait
            self._cleared_until = began_at
            if not self._in_flight:
                self._expire()
        self._inquiry = None

    def _collect_renewals(self, ended: Future) -> None:
        member = self._member
        recently = member.timers.now - _REDIAL_ELECTIONS * member.config.election_s
        peers = {*member.linked_since, *[peer for peer, at in member.link_lost_at.items() if at > recently]}
        waiting_for = {member.id, *peers}

        def heard(peer: int, response: bytes | ApiError | None) -> None:
            if isinstance(response, bytes):
                self.timers.spare(decode_numbers(response))
            waiting_for.discard(peer)
            if not waiting_for:
                ended.set()

        for peer in sorted(peers):
            self._peer_rpcs.call(peer, PeerMethod.WAITING_RENEWALS, b"", partial(heard, peer))
        self._next_turn(partial(heard, member.id))  # its own sockets are read first

    def _expire(self) -> None:
        if self._member.is_leader and self._member.allows(Use.STATE) and self._member.gate.is_open:
            expired = self.timers.expired(EXPIRIES_PER_TICK, self._cleared_until)
            proposed = expire_leases(self.requests, expired, self._applied)
            self._in_flight += proposed

    def _applied(self, outcome: ApplyResult) -> None:
        self._in_flight, self._has_moved = self._in_flight - 1, True
        self._expired(outcome)
        if outcome.error is None:
            self._expire()


def expire_leases(requests: LeaderRequests, expired: list[int], done: Callable[[ApplyResult], None]) -> int:
    """Propose to revoke these leases. Returns the number of entries."""
    entries = expiry_entries(requests, expired)
    for body in entries:
        requests.propose(Kind.LEASE_EXPIRE, body, done)
    return len(entries)


def checkpoint_leases(leases: LeaseExpiry, done: Callable[[ApplyResult], None]) -> None:
    """Save the remaining time of every lease before a planned stop. Calls `done` with the outcome of the last entry."""
    requests = leases.requests
    checkpoints = leases.elapsed.final_checkpoints() if requests.member.is_leader else []
    propose_checkpoints(requests, checkpoints, done)
