"""The timers of leases, which run only on the primary (the leader). state/lease.py has the phases that they move a lease through.

Their clock counts the time in which the member could serve renewals. They decide what is *proposed*, but never affect apply,
so members stay equal even if their clocks differ.

Invariants: a lease does not expire while it is held for a renewal; a lease has at most one valid entry in each heap, so
renewing costs O(1). Outdated entries are skipped when they reach the top.
Source: etcd server/lease/lessor.go (behaviour). The checkpoint interval differs: a lease is checkpointed half its TTL
after its last renewal (etcd: 5 minutes after the grant). So a live lease usually needs no checkpoint, yet a lease
shorter than 5 minutes that is never renewed still expires despite elections (etcd issue 14253).
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from heapq import heapify, heappop, heappush, heapreplace
from typing import Final

from trimaran.api import messages as pb
from trimaran.api.errors import LeaseNotFound
from trimaran.state.lease import Lease, Phase
from trimaran.state.leases import Checkpoint, Lessor

#: Seconds until `expired` returns a lease again, in case its revocation was lost.
EXPIRED_RETRY_S: Final = 3.0

#: Fewer outdated entries in a heap are not worth a clean-up.
_OUTDATED_KEPT_MAX: Final = 1_024
_CHECKPOINT_MIN_S: Final = 1.0
_CHECKPOINT_MAX_S: Final = 300.0


class NotPrimaryError(Exception):
    """Only the leader keeps time: ask the leader."""


class LeaseExpiringError(Exception):
    """The lease has expired and is being revoked: respond when that is applied, or when leadership is lost."""


class LeaseTimers:
    """`now` is in seconds of any monotonic clock; the member advances it with `tick`."""

    def __init__(self, lessor: Lessor, now: float = 0.0) -> None:
        self.lessor = lessor
        self.now = self._promoted_at = now
        self.primary = False
        self._expiries: list[tuple[float, int]] = []
        self._checkpoints: list[tuple[float, int]] = []
        #: Leases granted, renewed or taken over since the last tick.
        self._fresh: dict[int, Lease] = {}
        self._refreshes = 0
        #: How far `now` is behind the member's clock.
        self._stalled_s = 0.0
        # For elapsed_time.py and log_deadlines.py.
        self.on_grant: Callable[[Lease], None] = _ignore
        self.on_renewal: Callable[[Lease], None] = _ignore
        self.on_demotion: Callable[[], None] = _ignore

    def follow(self, lessor: Lessor) -> None:
        """A snapshot has replaced the state."""
        self.demote()
        self.lessor = lessor

    def promote(self, extend_s: float, last_term_s: float = math.inf) -> None:
        """Start keeping time: every lease gets its remaining TTL from the next tick, plus `extend_s`.

        The extension replaces the time without a leader, in which clients could not renew. O(n) in leases.
        If the last term was too short for a checkpoint, this one may be too, so the first checkpoint comes early.
        """
        early_s = max(last_term_s / 2, extend_s + 2 * _CHECKPOINT_MIN_S)
        self.primary, self._promoted_at = True, self.now
        self.lessor.on_grant = self._granted
        for lease in self.lessor.all():
            lease.take_over()
            lease.expiry = lease.expiry_due = self.now + extend_s + (lease.remaining or lease.ttl)
            wait_s = checkpoint_interval(lease)
            if last_term_s < wait_s + 2 * extend_s:  # a follower notices the end of a term late
                wait_s = min(wait_s, early_s)
            lease.checkpoint_at = lease.checkpoint_due = self.now + wait_s
        self._build_heaps()
        self._fresh = {lease.id: lease for lease in self.lessor.all()}

    def demote(self) -> None:
        """Stop keeping time. Nothing expires until the next promotion."""
        self.primary = False
        self.lessor.on_grant = None
        self.on_demotion()
        self._expiries = []
        self._checkpoints = []
        self._fresh = {}

    def tick(self, now: float, stalled_s: float = 0.0) -> None:
        """Advance the time. The TTL of leases granted, renewed or taken over since the last tick starts at this tick.

        `now` does not change between ticks. If the TTL started at the previous tick, the lease would expire too early.
        `stalled_s` is the part of the time since then in which the member could not serve renewals; it does not count.
        """
        self._stalled_s += stalled_s
        now -= self._stalled_s
        passed_s = now - self.now
        self.now = now
        if self._fresh:
            for lease in self._fresh.values():
                lease.expiry += passed_s
            self._fresh = {}
        if is_mostly_outdated(self._expiries, self.lessor):
            self._build_heaps()

    def _build_heaps(self) -> None:
        self._expiries = [(lease.expiry_due, lease.id) for lease in self.lessor.all()]
        self._checkpoints = [(lease.checkpoint_due, lease.id) for lease in self.lessor.all()]
        heapify(self._expiries)
        heapify(self._checkpoints)

    def shorten(self, lease: Lease, left_s: float) -> None:
        """Let the lease expire after this time at the latest. Call it only at a tick or a promotion."""
        lease.expiry = min(lease.expiry, self.now + left_s)
        lease.spared_until = min(lease.spared_until, self.now + left_s)
        self._schedule_expiry(lease)

    def renew(self, lease: int) -> int | None:
        """Renew the lease and return its TTL; None if the log must be used first.

        None means that the log has a checkpoint of the lease, or soon will, and a later leader would use it. Propose
        LEASE_CHECKPOINT(lease, 0), and call this again once that is applied.
        Raises LeaseNotFound, NotPrimaryError, LeaseExpiringError.
        """
        if not self.primary:
            raise NotPrimaryError
        found = self.lessor.get(lease)
        if found is None:
            raise LeaseNotFound
        if found.phase is Phase.EXPIRING:
            raise LeaseExpiringError
        if found.phase is Phase.CHECKPOINTED:
            return None
        self._refresh(found)
        self.on_renewal(found)
        return found.ttl

    def is_checkpointed(self, lease: int) -> bool:
        """Whether a renewal must have its checkpoint cleared first."""
        found = self.lessor.get(lease)
        return self.primary and found is not None and found.phase is Phase.CHECKPOINTED

    def hold(self, leases: Iterable[int]) -> list[Lease]:
        """Renewals of these leases have arrived: they do not expire until the result is passed to `release`."""
        held = [lease for lease in map(self.lessor.get, leases) if lease is not None]
        for lease in held:
            lease.holds += 1
        return held

    def release(self, held: list[Lease]) -> None:
        """The leases get another TTL even if their renewals have failed, because those had arrived in time."""
        for lease in held:
            lease.holds -= 1
            lease.spared_until = self.now + lease.ttl

    def spare(self, leases: Iterable[int]) -> None:
        """Renewals of these leases wait at another member."""
        self.release(self.hold(leases))

    def has_expired(self) -> bool:
        """Whether `expired` would return a lease now."""
        return self._next_expired(self.now) is not None

    def expired(self, limit: int, until: float = math.inf) -> list[int]:
        """Up to `limit` leases that had expired by `until`, to be proposed as LEASE_EXPIRE. O(log n) each, O(1) for none.

        They cannot be renewed any more. One that still exists after EXPIRED_RETRY_S is returned again.
        """
        found: list[int] = []
        while len(found) < limit and (lease := self._next_expired(min(until, self.now))) is not None:
            found.append(lease.id)
            lease.expire()
            lease.expiry_due = self.now + EXPIRED_RETRY_S
            heapreplace(self._expiries, (lease.expiry_due, lease.id))
        return found

    def _next_expired(self, until: float) -> Lease | None:
        """The next expired lease, which is left at the top of the heap."""
        while self._expiries and self._expiries[0][0] <= until:
            due, lease_id = self._expiries[0]
            lease = self.lessor.get(lease_id)
            if lease is None or lease.expiry_due != due:
                heappop(self._expiries)
                continue
            ends_at = max(lease.expiry, lease.spared_until, self.now + lease.ttl if lease.holds else -math.inf)
            if lease.phase is Phase.EXPIRING or ends_at <= until:
                return lease
            lease.expiry_due = ends_at
            heapreplace(self._expiries, (ends_at, lease_id))
        return None

    def due_checkpoints(self, limit: int, sequence: int = 0) -> list[Checkpoint]:
        """Up to `limit` due checkpoints, to be proposed in one LEASE_CHECKPOINT with this sequence number. O(log n) each.

        Propose them before any proposal that results from a later call of `renew`.
        """
        found: list[Checkpoint] = []
        while self._checkpoints and self._checkpoints[0][0] <= self.now and len(found) < limit:
            due, lease_id = heappop(self._checkpoints)
            lease = self.lessor.get(lease_id)
            if lease is None or lease.checkpoint_due != due:
                continue
            if lease.checkpoint_at <= self.now:
                checkpoint = self._take_checkpoint(lease, sequence)
                if checkpoint is not None:
                    found.append(checkpoint)
                interval_s = checkpoint_interval(lease)
                was_early = self.now < self._promoted_at + interval_s  # it does not replace the regular one
                lease.checkpoint_at = (self._promoted_at if was_early else self.now) + interval_s
            lease.checkpoint_due = lease.checkpoint_at
            heappush(self._checkpoints, (lease.checkpoint_due, lease_id))
        return found

    def checkpoint_all(self, sequence: int = 0) -> list[Checkpoint]:
        """A checkpoint of every lease that has used some of its TTL: for a leader that is about to stop. O(n)."""
        if not self.primary:
            return []
        taken = (self._take_checkpoint(lease, sequence) for lease in self.lessor.all())
        return [checkpoint for checkpoint in taken if checkpoint is not None]

    def _take_checkpoint(self, lease: Lease, sequence: int) -> Checkpoint | None:
        if lease.holds or lease.expiry <= self.now:
            return None
        remaining = math.ceil(lease.expiry - self.now)
        if remaining >= (lease.remaining or lease.ttl):
            return None
        lease.checkpointed(sequence)
        return Checkpoint(lease.id, remaining)

    def _granted(self, lease: Lease) -> None:
        self._refresh(lease)
        self.on_grant(lease)

    def _refresh(self, lease: Lease) -> None:
        lease.expiry = self.now + lease.ttl
        self._fresh[lease.id] = lease
        lease.refreshed = self._refreshes = self._refreshes + 1
        self._schedule_expiry(lease)
        lease.checkpoint_at = self.now + checkpoint_interval(lease)
        if lease.checkpoint_at < lease.checkpoint_due:
            lease.checkpoint_due = lease.checkpoint_at
            heappush(self._checkpoints, (lease.checkpoint_at, lease.id))

    def _schedule_expiry(self, lease: Lease) -> None:
        """An entry that is too early is moved when it reaches the top. One that is too late needs a new entry now."""
        if lease.expiry < lease.expiry_due:
            lease.expiry_due = lease.expiry
            heappush(self._expiries, (lease.expiry, lease.id))

    # -- responses

    def left_s(self, lease: Lease) -> float:
        return lease.expiry - self.now

    def time_to_live_body(self, request: pb.LeaseTimeToLiveRequest, left_s: Callable[[Lease], float]) -> bytes:
        """LeaseTimeToLiveResponse without its header. For an unknown lease, the TTL is -1.

        Raises NotPrimaryError.
        """
        if not self.primary:
            raise NotPrimaryError
        lease = self.lessor.get(request.ID)
        if lease is None:
            return pb.LeaseTimeToLiveResponse(ID=request.ID, TTL=-1).SerializeToString()
        keys = lease.sorted_keys() if request.keys else []
        # Some time has passed since the last tick, so a lease that was just granted for 60 s has 59 left, as in etcd.
        # One that is overdue has 0 until it is revoked, because clients take -1 for a lease that is gone.
        left = max(0, math.trunc(left_s(lease) - 0.001))
        response = pb.LeaseTimeToLiveResponse(ID=lease.id, TTL=left, grantedTTL=lease.ttl, keys=keys)
        return response.SerializeToString()

    def leases_body(self) -> bytes:
        """LeaseLeasesResponse without its header. Sorted by expiry time on the primary, by id elsewhere."""
        leases = sorted(self.lessor.all(), key=self._listing_order)
        return pb.LeaseLeasesResponse(leases=[pb.LeaseStatus(ID=lease.id) for lease in leases]).SerializeToString()

    def _listing_order(self, lease: Lease) -> tuple[float, int, int]:
        return (round(lease.expiry - self.now, 6), lease.refreshed, lease.id) if self.primary else (0.0, 0, lease.id)


def is_mostly_outdated(heap: list[tuple[float, int]], lessor: Lessor) -> bool:
    """A lease that ends early leaves its entry, and a key that is rewritten with a TTL of a year would leave millions."""
    return len(heap) > 3 * len(lessor) + _OUTDATED_KEPT_MAX


def _ignore(*_: Lease) -> None:
    """Stands in for a callback that is not set."""


def checkpoint_interval(lease: Lease) -> float:
    return min(max(_CHECKPOINT_MIN_S, lease.ttl / 2), _CHECKPOINT_MAX_S)
