"""Until when the holder of a lease may rely on it. Everything that depends on a lease asks this.

Invariant: the holder's time ends no later than the servers' does, because it starts when a request is *sent*, and
continues while the process is paused or the machine is suspended. Needs no event loop; any thread may read it.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from trimaran_client.data.values import LeaseGrant
from trimaran_client.process.system import SYSTEM

#: A lease is renewed this many times during its TTL, as in etcd's clients.
RENEWALS_PER_TTL: Final = 3


def now() -> float:
    return SYSTEM.boot_time()


@dataclass(frozen=True, slots=True)
class TimedGrant(LeaseGrant):
    """`sent_at` is when its request was sent, by `now`."""

    sent_at: float
    #: Its block has chosen its ID and will revoke it, so it is of no use once the process has died.
    is_own: bool = False


class Expiry:
    """Once it has passed, it stays so, even if the response to a renewal arrives later."""

    def __init__(self, sent_at: float, ttl_s: float) -> None:
        self._ends_at = sent_at + ttl_s
        self._has_passed = False

    @classmethod
    def of(cls, grant: LeaseGrant) -> Expiry:
        return cls(grant.sent_at if isinstance(grant, TimedGrant) else now(), grant.ttl_s)

    @property
    def ends_at(self) -> float:
        return self._ends_at

    @property
    def has_passed(self) -> bool:
        if now() >= self._ends_at:
            self._has_passed = True
        return self._has_passed

    def renewal_due_at(self, ttl_s: float) -> float:
        return self._ends_at - ttl_s + ttl_s / RENEWALS_PER_TTL

    def extend(self, sent_at: float, ttl_s: float) -> None:
        """A renewal that was sent at `sent_at` has succeeded."""
        if not self.has_passed:
            self._ends_at = max(self._ends_at, sent_at + ttl_s)

    def end(self) -> None:
        self._has_passed = True
