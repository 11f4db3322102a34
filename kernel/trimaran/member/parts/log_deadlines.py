"""Makes TTLs run while a shared log has no member. It takes the place of elapsed_time.py if the log has a clock.

A lease is *dated* if it has a deadline by its writer's time of day and by the log's clock. A new leader counts the time
from the deadline to its own start, as far as both clocks confirm it. So one wrong clock ends nothing, and neither does an
outage under a member that leads afterwards. Dated are the leases of keys with a TTL, and by an embedded leader all others too.

Invariant: a dated lease has not been renewed since, because a renewal first commits an entry that removes its deadline.
The time since a member's last heartbeat proves no such thing: renewals go on while the log refuses writes.
"""

from __future__ import annotations

from collections.abc import Callable
from math import ceil, inf
from typing import Final

from trimaran.member.base.log_clock import LogClock
from trimaran.member.parts.closed_time import CHECKPOINT_LAG, CLOCK_SET_SINCE_S
from trimaran.member.parts.leader_requests import LeaderRequests
from trimaran.member.parts.lease_entries import CHECKPOINTS_PER_TICK, propose_checkpoints
from trimaran.member.parts.lease_timers import LeaseTimers, checkpoint_interval
from trimaran.state.deadline import Deadline, split_boot
from trimaran.state.lease import Lease, Phase
from trimaran.state.leases import Checkpoint
from trimaran.state.machine import ApplyResult

#: Clocks that differ by more than this cannot both be right.
_SKEW_S: Final = 60.0
#: A leader that was running all along ends a lease at most this late.
_USUAL_DELAY_S: Final = 1.0
#: Rounding and ticks put a lease's timer at most this far behind its deadline.
_ROUNDING_S: Final = 3.0


