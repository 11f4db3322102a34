"""The leases that a program uses: one that is renewed during a block, and one that makes a key expire."""

from __future__ import annotations

from types import TracebackType

from trimaran.api.errors import ApiError, LeaseNotFound, Stopped
from trimaran_client.backend import Backend, LeaseHold
from trimaran_client.lifetime import Lifetime
from trimaran_client.requests import Put
from trimaran_client.values import LeaseGrant, PutResult


class LeaseLost(LeaseNotFound):
    """The lease no longer exists: it was revoked, or it was not renewed within its TTL."""

    retry_safe = False  # part of the interrupted block may have taken effect


async def put_expiring(backend: Backend, request: Put, ttl_s: int) -> PutResult:
    """Put a key with a new lease. If the put is rejected, the lease is revoked; if its outcome is unknown, it stays."""
    if not isinstance(ttl_s, int | float) or not ttl_s > 0 or ttl_s % 1:
        raise ValueError(f"ttl_s must be a positive whole number of seconds, got {ttl_s!r}")
    lease = await backend.lease_grant(int(ttl_s), 0)
    try:
        return await backend.put(request._replace(lease=lease.id))
    except (ApiError, TypeError) as error:
        if isinstance(error, TypeError) or error.retry_safe:
            try:
                await backend.lease_revoke(lease.id)
            except ApiError as failed:
                error.add_note(f"its lease {lease.id:x} could not be revoked ({failed!r}), and is left to expire")
        raise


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
        self._orphaned = False
        self._lifetime = Lifetime("lease", "client.lease(ttl_s=...)")
        self._grant: LeaseGrant | None = None
        self._hold: LeaseHold | None = None

    async def __aenter__(self) -> HeldLease:
        with self._lifetime.opening():
            grant = await self._obtain()
            self._hold = await self._backend.lease_hold(grant)
            self._grant = grant
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._lifetime.close()
        if self._orphaned:
            return
        try:
            await self._held().stop(revoke=self._revoke)
        except (LeaseNotFound, Stopped):
            return  # already gone; or it expires soon, because it is no longer renewed

    @property
    def id(self) -> int:
        return self._granted().id

    @property
    def ttl_s(self) -> int:
        return self._granted().ttl_s

    @property
    def lost(self) -> bool:
        return self._held().lost

    async def wait_lost(self) -> None:
        """Return once the lease is lost."""
        if not self.lost:
            self._lifetime.check()
        await self._held().wait_lost()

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

    async def _obtain(self) -> LeaseGrant:
        ttl_s, lease_id = self._asked
        if self._existing:
            return LeaseGrant(lease_id, await self._backend.lease_renew(lease_id))
        return await self._backend.lease_grant(ttl_s, lease_id)

    def _granted(self) -> LeaseGrant:
        if self._grant is None:
            raise self._lifetime.not_open()
        return self._grant

    def _held(self) -> LeaseHold:
        if self._hold is None:
            raise self._lifetime.not_open()
        return self._hold
