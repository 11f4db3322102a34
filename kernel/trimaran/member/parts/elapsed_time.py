"""Makes the TTL of a lease elapsed time, where that endangers no lock. docs/guarantees.md has the rules.

The timers (lease_timers.py) count only the time in which the leader serves. For a *tracked* lease, the leader also keeps its end
by the boot clock (`Lease.ends_at`), and stores that as a deadline. Tracked are the leases of keys with a TTL, and on a lone
embedded member all others too. Only a lone member acts on these times, and only to shorten the timers:

    when it starts    the time since its last run counts (closed_time.py)
    after a sleep     that time counts, but a lease that may be a lock gets a grace period
    at any time       the lease of a key with a TTL ends exactly at `ends_at` (overdue_leases.py)

A renewal does not wait until its new deadline is stored. So a deadline is certain only together with a checkpoint, which a
renewal has to clear first.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import islice
from math import ceil, inf
from typing import Final

from trimaran.member.parts.closed_time import CHECKPOINT_LAG, CLOCK_SET_SINCE_S, LastRun, last_second, time_left_s
from trimaran.member.parts.leader_requests import LeaderRequests
from trimaran.member.parts.lease_entries import CHECKPOINTS_PER_TICK, propose_checkpoints
from trimaran.member.parts.lease_timers import LeaseTimers, checkpoint_interval
from trimaran.member.parts.overdue_leases import OverdueLeases
from trimaran.state.deadline import DEADLINES_SINCE, Deadline
from trimaran.state.lease import Lease, Phase
from trimaran.state.leases import Checkpoint
from trimaran.state.machine import ApplyResult

#: A sleep leaves a lease this long, so that a holder that wakes inside its critical section can finish. A lock's default TTL.
WAKE_GRACE_S: Final = 60.0
#: Clocks that have moved apart by less than this count as agreeing.
_TOLERANCE_S: Final = 1.0


class ElapsedTime:
    """Tracks lease deadlines, so that time counts while a store is closed or asleep. `in_this_turn` is the member's."""

    def __init__(
        self,
        requests: LeaderRequests,
        timers: LeaseTimers,
        overdue: OverdueLeases,
        in_this_turn: Callable[[Callable[[], None]], None],
    ) -> None:
        member = self._member = requests.member
        self._requests = requests
        self.timers = timers
        self._overdue = overdue
        self._in_this_turn = in_this_turn
        timers.on_grant, timers.on_renewal, timers.on_demotion = self._granted, self._renewed, self._demoted
        config, consensus, own = member.config, member.order.consensus, member.machine.members.get(member.id)
        #: None once it has been used. A member whose state lists others may turn out to be alone after replaying its log.
        self._last_run: LastRun | None = LastRun(0, 0, config.has_earlier_clients, True)
        if consensus is not None and own is not None and member.is_alone:
            logged_second = last_second(consensus.tail(0, consensus.last_index))
            had_network = config.has_network or bool(own.client_urls)
            # Data from before deadlines records no renewal, so any lease may have been renewed until its close.
            renewed_second = config.closed_second if member.machine.version.current < DEADLINES_SINCE else 0
            self._last_run = LastRun(logged_second, renewed_second, config.has_earlier_clients, had_network)
        # What held at the last `_review`.
        self._is_alone = False
        self._slept_s = self._booted_at = 0.0
        #: The leases whose stored deadline is outdated, and whether an entry is on its way.
        self._unsaved: dict[int, Lease] = {}
        self._is_saving = False

    # -- events

    def take_over(self) -> None:
        """Set when each tracked lease ends. Call this right after the timers have been started."""
        member = self._member
        self._is_alone = member.is_alone
        # If it has followed another leader, the store was not closed, and the deadlines are by that member's clocks.
        starts_alone = self._is_alone and member.leader_lost_at == -inf
        last_run, self._last_run = self._last_run if starts_alone else None, None
        now, clocks = member.host.boot_time(), member.lease_deadline(0.0)
        for lease in self.timers.lessor.all():
            lease.ends_at = inf
            if not self._tracks(lease):
                continue
            left_s = inf if last_run is None else time_left_s(lease, member.machine, last_run, clocks)
            lease.ends_at = now + min(left_s, float(lease.remaining or lease.ttl))
            if left_s <= 0 and not lease.is_ttl:
                self._overdue.schedule(lease)
            elif 0 < left_s < inf:
                self.timers.shorten(lease, left_s)
            elif left_s == inf and last_run is not None and last_run.had_network:
                lease.checkpointed(0)  # so that the next start can count, even after another crash
        self._slept_s = now - member.host.now()
        self._review()

    def tick(self) -> None:
        member, now = self._member, self._member.host.boot_time()
        slept_s = now - member.host.now()
        if member.is_alone and slept_s > self._slept_s + _TOLERANCE_S:
            self._woke(now)
        self._slept_s = slept_s
        has_jumped = abs(member.host.unix_time() - now - self._booted_at) > _TOLERANCE_S
        if has_jumped or member.is_alone != self._is_alone:
            self._review()
        self._overdue.tick()
        self._save()

    def _woke(self, now: float) -> None:
        """Shorten leases after a sleep, except those that etcd clients may hold, whose clocks stop while asleep."""
        for lease in self.timers.lessor.all():
            if lease.is_ttl:
                if lease.ends_at > now:
                    self.timers.shorten(lease, lease.ends_at - now)
            elif self._tracks(lease) and not self._member.config.has_network:
                self.timers.shorten(lease, max(lease.ends_at - now, WAKE_GRACE_S))
            elif self._tracks(lease):
                lease.ends_at = now + self.timers.left_s(lease)
                self._unsaved[lease.id] = lease

    def _review(self) -> None:
        """Look at every lease again, because the members or the time of day have changed. O(n)."""
        member, now = self._member, self._member.host.boot_time()
        was_alone = self._is_alone
        self._is_alone = member.is_alone
        self._booted_at = member.host.unix_time() - now
        if not self._is_alone:
            self._overdue.clear()
            return
        for lease in self.timers.lessor.all():
            if not was_alone and self._tracks(lease):  # pauses have not counted so far
                lease.ends_at = now + max(lease.expiry, lease.spared_until) - self.timers.now
            if lease.is_ttl:
                self._overdue.schedule(lease)
            if lease.ends_at > now and not self._is_saved(lease):
                self._unsaved[lease.id] = lease

    def _granted(self, lease: Lease) -> None:
        """Track a new lease. Its deadline is stored at the next tick, so a lock released before then costs no entry."""
        if self._restart(lease) and lease.deadline is None:
            self._unsaved[lease.id] = lease

    def _renewed(self, lease: Lease) -> None:
        if self._restart(lease) or lease.deadline is not None:
            self._unsaved[lease.id] = lease
            self._in_this_turn(self._save)

    def _restart(self, lease: Lease) -> bool:
        """Restart the lease's full TTL if it is tracked. Returns whether it is."""
        if not self._tracks(lease):
            return False
        lease.ends_at = self._member.host.boot_time() + lease.ttl
        if lease.is_ttl and self._is_alone:
            self._overdue.schedule(lease)
        return True

    def _demoted(self) -> None:
        self._overdue.clear()
        self._unsaved = {}

    def _tracks(self, lease: Lease) -> bool:
        return lease.is_ttl or (self._is_alone and self._member.config.is_embedded)

    def left_s(self, lease: Lease) -> float:
        """The time until the lease ends, by whichever clock decides that."""
        if lease.is_ttl and self._is_alone:
            return lease.ends_at - self._member.host.boot_time()
        return self.timers.left_s(lease)

    # -- stored deadlines

    def _deadline(self, lease: Lease) -> Deadline | None:
        if not self._tracks(lease):
            return None
        deadline = self._member.lease_deadline(
            lease.ends_at - self._member.host.boot_time(), may_be_lock=lease.may_be_lock
        )
        if lease.deadline is not None and self._member.host.unix_time() < CLOCK_SET_SINCE_S:
            return Deadline(max(lease.deadline.unix_ms, deadline.unix_ms), deadline.boot_ms)
        return deadline

    def _is_saved(self, lease: Lease) -> bool:
        stored, wanted = lease.deadline, self._deadline(lease)
        if stored is None or wanted is None:
            return stored is None and wanted is None
        return max(abs(stored.unix_ms - wanted.unix_ms), abs(stored.boot_ms - wanted.boot_ms)) <= 1000 * _TOLERANCE_S

    def with_deadlines(self, checkpoints: list[Checkpoint]) -> list[Checkpoint]:
        """Add the leases' deadlines. Every checkpoint needs this: one without a deadline removes the stored one."""
        found = [(self.timers.lessor.get(each.lease), each.remaining_s) for each in checkpoints]
        return [Checkpoint(lease.id, left_s, self._deadline(lease)) for lease, left_s in found if lease is not None]

    def _checkpoint(self, lease: Lease) -> Checkpoint:
        lease.checkpointed(self._requests.next_sequence)
        return Checkpoint(lease.id, max(1, min(ceil(self.left_s(lease)), lease.remaining or lease.ttl)))

    def _save(self) -> None:
        if self._is_saving or not self._unsaved:
            return
        leases = [self._unsaved.pop(each) for each in list(islice(self._unsaved, CHECKPOINTS_PER_TICK))]
        self._is_saving = True
        self._propose(leases, partial(self._saved, leases))

    def save_all(self, done: Callable[[ApplyResult], None]) -> None:
        """Store every outdated deadline now, for a process that may not live until the next tick."""
        leases = list(self._unsaved.values())
        self._unsaved = {}
        self._propose(leases, done)

    def _propose(self, leases: list[Lease], done: Callable[[ApplyResult], None]) -> None:
        checkpoints = []
        for lease in leases:
            if self.timers.lessor.get(lease.id) is not lease:
                continue
            if lease.phase is Phase.RUNNING:
                checkpoints.append(Checkpoint(lease.id, 0))
            elif lease.phase is Phase.CHECKPOINTED and not lease.holds:  # a waiting renewal saves it anyway
                checkpoints.append(self._checkpoint(lease))
        propose_checkpoints(self._requests, self.with_deadlines(checkpoints), done)

    def _saved(self, leases: list[Lease], outcome: ApplyResult) -> None:
        self._is_saving = False
        if outcome.error is not None and self.timers.primary:  # the next tick tries again
            self._unsaved = {lease.id: lease for lease in leases} | self._unsaved
        elif self._unsaved:
            self._in_this_turn(self._save)

    def due_checkpoints(self) -> list[Checkpoint]:
        """The checkpoints that the timers ask for, except where the stored deadline is enough."""
        due = self.timers.due_checkpoints(CHECKPOINTS_PER_TICK, self._requests.next_sequence)
        return self.with_deadlines(
            [each for each in due if not self._is_current(self.timers.lessor.get(each.lease), 0.0)]
        )

    def final_checkpoints(self) -> list[Checkpoint]:
        """What to save before a planned stop. A store that is opened every minute must not rewrite all its leases each time."""
        timers = self.timers
        if not (timers.primary and self._is_alone):
            return self.with_deadlines(timers.checkpoint_all(self._requests.next_sequence))
        leases = timers.lessor.all()
        return self.with_deadlines([self._checkpoint(lease) for lease in leases if self._needs_checkpoint(lease)])

    def _needs_checkpoint(self, lease: Lease) -> bool:
        if lease.holds or lease.phase is Phase.EXPIRING:
            return False
        if not self._tracks(lease):
            return self._checkpoint_lag_s(lease) >= 1
        return not self._is_current(lease, checkpoint_interval(lease))

    def _is_current(self, lease: Lease | None, lag_s: float) -> bool:
        """Whether the next start can rely on the lease's stored deadline, and its checkpoint is recent enough."""
        if lease is None or lease.deadline is None or not self._is_alone or lease.id in self._unsaved:
            return False
        is_certain = self._is_saved(lease) and (lease.is_ttl or lease.remaining > 0)
        return is_certain and self._checkpoint_lag_s(lease) <= max(lag_s, CHECKPOINT_LAG * lease.ttl)

    def _checkpoint_lag_s(self, lease: Lease) -> float:
        return (lease.remaining or lease.ttl) - self.left_s(lease)
