"""A lease that is renewed during a block, and the single calls that create and end a lease."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from datetime import timedelta
from functools import partial
from math import inf
from types import TracebackType

import anyio.lowlevel

from trimaran.api.errors import ApiError, LeaseNotFound, Stopped
from trimaran_client.calls.backend import Backend, LeaseHold
from trimaran_client.calls.outage import until_known
from trimaran_client.data.durations import whole_seconds
from trimaran_client.data.named import Named
from trimaran_client.data.requests import checked_lease
from trimaran_client.data.values import LeaseGrant
from trimaran_client.leases import lease_expiry
from trimaran_client.leases.lease_expiry import TimedGrant
from trimaran_client.life.detached import clean_up, cleaning_up, detached, start_clean_up, undo_if_missed
from trimaran_client.life.lifetime import Lifetime
from trimaran_client.life.timeouts import GRACE_S, one_call
from trimaran_client.process.system import SYSTEM


class LeaseLost(LeaseNotFound):
    """The lease no longer exists: it was revoked, or it was not renewed within its TTL."""

    retry_safe = False  # part of the interrupted block may have taken effect


async def grant_lease(backend: Backend, ttl_s: int, lease_id: int) -> LeaseGrant:
    """If the call is interrupted, the lease is revoked, unless the program has chosen its ID and so may be using it."""
    await anyio.lowlevel.checkpoint_if_cancelled()
    grant = partial(backend.lease_grant, ttl_s, checked_lease(lease_id))
    with one_call(backend, "granting a lease"):
        if lease_id:
            return await detached(backend, grant, subject=lease_id)
        granted = await detached(backend, grant, lambda missed: backend.lease_revoke(missed.id))
    undo_if_missed(partial(revoke_lease, backend, granted.id))
    return granted


async def revoke_lease(backend: Backend, lease_id: int) -> None:
    """The request is sent even if the call is cancelled."""
    revoke = partial(backend.lease_revoke, checked_lease(lease_id))
    await clean_up(backend, f"revoking lease {lease_id:x}", revoke, timeout_s=inf, subject=lease_id)


class HeldLease(Named):
    """A lease that is renewed during its block, and revoked at the end, which deletes all its keys.

    Pass `id` to puts. If another client revokes the lease, this is noticed at the next renewal, within a third of the
    TTL. A held lease alone does not make writes safe: compare a key of the lease in the transaction that writes
    (docs/locks.md). With `existing`, `lease_id` is an existing lease: it is renewed instead of created, and keeps
    its TTL.
    """

    def __init__(
        self, backend: Backend, ttl_s: int | timedelta, lease_id: int, *, revoke: bool, existing: bool = False
    ) -> None:
        self._backend = backend
        self._asked = (whole_seconds(ttl_s), lease_id)
        self._revoke = revoke
        self._existing = existing
        self._orphaned = self._was_lost = False
        self._lifetime = Lifetime("lease", "client.lease(ttl_s=...)")
        self._grant: LeaseGrant | None = None
        self._hold: LeaseHold | None = None

    def _shown_name(self) -> str | None:
        return None if self._grant is None else f"{self._grant.id:x}"

    async def __aenter__(self) -> HeldLease:
        with self._lifetime.opening(), one_call(self._backend, "obtaining a lease"):
            await anyio.lowlevel.checkpoint_if_cancelled()
            subject = checked_lease(self._asked[1])
            self._grant, self._hold = await detached(self._backend, self._obtain, self._undo, subject=subject)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._was_lost = self.lost
        self._lifetime.close()
        if not self._orphaned:
            stop = partial(self._stop, self._held(), revoke=self._revoke)
            end = partial(clean_up, self._backend, f"revoking lease {self.id:x}", stop, subject=self._asked[1])
            if self._was_lost:  # the server is probably unreachable, and the lease expires there anyway
                with suppress(ApiError):
                    await end(error=error, timeout_s=GRACE_S)
            else:
                await end(error=error)

    @property
    def id(self) -> int:
        return self._granted().id

    @property
    def ttl_s(self) -> int:
        return self._granted().ttl_s

    @property
    def lost(self) -> bool:
        return self._was_lost if self._lifetime.is_closed else self._held().lost

    async def wait_lost(self) -> None:
        """Return once the lease is lost."""
        if not self.lost:
            self._lifetime.check()
            await self._held().wait_lost()
        await anyio.lowlevel.checkpoint()

    def check(self) -> None:
        """Raise LeaseLost if the lease is lost."""
        if self.lost:
            raise LeaseLost(
                f"lease {self.id:x} is lost: it was revoked or not renewed within its TTL of {self.ttl_s} s; "
                "its keys are deleted"
            )
        self._lifetime.check()

    async def orphan(self) -> None:
        """Stop renewing the lease, without revoking it: it expires, unless another client renews it."""
        self._orphaned = True
        await self._held().stop(revoke=False)

    async def _obtain(self) -> tuple[LeaseGrant, LeaseHold]:
        (ttl_s, lease_id), sent_at = self._asked, lease_expiry.now()
        if self._existing:
            return await self._start_renewing(TimedGrant(lease_id, await self._backend.lease_renew(lease_id), sent_at))
        # With an ID that the client knows, it can revoke the lease even if the response is lost.
        lease_id, granted = lease_id or SYSTEM.random.randrange(1, 1 << 63), None
        try:
            granted = await self._backend.lease_grant(ttl_s, lease_id)
            return await self._start_renewing(TimedGrant(granted.id, granted.ttl_s, sent_at, is_own(self)))
        except ApiError as error:
            revoke = partial(self._until_gone, partial(self._backend.lease_revoke, lease_id), sent_at + ttl_s)
            if not self._may_be_reused and (granted is not None or not error.retry_safe):
                start_clean_up(self._backend, revoke)
            elif granted is not None:  # in this task, for which the next grant of the ID waits
                with cleaning_up(), suppress(ApiError):  # then it expires
                    await revoke()
            raise

    async def _start_renewing(self, grant: TimedGrant) -> tuple[LeaseGrant, LeaseHold]:
        if (now := lease_expiry.now()) - grant.sent_at <= grant.ttl_s / 2:
            return grant, await self._backend.lease_hold(grant)
        # The grant was slow, so renew it now. The next renewals do not wait for this one, because the network may be slow.
        grant = TimedGrant(grant.id, grant.ttl_s, now, grant.is_own)
        hold = await self._backend.lease_hold(grant)
        try:
            await self._backend.lease_renew(grant.id)
        except BaseException:
            await hold.stop(revoke=False)
            raise
        return grant, hold

    async def _undo(self, obtained: tuple[LeaseGrant, LeaseHold]) -> None:
        await self._stop(obtained[1], revoke=not self._existing)

    async def _stop(self, hold: LeaseHold, *, revoke: bool) -> None:
        await self._until_gone(partial(hold.stop, revoke=revoke), hold.ends_at)

    async def _until_gone(self, revoke: Callable[[], Awaitable[None]], ends_at: float) -> None:
        def repeats(error: ApiError) -> bool:
            return lease_expiry.now() < ends_at and (error.retry_safe or not self._may_be_reused)

        try:
            await until_known(self._backend, revoke, repeats)
        except (LeaseNotFound, Stopped):
            return  # already gone; or it expires soon, because it is no longer renewed

    @property
    def _may_be_reused(self) -> bool:
        """An ID that the program has chosen may belong to another lease by the time that a revocation arrives."""
        return bool(self._asked[1])

    def _granted(self) -> LeaseGrant:
        if self._grant is None:
            raise self._lifetime.not_open()
        return self._grant

    def _held(self) -> LeaseHold:
        self._lifetime.check_owner()
        if self._hold is None:
            raise self._lifetime.not_open()
        return self._hold


def is_own(lease: HeldLease) -> bool:
    """Whether it may be revoked as soon as this process has ended."""
    return lease._revoke and not lease._may_be_reused


def expiry_of(lease: HeldLease) -> float:
    """When it is lost without another renewal, by `lease_expiry.now`."""
    return lease._held().ends_at
