"""The leader's control of the cluster version: up when all members support more, down when a client asked for it.

Owns when a step is proposed; state/cluster_version.py defines what it means. Members are asked by peer RPC, so the
running build counts. Nothing is decided while a member that has ever started cannot be reached, and members are only
asked if a decision is due.

The step up to FLOOR is the exception: it asks nobody, because no other entry can be proposed before it. The greeting
refuses a build below the floor, so a leader's election proves that a majority supports it. A shared log has no greeting;
a member there that lacks the floor stops at the step.
Source: etcd server/etcdserver/version/monitor.go (behaviour).
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from math import inf
from typing import TYPE_CHECKING

from trimaran.api.errors import ApiError
from trimaran.member.parts.peer_rpc_codec import PeerMethod
from trimaran.state.cluster_version import Step, encode_version
from trimaran.state.entry import Kind
from trimaran.state.version import FLOOR, Version, parse_version

if TYPE_CHECKING:
    from trimaran.member.member import Member
    from trimaran.state.machine import ApplyResult

#: Interval between two rounds of requests; etcd's monitorVersionInterval is 4 s.
CHECK_INTERVAL_S = 1.0


class VersionKeeper:
    """`start` begins the checks; they run as long as the member, and act only while it leads."""

    def __init__(self, member: Member) -> None:
        self._member = member
        self._responses: dict[int, Version] = {}
        self._waiting: set[int] = set()
        self._proposed = False
        self._asked_at = -inf
        self._seen = member.machine.version.current
        #: Called when the cluster's version has changed, for logs.
        self.on_change: Callable[[Version], None] = lambda _version: None
        member.peer_rpcs.serve(PeerMethod.VERSION, lambda _body, done: done(str(member.machine.version.own).encode()))

    def start(self) -> None:
        self._member.timers.call_after(0.0, self._check)  # at each tick: a new cluster must not wait

    def raise_alone(self, done: Callable[[ApplyResult | None], None]) -> None:
        """For a lone leader: step to its own version without waiting for a tick, unless a downgrade is in progress."""
        version = self._member.machine.version
        if version.target is not None and version.target >= FLOOR:  # a lower one is about to be cancelled
            advice = "install the older release, or call maintenance.downgrade_cancel() to stay with this one"
            self._member.host.warn("downgrade_pending", target=str(version.target), next_step=advice)
        if version.target is None and version.current < version.own and not self._member.config.keeps_version:
            self._member.leader_requests.propose(
                Kind.CLUSTER_VERSION, Step(version.current, version.own).encode(), done
            )
        else:
            done(None)

    def _check(self) -> None:
        member = self._member
        if member.stopped is not None:
            return
        version = member.machine.version
        if version.current != self._seen:
            self._seen = version.current
            self.on_change(version.current)
        if member.is_leader and not self._proposed:
            self._lead()
        self.start()

    def _lead(self) -> None:
        """Begin the change that is due, if any.

        The two that restore the floor are ordinary entries, because the lowest version has no leader's requests. They are
        harmless if they arrive late.
        """
        member = self._member
        version = member.machine.version
        if version.target is not None and version.target < FLOOR:  # old data may have such a downgrade pending
            self._proposed = True
            member.propose(Kind.DOWNGRADE, encode_version(None), partial(self._cancelled, version.target))
        elif version.is_below_floor:
            self._proposed = True
            member.propose(Kind.CLUSTER_VERSION, Step(version.current, FLOOR).encode(), self._done)
        elif version.target is not None or version.current < version.own:
            self._ask_all()

    def _cancelled(self, target: Version, outcome: ApplyResult) -> None:
        self._done(outcome)
        if outcome.error is None:
            advice = "to go back to a release before 0.6, use 0.8 on all members first"
            self._member.host.warn("downgrade_cancelled", target=str(target), next_step=advice)

    def _ask_all(self) -> None:
        """Ask all members; the last response triggers the decision. Does nothing while a round is open."""
        member = self._member
        others, now = self._others(), member.timers.now
        if self._waiting or now < self._asked_at + CHECK_INTERVAL_S or not others <= set(member.linked_since):
            return
        self._asked_at = now
        self._responses = {member.id: member.machine.version.own}
        self._waiting = others
        for other in sorted(others):
            member.peer_rpcs.call(other, PeerMethod.VERSION, b"", partial(self._responded, other))
        if not others:
            self._decide()

    def _others(self) -> set[int]:
        """The other members, except those that have never started: they may never do so."""
        member = self._member
        started = {each.id for each in member.machine.members.all() if each.published or each.id in member.linked_since}
        return started - {member.id}

    def _responded(self, other: int, response: bytes | ApiError) -> None:
        self._waiting = self._waiting - {other}
        version = None if isinstance(response, ApiError) else parse_version(response.decode("ascii", "replace"))
        if version is not None:
            self._responses[other] = version
        if not self._waiting:
            self._decide()

    def _decide(self) -> None:
        """Propose at most one step. A later check sees its result."""
        member = self._member
        if not member.is_leader or not self._others() <= set(self._responses):
            return
        version = member.machine.version
        lowest, highest = min(self._responses.values()), max(self._responses.values())
        if version.target is not None:
            if version.target < FLOOR:  # it was enabled during this round, and the next check cancels it
                return
            if version.current > version.target:
                self._propose(Kind.CLUSTER_VERSION, Step(version.current, version.target).encode())
            elif highest == version.target:
                self._propose(Kind.DOWNGRADE, encode_version(None))
        elif lowest > version.current and not member.config.keeps_version:
            self._propose(Kind.CLUSTER_VERSION, Step(version.current, lowest).encode())

    def _propose(self, kind: Kind, body: bytes) -> None:
        self._proposed = True
        self._member.leader_requests.propose(kind, body, self._done)

    def _done(self, _: ApplyResult) -> None:
        self._proposed = False
