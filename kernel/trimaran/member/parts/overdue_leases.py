"""Ends leases by elapsed time on a lone member, and holds back the requests that would still see their keys.

Unlike lease_expiry.py, it waits for no renewal, and its clock runs while the process is paused or the machine sleeps.
A lease is first *scheduled*, in a heap by its `ends_at`, and then *overdue* until its expiry is applied.
Invariant: a request that arrives after the end of a scheduled lease runs only once the keys of that lease are gone, or fails.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from heapq import heapify, heappop, heappush
from math import inf
from typing import Final

from trimaran.api.errors import ApiError
from trimaran.api.keyrange import KeyRange
from trimaran.api.spans import Spans
from trimaran.member.base.steps import Future, Resume, Steps, Wait, run
from trimaran.member.parts.leader_requests import LeaderRequests
from trimaran.member.parts.lease_entries import expiry_entries
from trimaran.member.parts.lease_timers import is_mostly_outdated
from trimaran.state.entry import Kind
from trimaran.state.lease import Lease
from trimaran.state.machine import ApplyResult

#: The leases that expire in one write of the log. A store that was closed may have a million to catch up on.
_ROUND_LEASES: Final = 1_000


class OverdueLeases:
    """Expires a lone member's leases. All times use the boot clock. `expired` gets the outcome of each proposal."""

    def __init__(self, requests: LeaderRequests, next_turn: Wait, expired: Callable[[ApplyResult], None]) -> None:
        self._requests = requests
        self._member = requests.member
        self._next_turn = next_turn
        self._expired = expired
        self._scheduled: list[tuple[float, int]] = []
        self._overdue: dict[int, Lease] = {}
        #: The keys of each waiting request, and when it arrived.
        self._waiting: list[tuple[Sequence[KeyRange] | None, float, Resume]] = []
        self._is_expiring = False

    def schedule(self, lease: Lease) -> None:
        heappush(self._scheduled, (lease.ends_at, lease.id))

    def clear(self) -> None:
        """Forget all scheduled and overdue leases, because the member no longer leads alone."""
        self._scheduled, self._overdue = [], {}

    @property
    def next_end(self) -> float:
        """No lease is overdue before this time."""
        if self._overdue:
            return -inf
        return self._scheduled[0][0] if self._scheduled else inf

    def has_any(self) -> bool:
        return (bool(self._overdue) or bool(self._scheduled)) and self._collect(self._member.host.boot_time())

    def includes(self, lease_id: int) -> bool:
        return self.has_any() and self._is_overdue(lease_id, self._member.host.boot_time())

    def wait(self, keys: Sequence[KeyRange] | None, resume: Resume) -> None:
        """Wait until these keys have no lease that is overdue now; None stands for all leases. The value is an error, or None."""
        now = self._member.host.boot_time()
        if self._blocks(keys, now):
            self._waiting.append((keys, now, resume))
            self._expire()
        else:
            resume(None)

    def tick(self) -> None:
        if is_mostly_outdated(self._scheduled, self._member.machine.lessor):
            self._scheduled = [entry for entry in set(self._scheduled) if self._lease_of(entry) is not None]
            heapify(self._scheduled)
        if self.has_any():
            self._expire()

    def _lease_of(self, entry: tuple[float, int]) -> Lease | None:
        """The lease of a scheduled entry; None if it has been renewed or has ended since."""
        lease = self._member.machine.lessor.get(entry[1])
        return lease if lease is not None and lease.ends_at == entry[0] else None

    def _collect(self, now: float) -> bool:
        """Fill the next round. Returns whether it has any lease. None has while the member's gate is closed."""
        if not self._member.gate.is_open:
            return False
        scheduled = self._scheduled
        while scheduled and scheduled[0][0] <= now and len(self._overdue) < _ROUND_LEASES:
            lease = self._lease_of(heappop(scheduled))
            if lease is not None:
                self._add(lease)
        return bool(self._overdue)

    def _add(self, lease: Lease) -> None:
        lease.expire()
        self._overdue[lease.id] = lease

    def _is_overdue(self, lease_id: int, now: float) -> bool:
        """Whether the lease is overdue. If it is, add it to the next round, so a request for its key skips the backlog."""
        lease = self._member.machine.lessor.get(lease_id)
        if lease is None or lease.ends_at > now or not (lease.is_ttl or lease_id in self._overdue):
            return False
        self._add(lease)
        return True

    def _blocks(self, keys: Sequence[KeyRange] | None, now: float) -> bool:
        if not self._collect(now):
            return False
        if keys is not None and all(each.is_point for each in keys):
            lessor = self._member.machine.lessor
            return any(self._is_overdue(lessor.lease_of(each.start), now) for each in keys)
        if self._scheduled and self._scheduled[0][0] <= now:
            return True
        due = [lease for lease in self._overdue.values() if lease.ends_at <= now]
        if keys is None:
            return bool(due)
        spans = Spans(keys)
        return any(spans.cover(key) for lease in due for key in lease.keys or ())

    def _expire(self) -> None:
        if not self._is_expiring:
            self._is_expiring = True
            run(self._rounds())

    def _rounds(self) -> Steps:
        """Run rounds while requests wait or there is a backlog. Other leases wait for a tick, to share an entry."""
        while self._is_expiring:
            has_backlog = len(self._overdue) >= _ROUND_LEASES
            error: ApiError | None = yield from self._round()
            self._forget_ended()
            waiting, self._waiting = self._waiting, []
            for keys, arrived_at, resume in waiting:
                if error is None and self._blocks(keys, arrived_at):
                    self._waiting.append((keys, arrived_at, resume))
                else:
                    resume(error)
            self._is_expiring = bool(self._waiting) or (error is None and has_backlog and self.has_any())

    def _round(self) -> Steps:
        """Expire the overdue leases. Returns the error of a failed entry, or None."""
        self._forget_ended()
        if (refusal := self._member.machine.alarms.refusal(Kind.LEASE_EXPIRE, False)) is not None:
            return refusal
        outcomes: list[Future] = []
        for body in expiry_entries(self._requests, list(self._overdue)):
            outcomes.append(Future())
            self._requests.propose(Kind.LEASE_EXPIRE, body, outcomes[-1].set)
        if not outcomes:  # they have ended otherwise, or an entry that changes them must be applied first
            yield self._next_turn
        error: ApiError | None = None
        for future in outcomes:
            outcome: ApplyResult = yield future.wait
            self._expired(outcome)
            error = error or outcome.error
        return error

    def _forget_ended(self) -> None:
        lessor = self._member.machine.lessor
        self._overdue = {each.id: each for each in self._overdue.values() if lessor.get(each.id) is each}
