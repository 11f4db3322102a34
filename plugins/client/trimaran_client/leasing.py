"""A lease that is renewed during a block."""

from __future__ import annotations

from types import TracebackType

import anyio.lowlevel

from trimaran.api.errors import ApiError, LeaseNotFound, Stopped
from trimaran_client import lease_expiry
from trimaran_client.backend import Backend, LeaseHold
from trimaran_client.detached import detached
from trimaran_client.lease_expiry import TimedGrant
from trimaran_client.lifetime import Lifetime
from trimaran_client.timeouts import one_call
from trimaran_client.values import LeaseGrant


class LeaseLost(LeaseNotFound):
    """The lease no longer exists: it was revoked, or it was not renewed within its TTL."""

    retry_safe = False  # part of the interrupted block may have taken effect


class HeldLease:
    """A lease that is renewed during its block, and revoked at the end, which deletes all its keys.

    Pass `id` to puts. If another client revokes the lease, this is noticed at the next renewal, within a third of the
    TTL. A held lease alone does not make writes safe: compare a key of the lease in the transaction that writes
    (docs/recipes.md). With `existing`, `lease_id` is an existing lease: it is renewed instead of created, and keeps
    its TTL.
    """

    def __init__(self, backend: Backend, ttl_s: int, lease_id: int, *, revoke: bool, existing: bool = False) -> None:
        self._backend = backend
        self._asked = (ttl_s, lease_id)
        self._revoke = revoke
        self._existing = existing
        self._orphaned = self._was_lost = False
        self._lifetime = Lifetime("lease", "client.lease(ttl_s=...)")
        self._grant: LeaseGrant | None = None
        self._hold: LeaseHold | None = None

    async def __aenter__(self) -> HeldLease:
        with self._lifetime.opening(), one_call(self._backend, "obtaining a lease"):
            await anyio.lowlevel.checkpoint_if_cancelled()
            self._grant, self._hold = await detached(self._obtain, lambda held: held[1].stop(revoke=not self._existing))
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._was_lost = self.lost
        self._lifetime.close()
        if self._orphaned:
            return
        try:
            with one_call(self._backend, f"revoking lease {self.id:x}"):
                await self._held().stop(revoke=self._revoke)
        except (LeaseNotFound, Stopped):
            return  # already gone; or it expires soon, because it is no longer renewed
        except ApiError as failed:
            if error is None:
                raise
            error.add_note(f"lease {self.id:x} could not be revoked ({failed!r}), and is left to expire")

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
            ttl_s = await self._backend.lease_renew(lease_id)
        else:
            granted = await self._backend.lease_grant(ttl_s, lease_id)
            ttl_s, lease_id = granted.ttl_s, granted.id
        if (now := lease_expiry.now()) - sent_at > ttl_s / 2:  # for example, the request has waited for an election
            sent_at, ttl_s = now, await self._backend.lease_renew(lease_id)
        grant = TimedGrant(lease_id, ttl_s, sent_at)
        return grant, await self._backend.lease_hold(grant)

    def _granted(self) -> LeaseGrant:
        if self._grant is None:
            raise self._lifetime.not_open()
        return self._grant

    def _held(self) -> LeaseHold:
        if self._hold is None:
            raise self._lifetime.not_open()
        return self._hold
