"""One lease, and its phase at the leader. Every phase and transition is in this file; lease_timers.py decides when.

A renewal only moves a deadline in the leader's memory, so it waits for no disk. But a later leader must not give an abandoned lease
its whole TTL again, so the remaining time of a lease that is not renewed is saved in the log: a *checkpoint*.

    RUNNING       the log has no checkpoint of it, and none is on its way. A renewal succeeds immediately
    CHECKPOINTED  the log has one, or may soon. A renewal first waits for an entry that clears it
    EXPIRING      its expiry was proposed, and is repeated if lost. A renewal waits for the outcome, or a new leader

    grant --> RUNNING --checkpointed--> CHECKPOINTED --cleared--> RUNNING
              RUNNING or CHECKPOINTED --expire--> EXPIRING
              any --take_over, by a new leader--> CHECKPOINTED if the state has a checkpoint, otherwise RUNNING

An applied expiry or revocation ends the lease in any phase. While a renewal waits (`holds`), the leader neither takes a
checkpoint nor begins an expiry, except by elapsed time (overdue_leases.py).
Only the leader's phases matter: apply never depends on them.

Clients may choose IDs, so an expiry or a checkpoint can arrive when its ID belongs to a later lease. A lease's *generation* is
the index of the entry that granted it; 0 if that was before cluster version 3.7.5, a downgrade or a restore. A leader's request
says up to which index the leader had applied (entry.py), and has no effect on a lease of a later generation.
"""

from __future__ import annotations

import math
from enum import Enum, auto

from trimaran.api.ttl_lease import is_ttl_lease
from trimaran.state.deadline import Deadline


class Phase(Enum):
    RUNNING = auto()
    CHECKPOINTED = auto()
    EXPIRING = auto()


class Lease:
    """One lease. `keys` is None until the first key is attached, because idle leases may be many."""

    __slots__ = (
        "checkpoint_at",
        "checkpoint_due",
        "checkpoint_sequence",
        "client",
        "deadline",
        "ends_at",
        "expiry",
        "expiry_due",
        "generation",
        "holds",
        "id",
        "is_ttl",
        "keys",
        "phase",
        "refreshed",
        "remaining",
        "sorted",
        "spared_until",
        "ttl",
    )

    def __init__(self, lease: int, ttl: int, remaining: int = 0, generation: int = 0) -> None:
        self.id = lease
        self.ttl = ttl
        #: Whether it was made for one key with a TTL, and so has no holder that renews it.
        self.is_ttl = is_ttl_lease(lease)
        #: The seconds in its checkpoint; 0 without one.
        self.remaining = remaining
        self.generation = generation
        self.deadline: Deadline | None = None
        self.keys: set[bytes] | None = None
        #: The keys in order, once they were asked for, and until one is detached.
        self.sorted: list[bytes] | None = None
        #: Orders the primary's grants and renewals, which share a time if they fall between the same two ticks.
        self.refreshed = 0
        # Times of the primary's clock. `*_due` is the time of the valid heap entry.
        self.expiry = math.inf
        self.expiry_due = math.inf
        self.checkpoint_at = math.inf
        self.checkpoint_due = math.inf
        #: The lease's end by the primary's boot clock, if that is tracked (elapsed_time.py).
        self.ends_at = math.inf
        #: The number of renewals that wait at this member.
        self.holds = 0
        #: The lease does not expire before this time, because of a renewal that has not been confirmed.
        self.spared_until = -math.inf
        self.phase = Phase.RUNNING
        #: The sequence number of the entry with the newest checkpoint.
        self.checkpoint_sequence = 0
        #: For operators, and local to this member: the address and user of the last grant or renewal through it, whether
        #: that was a renewal, and its time.
        self.client: tuple[str, str, bool, float] | None = None

    @property
    def may_be_lock(self) -> bool:
        # A lock that shares the lease of a key with a TTL adds a key of its own.
        return not self.is_ttl or len(self.keys or ()) > 1

    def take_over(self) -> None:
        self.phase, self.checkpoint_sequence = Phase.CHECKPOINTED if self.remaining else Phase.RUNNING, 0

    def checkpointed(self, sequence: int) -> None:
        """Record a checkpoint proposed, or applied, in the entry with this sequence number; 0 if it has none."""
        if self.phase is not Phase.EXPIRING:
            self.phase, self.checkpoint_sequence = Phase.CHECKPOINTED, max(sequence, self.checkpoint_sequence)

    def cleared(self, sequence: int) -> None:
        """Record that an entry has cleared the checkpoint, unless a newer one follows it in the log."""
        if self.phase is Phase.CHECKPOINTED and not 0 < sequence < self.checkpoint_sequence:
            self.phase = Phase.RUNNING

    def expire(self) -> None:
        self.phase = Phase.EXPIRING

    def sorted_keys(self) -> list[bytes]:
        """The lease's keys, in order. The caller must not change the list. It grows when a key is attached."""
        if not self.keys:
            return []
        if self.sorted is None:
            self.sorted = sorted(self.keys)
        return self.sorted
