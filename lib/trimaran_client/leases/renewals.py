"""The loop that renews a client's leases. Subclasses carry the renewals to a server or to an embedded node.

A lease is renewed a third of its TTL after the last acknowledged renewal was sent. Without a response, another renewal
follows every sixth of the TTL, and the earlier ones stay valid. So a lease survives responses that take up to two thirds
of its TTL, as with etcd's Go client. It is lost when a server says that it does not exist, or when its time has passed
(lease_expiry.py, whose clock is used here).

Invariant: after `stop`, a lease is not renewed.
Source: etcd client/v3/lease.go (behaviour).
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterable
from contextlib import nullcontext, suppress
from math import inf
from typing import Final, NamedTuple, Protocol

import anyio

from trimaran.api.errors import LeaseNotFound
from trimaran_client.data.values import LeaseGrant
from trimaran_client.leases import lease_expiry
from trimaran_client.leases.lease_expiry import Expiry, TimedGrant
from trimaran_client.life.closed import ClientClosed
from trimaran_client.life.tasks import Starter

#: An unacknowledged renewal is followed by another after this fraction of the TTL, or after this long.
_RESENDS_PER_TTL: Final = 6
_RESEND_S_MAX: Final = 5.0
#: The minimum time between checks: with ten thousand leases, each check takes a few milliseconds.
_TICK_S: Final = 0.05
#: The maximum, because the loop's clock stops while the machine is suspended.
_SLEEP_MAX_S: Final = 1.0


class Renewal(NamedTuple):
    lease_id: int
    sent_at: float


class OwnLeases(Protocol):
    """Records the leases that should be revoked if this process dies."""

    def add(self, lease_id: int) -> None: ...

    def discard(self, lease_id: int) -> None: ...


class RenewedLease:
    """A lease that is renewed (backend.LeaseHold)."""

    def __init__(self, renewals: Renewals, grant: LeaseGrant) -> None:
        self.grant = grant
        self._is_own = isinstance(grant, TimedGrant) and grant.is_own
        self._record = renewals.own if self._is_own else None
        if self._record is not None:
            self._record.add(grant.id)
        self.expiry = Expiry.of(grant)
        self.held_since = lease_expiry.now()
        self.due_at = self.expiry.renewal_due_at(grant.ttl_s)
        #: When the last renewal was sent, and the last of those that were acknowledged.
        self.sent_at = self.acknowledged_at = -inf
        #: No renewal was acknowledged since the last was sent.
        self.is_waiting = False
        self._renewals = renewals
        self._lost = anyio.Event()

    @property
    def lost(self) -> bool:
        return self.expiry.has_passed

    @property
    def ends_at(self) -> float:
        return self.expiry.ends_at

    async def wait_lost(self) -> None:
        await self._lost.wait()

    async def stop(self, *, revoke: bool) -> None:
        self._renewals.forget(self)
        if revoke and not self.lost:
            with suppress(LeaseNotFound) if self._record is not None else nullcontext():
                await self._renewals.revoke(self.grant.id)
        elif revoke and self._is_own:
            # The server may still have it, after a sleep or an outage. An ID that the program chose may have been reused.
            with suppress(LeaseNotFound, ClientClosed):
                await self._renewals.revoke(self.grant.id)
        if self._record is not None:
            self._record.discard(self.grant.id)

    # -- for Renewals

    def sent(self, now: float) -> None:
        self.sent_at, self.is_waiting = now, True
        self.due_at = now + min(self.grant.ttl_s / _RESENDS_PER_TTL, _RESEND_S_MAX)

    def acknowledge(self, sent_at: float, ttl_s: int) -> None:
        if sent_at > self.acknowledged_at:
            self.acknowledged_at, self.is_waiting = sent_at, False
            self.expiry.extend(sent_at, ttl_s)
            if sent_at >= self.sent_at:
                self.due_at = self.expiry.renewal_due_at(ttl_s)

    def lose(self) -> None:
        self.expiry.end()
        self._lost.set()


class Renewals(ABC):
    """The leases that one client keeps alive. While there are any, one task sleeps until the next renewal."""

    def __init__(self, tasks: Starter) -> None:
        self.tasks = tasks
        self.own: OwnLeases | None = None
        #: By lease ID. A session can use a lease that the same client already holds.
        self._holds: dict[int, list[RenewedLease]] = {}
        self._changed: anyio.Event | None = None
        self._is_running = False

    @abstractmethod
    def _send(self, renewal: Renewal, *, is_stuck: bool) -> None:
        """Send it, and later call `acknowledge` or `resend`. `is_stuck`: the lease's previous renewal got no response."""

    @abstractmethod
    def _close_unused(self) -> None:
        """Release what only serves renewals that are no longer `is_useful`."""

    @abstractmethod
    async def _revoke(self, lease_id: int) -> None: ...

    def hold(self, grant: LeaseGrant) -> RenewedLease:
        hold = RenewedLease(self, grant)
        self._holds.setdefault(grant.id, []).append(hold)
        if not self._is_running:
            self.tasks.start_soon(self._run)
            self._is_running = True
        self._wake()
        return hold

    def forget(self, hold: RenewedLease) -> None:
        holds = self._holds.get(hold.grant.id, [])
        if hold in holds:
            holds.remove(hold)
            if not holds:
                del self._holds[hold.grant.id]
            if not self._holds:
                self._wake()

    async def revoke(self, lease_id: int) -> None:
        """Raises ApiError."""
        for other in list(self._holds.get(lease_id, ())):
            self._lose(other)
        await self._revoke(lease_id)

    def close(self) -> None:
        """The client is closed: stop all renewals, and notify the holders."""
        for hold in self._all():
            self._lose(hold)

    # -- for whatever carries the renewals

    @property
    def is_idle(self) -> bool:
        return not self._holds

    def is_useful(self, renewal: Renewal) -> bool:
        """Whether its acknowledgement would still extend a lease."""
        return any(renewal.sent_at > hold.acknowledged_at for hold in self._holds.get(renewal.lease_id, ()))

    def acknowledge(self, renewal: Renewal, ttl_s: int) -> None:
        """`ttl_s` is that of the response: 0 if the lease does not exist."""
        for hold in list(self._holds.get(renewal.lease_id, ())):
            if renewal.sent_at < hold.held_since:
                continue  # it may have been meant for an earlier lease with this ID
            if ttl_s <= 0 or hold.lost:
                self._lose(hold)
            else:
                hold.acknowledge(renewal.sent_at, ttl_s)

    def resend(self, failed: Iterable[Renewal], delay_s: float) -> None:
        """Repeat renewals that will get no response. A lease is lost only after its TTL."""
        due_at = lease_expiry.now() + delay_s
        for renewal in failed:
            for hold in self._holds.get(renewal.lease_id, ()):
                if renewal.sent_at > hold.acknowledged_at:
                    hold.due_at = min(hold.due_at, due_at)
                    self._wake()

    # -- the loop

    def _all(self) -> list[RenewedLease]:
        return [hold for holds in self._holds.values() for hold in holds]

    def _lose(self, hold: RenewedLease) -> None:
        hold.lose()
        self.forget(hold)

    def _wake(self) -> None:
        if self._changed is not None:
            self._changed.set()

    async def _run(self) -> None:
        try:
            while self._holds:
                now = lease_expiry.now()
                for hold in self._all():
                    if now >= hold.ends_at:
                        self._lose(hold)
                    elif now >= hold.due_at:
                        is_stuck = hold.is_waiting
                        hold.sent(now)
                        self._send(Renewal(hold.grant.id, now), is_stuck=is_stuck)
                self._close_unused()
                await self._sleep(now)
        finally:
            self._is_running = False
            self.close()  # if leases remain, this task was cancelled
            self._close_unused()

    async def _sleep(self, now: float) -> None:
        self._changed = anyio.Event()
        next_at = min((min(hold.due_at, hold.ends_at) for hold in self._all()), default=now)
        with anyio.move_on_after(min(max(next_at - now, _TICK_S), _SLEEP_MAX_S)):
            await self._changed.wait()