class LogDeadlines:
    def __init__(self, requests: LeaderRequests, timers: LeaseTimers, clock: LogClock) -> None:
        self._member = requests.member
        self._requests = requests
        self._clock = clock
        self.timers = timers
        #: The time from this member's start to its leadership, which the timers have not counted.
        self._uncounted_s = 0.0
        self._corrected_s = 0.0
        timers.on_grant = _guard_deadline

    def take_over(self) -> None:
        """Count the time before this member's start. Call this right after the timers have been started."""
        since_start_s = self._clock.now() - self._clock.started.boot_ms / 1000
        self._uncounted_s = min(since_start_s, _SKEW_S)
        for lease in self.timers.lessor.all():
            _guard_deadline(lease)
            if (left_s := self._left_at_start_s(lease)) < inf:
                self.timers.shorten(lease, max(left_s, 0.0))

    def tick(self) -> None:
        """Replace the deadlines that were written while this member's clocks were behind."""
        if self.timers.primary and self._clock.corrected_s > self._corrected_s + _ROUNDING_S:
            self._corrected_s = self._clock.corrected_s
            self.save_all(lambda _: None)  # if that fails, the next checkpoint makes up for it

    def left_s(self, lease: Lease) -> float:
        return self.timers.left_s(lease)

    def overdue(self) -> list[Lease]:
        """The leases that had ended before this member's start, and that a new leader ends first."""
        limit_s = 0.0 if self._member.is_leader else -_USUAL_DELAY_S
        return [lease for lease in self.timers.lessor.all() if self._left_at_start_s(lease) <= limit_s]

    def _counts(self, lease: Lease) -> bool:
        return lease.is_ttl or self._member.config.is_embedded

    def _left_at_start_s(self, lease: Lease) -> float:
        # The log may be on this machine, where one jump moves both clocks.
        may_be_held = lease.may_be_lock and self._member.config.has_earlier_clients
        deadline = _date_of(lease)
        if deadline is None or may_be_held or not self._counts(lease):
            return inf
        return _later_by_s(deadline, self._clock.started)

    # -- stored deadlines

    def with_deadlines(self, checkpoints: list[Checkpoint]) -> list[Checkpoint]:
        """Add the leases' deadlines, except to the checkpoints that make way for a renewal."""
        dated = []
        for each in checkpoints:
            lease = self.timers.lessor.get(each.lease)
            if lease is not None:
                has_date = each.remaining_s > 0 and self._counts(lease)
                deadline = self._deadline(lease, each.remaining_s) if has_date else None
                dated.append(Checkpoint(lease.id, each.remaining_s, deadline))
        return dated

    def _deadline(self, lease: Lease, left_s: float) -> Deadline:
        """A lease keeps its deadline, or each short run would prolong it. Only a wrong one is replaced."""
        stored, fresh = _date_of(lease), self._member.lease_deadline(left_s)
        if stored is None:
            return fresh
        # After an outage, or a pause of this machine.
        if fresh.boot_ms - stored.boot_ms > 1000 * self._lag_max_s:
            return fresh
        # Its writer's clock may have been ahead.
        do_clocks_agree = abs(fresh.unix_ms - fresh.boot_ms) <= 1000 * _SKEW_S
        return fresh if do_clocks_agree and _later_by_s(stored, fresh) > _SKEW_S else stored

    @property
    def _lag_max_s(self) -> float:
        """How far a timer may be behind its lease's deadline. After a pause, a wrong deadline could hide in that margin."""
        was_paused = self._clock.corrected_s > _ROUNDING_S
        return _ROUNDING_S if was_paused else _ROUNDING_S + self._uncounted_s

    def _lacks_date(self, lease: Lease) -> bool:
        return self._counts(lease) and self._deadline(lease, self.left_s(lease)) != _date_of(lease)

    def _checkpoints(self, leases: list[Lease]) -> list[Checkpoint]:
        checkpoints = []
        for lease in leases:
            if not lease.holds and lease.phase is not Phase.EXPIRING:
                lease.checkpointed(self._requests.next_sequence)
                left_s = min(ceil(self.left_s(lease)), lease.remaining or lease.ttl)
                checkpoints.append(Checkpoint(lease.id, max(1, left_s)))
        return self.with_deadlines(checkpoints)

    def save_all(self, done: Callable[[ApplyResult], None]) -> None:
        """Date every lease now, for a process that may be killed before it closes."""
        undated = [lease for lease in self.timers.lessor.all() if self._lacks_date(lease)]
        propose_checkpoints(self._requests, self._checkpoints(undated), done)

    def due_checkpoints(self) -> list[Checkpoint]:
        return self.with_deadlines(self.timers.due_checkpoints(CHECKPOINTS_PER_TICK, self._requests.next_sequence))

    def final_checkpoints(self) -> list[Checkpoint]:
        """What to save before a planned stop."""
        leases = self.timers.lessor.all() if self.timers.primary else ()
        return self._checkpoints([lease for lease in leases if self._needs_checkpoint(lease)])

    def _needs_checkpoint(self, lease: Lease) -> bool:
        if self._lacks_date(lease):
            return True
        lag_s = (lease.remaining or lease.ttl) - self.left_s(lease)
        # Only a member that is running already continues from the checkpoint. Otherwise each short run would rewrite all.
        if self._counts(lease) and len(self._member.machine.members) == 1:
            return lag_s > max(checkpoint_interval(lease), CHECKPOINT_LAG * lease.ttl)
        return lag_s >= 1


def _date_of(lease: Lease) -> Deadline | None:
    """The lease's deadline, if it is by the log's clock and certain."""
    deadline = lease.deadline
    # A log that release 0.8 has written to may have a renewed lease with its old deadline, which must not end a lock.
    if deadline is None or (lease.may_be_lock and not lease.remaining):
        return None
    boot_id, end_ms = split_boot(deadline)
    is_uptime = boot_id != 0 or end_ms < 1000 * CLOCK_SET_SINCE_S  # from a restored directory, or stored by 0.8
    return None if is_uptime else deadline


def _guard_deadline(lease: Lease) -> None:
    """Make a renewal wait until the lease's deadline is removed."""
    if lease.deadline is not None:
        lease.checkpointed(0)


def _later_by_s(deadline: Deadline, moment: Deadline) -> float:
    """By the clock that leaves more time."""
    return max(deadline.unix_ms - moment.unix_ms, deadline.boot_ms - moment.boot_ms) / 1000
