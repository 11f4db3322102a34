"""Counts the leases that each caller was granted through this member. Pure.

The store does not record who was granted a lease, and does not announce its end. So the IDs are kept here, and each
grant looks up a bounded number of them in turn, to forget those that have ended.
Invariant: an ID belongs to at most one caller.
"""

from __future__ import annotations

from collections import Counter, OrderedDict
from collections.abc import Callable, Hashable
from typing import Final

#: The leases of its caller that every grant looks up. It keeps the share of ended ones near 1/16 under steady churn.
LOOKUPS_PER_GRANT: Final = 16
#: The leases that are looked up before a grant is refused. Limits up to this number are exact.
LOOKUPS_MAX: Final = 1024


class Leases:
    def __init__(self, exists: Callable[[int], bool]) -> None:
        self._exists = exists
        #: Each caller's leases. Both levels are queues, in the order in which they will be looked up.
        self._held: OrderedDict[Hashable, OrderedDict[int, None]] = OrderedDict()
        self._owners: dict[int, Hashable] = {}
        self._in_flight: Counter[Hashable] = Counter()

    def __len__(self) -> int:
        return len(self._owners)

    def reserve(self, caller: Hashable, limit: int) -> bool:
        """Whether the caller may have another lease. If so, `release` must be called when the grant has ended."""
        self._sweep_next_caller()
        self._sweep(caller, LOOKUPS_PER_GRANT)
        if self._count(caller) >= limit:
            self._sweep(caller, LOOKUPS_MAX)
            if self._count(caller) >= limit:
                return False
        self._in_flight[caller] += 1
        return True

    def release(self, caller: Hashable, lease: int) -> None:
        """`lease` is the ID that may have been granted, or 0."""
        self._in_flight[caller] -= 1
        if not self._in_flight[caller]:
            del self._in_flight[caller]
        if lease and lease not in self._owners:
            self._owners[lease] = caller
            self._held.setdefault(caller, OrderedDict())[lease] = None

    def forget_if_ended(self, lease: int) -> None:
        """Call this when a grant names its ID, so that a new lease is not charged to an earlier owner of the ID."""
        if lease in self._owners and not self._exists(lease):
            caller = self._owners.pop(lease)
            del self._held[caller][lease]
            if not self._held[caller]:
                del self._held[caller]

    def _count(self, caller: Hashable) -> int:
        return len(self._held.get(caller, ())) + self._in_flight[caller]

    def _sweep_next_caller(self) -> None:
        """Frees the memory of callers that never come back."""
        if self._held:
            caller = next(iter(self._held))
            self._held.move_to_end(caller)
            self._sweep(caller, LOOKUPS_PER_GRANT)

    def _sweep(self, caller: Hashable, lookups_max: int) -> None:
        held = self._held.get(caller, OrderedDict())
        for _ in range(min(lookups_max, len(held))):
            lease = next(iter(held))
            held.move_to_end(lease)
            self.forget_if_ended(lease)
