"""What a leader could know about the others, tick by tick, for the invariants that depend on a quorum.

Time is counted in the leader's ticks, because its process may be paused, and its clock may drift.
"""

from __future__ import annotations

from enum import StrEnum
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from trimaran_testing.sim.host import Host


class Absence(StrEnum):
    """Why a member cannot acknowledge the leader's entries."""

    DOWN = "is down"
    PAUSED = "is paused"
    CUT_OFF = "is cut off"
    MUTE = "cannot dial the leader"
    REPAIRING = "is repairing itself"
    HUNG = "has a hung disk"


def absence(leader: Host, member: int) -> Absence | None:
    """The first reason that applies now."""
    world = leader.world
    host = next((each for each in world.hosts if each.id == member and each.alive), None)
    if host is None or host.lost_log is not None:
        return Absence.DOWN
    reasons = (
        (host.paused, Absence.PAUSED),
        (world.network.is_cut(leader, host), Absence.CUT_OFF),
        (world.network.is_cut(host, leader), Absence.MUTE),
        (host.is_repairing, Absence.REPAIRING),
        ("log" in host.hung, Absence.HUNG),
    )
    return next((reason for applies, reason in reasons if applies), None)


class Reign:
    """One member's time as the leader of one term, with one state.

    Attributes:
        served_s: its length so far, without the leader's pauses.
        absent: the members that are absent now, with the present reason and the `served_s` at which it began.
    """

    def __init__(self, leader: Host) -> None:
        self.leader = leader
        self.served_s = 0.0
        self.absent: dict[int, tuple[Absence, float]] = {}
        self._term, self._machine = leader.member.order.term, leader.member.machine
        self._tick = leader.member.timers.now

    @property
    def is_current(self) -> bool:
        member = self.leader.member
        return member.is_leader and member.order.term == self._term and member.machine is self._machine

    def advance(self) -> bool:
        """Call in each turn. Returns whether the leader has ticked since the last call."""
        member = self.leader.member
        if member.timers.now == self._tick:
            return False
        self.served_s += min(member.timers.now - self._tick, member.config.heartbeat_s)
        self._tick, before, self.absent = member.timers.now, self.absent, {}
        for other in () if self.leader.world.is_shared else member.machine.members.all():
            if reason := absence(self.leader, other.id):
                known = before.get(other.id)
                self.absent[other.id] = known if known and known[0] is reason else (reason, self.served_s)
        return True
