"""The monitor of progress. At every tick, it reports which of the conditions in service applies (base/condition.py).

LAGGING: the others have committed entries, and this member's disk writes none of them. If that lasts, it is STALLED. A leader
hands over, but only if the others commit a new entry quickly: they are then a quorum without it, and their disks are
fast enough for an election. A fixed limit on a write would cause elections when all disks are slow.

BLOCKED: the member has a leader, but none of its waiting proposals is applied, as when a database waits for its standby.
Reads may still succeed then. The monitor proposes entries without effect, which distinguish a lost proposal from an outage,
and show when the outage is over, even if a load balancer has sent all clients elsewhere. A member without writes proposes
nothing; a shared log is then probed by its order (trimaran_server.shared_log).

Time is counted in ticks, so a pause of the process does not count.
Source: CockroachDB's detection of disk stalls (the idea).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final, Protocol

from trimaran.member.base.condition import Event, Use
from trimaran.member.base.steps import Steps, run
from trimaran.member.member import Member
from trimaran.member.waits import later
from trimaran.state.entry import Kind

#: The kind and body of an entry that has no effect at any cluster version.
NOTHING: Final = (Kind.LEASE_CHECKPOINT, b"")
#: Election timeouts without an applied proposal until BLOCKED.
_BLOCKED_ELECTIONS: Final = 3
#: Election timeouts from LAGGING until STALLED, and between two attempts to hand over.
_PATIENCE_ELECTIONS: Final = 2
#: A disk that has been slow may take this many times its usual time for a write, up to this many election timeouts.
_SLOW_FACTOR: Final = 2
_SLOW_ELECTIONS_MAX: Final = 5
_RECENT_WRITES: Final = 8
#: The log may wait for a save of the state. A disk that works saves at least this many changes per second.
_CHANGES_PER_S: Final = 25_000
_ADVICE: Final = "check the member's disk and CPU"
_BACKLOGGED: Final = "it applies entries more slowly than the other members"


def propose_nothing(member: Member) -> None:
    member.propose(*NOTHING, lambda _: None)


class Disk(Protocol):
    """The writes in progress, as the monitor sees them. Implemented by runtime.storage.persistence.Persistence."""

    @property
    def is_writing(self) -> bool: ...
    @property
    def awaited_changes(self) -> int: ...


class ProgressMonitor:
    """Detects stalled writes and lag. `disk` is None if the log is elsewhere. `hand_over` starts a leader transfer.

    `on_blocked` is called with the reason when writes stop committing, and with "" when they resume.
    """

    def __init__(
        self, member: Member, disk: Disk | None, hand_over: Callable[[], None], on_blocked: Callable[[str], None]
    ) -> None:
        self._member = member
        self._disk = disk
        self._hand_over = hand_over
        self._on_blocked = on_blocked
        self._writes_s: deque[float] = deque([0.0, 0.0], _RECENT_WRITES)
        #: The last entry that was handed over to be applied, and the number of applied proposals.
        self._index, self._applied = 0, member.proposals.applied
        #: For how long a write has been outstanding, the member has been lagging, and its proposals have waited.
        self._outstanding_ticks = self._lagging_ticks = self._waited_ticks = 0
        self._why_lagging = self._why_blocked = ""

    @property
    def problem(self) -> str:
        """Why the member makes no progress; "" if it does."""
        return self._why_lagging or self._why_blocked

    def written(self, seconds: float) -> None:
        """A write of the log has ended."""
        self._writes_s.append(seconds)
        self._outstanding_ticks = 0

    def start(self) -> None:
        """Check at every tick, as long as the member runs."""
        self._member.timers.call_after(0.0, self._check)

    def _check(self) -> None:
        member = self._member
        if member.stopped is not None:
            return
        self._check_proposals()
        if self._disk is not None and member.allows(Use.STATE):
            self._check_disk(self._disk)
        if self._lagging_ticks > _PATIENCE_ELECTIONS * member.config.election_ticks:
            member.stall()
        elif self._lagging_ticks:
            member.handle(Event.DISK_LATE)
        else:
            member.handle(Event.NO_COMMITS if self._why_blocked else Event.PROGRESS)
        self.start()

    def _check_proposals(self) -> None:
        member, why = self._member, self._why_blocked
        if member.proposals.applied != self._applied:
            self._applied, self._waited_ticks, why = member.proposals.applied, 0, ""
        elif member.has_leader and not member.applier.is_paused and (self._waited_ticks or member.proposals.pending):
            self._waited_ticks += 1
            if self._waited_ticks % member.config.election_ticks == 0:
                propose_nothing(member)
            if self._waited_ticks >= _BLOCKED_ELECTIONS * member.config.election_ticks:
                why = f"no write has committed for {_BLOCKED_ELECTIONS * member.config.election_s:g} s"
        if why != self._why_blocked:
            self._why_blocked = why
            self._on_blocked(why)

    def _check_disk(self, disk: Disk) -> None:
        member = self._member
        index = member.applier.last_index
        is_behind = index == self._index and disk.is_writing and self._committed() > index
        self._index, self._outstanding_ticks = index, self._outstanding_ticks + 1 if is_behind else 0
        if is_behind and (
            self._lagging_ticks or self._outstanding_ticks * member.config.heartbeat_s >= self._limit_s(disk)
        ):
            if not self._lagging_ticks:
                self._why_lagging = _BACKLOGGED if member.applier.is_backlogged else "its disk does not complete writes"
                seconds = round(self._limit_s(disk), 3)
                member.host.warn("disk_stalled", reason=self._why_lagging, seconds=seconds, next_step=_ADVICE)
            if member.is_leader and self._lagging_ticks % (_PATIENCE_ELECTIONS * member.config.election_ticks) == 0:
                run(self._hand_over_if_others_commit())
            self._lagging_ticks += 1
        elif self._lagging_ticks:
            self._why_lagging, self._lagging_ticks = "", 0
            member.host.warn("disk_resumed")

    def _hand_over_if_others_commit(self) -> Steps:
        member = self._member
        index = member.order.status().last_index + 1
        propose_nothing(member)
        for _ in range((member.config.election_ticks + 1) // 2):
            yield later(member, 0.0)
            if not (member.is_leader and self._lagging_ticks):
                return
            if self._committed() >= index:
                self._hand_over()
                return

    def _committed(self) -> int:
        """What a quorum has. The commit index itself passes a membership change only after a write to this disk."""
        status = self._member.order.status()
        return max(status.commit, status.pending_commit)

    def _limit_s(self, disk: Disk) -> float:
        """How long a write may take. One earlier stall does not raise the limit once a fast write has followed."""
        election_s = self._member.config.election_s
        usual_s = max(self._writes_s[-1], sorted(self._writes_s)[-2])
        slow_s = min(_SLOW_FACTOR * usual_s, _SLOW_ELECTIONS_MAX * election_s)
        return max(election_s, slow_s, disk.awaited_changes / _CHANGES_PER_S)
