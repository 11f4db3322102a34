"""Notices that a member's own disk hangs: the others have committed entries, and it writes none of them.

The member then reports that it is not ready. If the stall lasts, clients are sent away. A leader hands over, but only if
the others commit a new entry quickly: they are then a quorum without it, and their disks are fast enough for an election.
Time is counted in ticks, so a pause of the process does not count.
Source: CockroachDB's detection of disk stalls (the idea).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

from trimaran.member.duties.write_monitor import propose_nothing
from trimaran.member.member import Member
from trimaran.runtime.storage.persistence import Persistence

#: A disk that has been slow may take this many times its usual time for a write, up to this many election timeouts.
_SLOW_FACTOR: Final = 2
_SLOW_ELECTIONS_MAX: Final = 5
_RECENT_WRITES: Final = 8
#: The log may wait for a save of the state. A disk that works saves at least this many changes per second.
_CHANGES_PER_S: Final = 25_000
#: Election timeouts between two attempts to hand over, and from the stall until requests are refused.
_PATIENCE_ELECTIONS: Final = 2
_ADVICE: Final = "check the member's disk and CPU"
_BACKLOGGED: Final = "it applies entries more slowly than the other members"


class StallMonitor:
    """`problem` is "" unless the member is stalled. `hand_over` begins to transfer the leadership."""

    def __init__(self, member: Member, persistence: Persistence, hand_over: Callable[[], None]) -> None:
        self.problem = ""
        self._member = member
        self._persistence = persistence
        self._hand_over = hand_over
        self._writes_s: deque[float] = deque([0.0, 0.0], _RECENT_WRITES)
        self._index = 0
        self._waited_ticks = self._stalled_ticks = 0
        #: The index of the entry that tests the other members; 0 for none.
        self._probe_index = 0

    def written(self, seconds: float) -> None:
        """A write of the log has ended."""
        self._writes_s.append(seconds)
        self._waited_ticks = 0

    def tick(self) -> None:
        member = self._member
        index = member.applier.last_index
        if index != self._index or not self._persistence.is_writing or self._committed() <= index:
            self._index, self._waited_ticks = index, 0
        else:
            self._waited_ticks += 1
        if self._waited_ticks and (self.problem or self._waited_ticks * member.config.heartbeat_s >= self._limit_s()):
            self._stalled()
        elif self.problem:
            self.problem, self._stalled_ticks, member.is_stalled = "", 0, False
            member.host.warn("disk_resumed")

    def _committed(self) -> int:
        """What a quorum has. The commit index itself passes a membership change only after a write to this disk."""
        status = self._member.order.status()
        return max(status.commit, status.pending_commit)

    def _limit_s(self) -> float:
        """One earlier stall does not make a disk count as slow, once a fast write has followed."""
        election_s = self._member.config.election_s
        usual_s = max(self._writes_s[-1], sorted(self._writes_s)[-2])
        slow_s = min(_SLOW_FACTOR * usual_s, _SLOW_ELECTIONS_MAX * election_s)
        return max(election_s, slow_s, self._persistence.awaited_changes / _CHANGES_PER_S)

    def _stalled(self) -> None:
        member = self._member
        if not self.problem:
            self.problem = _BACKLOGGED if member.applier.is_backlogged else "its disk does not complete writes"
            member.host.warn("disk_stalled", reason=self.problem, seconds=round(self._limit_s(), 3), next_step=_ADVICE)
        rounds, ticks = divmod(self._stalled_ticks, _PATIENCE_ELECTIONS * member.config.election_ticks)
        self._stalled_ticks += 1
        if not member.is_leader or 2 * ticks > member.config.election_ticks + 1:
            self._probe_index = 0
        elif not ticks:
            self._probe_index = member.order.status().last_index + 1
            propose_nothing(member)
        elif 0 < self._probe_index <= self._committed():
            self._probe_index = 0
            self._hand_over()
        if rounds:
            member.stall()
