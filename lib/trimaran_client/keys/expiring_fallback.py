"""A put with a TTL in etcd's requests: grants a lease, puts the key, and revokes the lease of its previous TTL.

Invariant: the key is only ever written together with its lease. A client that dies leaves at most an unused lease.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import Final

import anyio.lowlevel

from trimaran.api.errors import ApiError, LeaseExist, LeaseNotFound, PermissionDenied
from trimaran.api.ttl_lease import RANDOM_BITS, is_ttl_lease, ttl_lease_id
from trimaran_client.calls.backend import Backend
from trimaran_client.data.requests import Put, creation, encode_key
from trimaran_client.data.values import PutResult
from trimaran_client.keys.expiring_rpc import (
    ExpiringPut,
    ExpiringResult,
)
from trimaran_client.life.detached import check_not_abandoned, cleaning_up, detached, start_clean_up
from trimaran_client.life.timeouts import one_call
from trimaran_client.process.log_relay import LOG
from trimaran_client.process.system import SYSTEM

#: How many keys a client remembers.
_KEYS_MAX: Final = 1024


class LeasedPuts:
    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        #: The last lease by key, for when no response names it: the key was deleted, or may not be read.
        self._recent: dict[bytes, int] = {}

    async def put(self, request: ExpiringPut) -> ExpiringResult:
        """If the put is rejected, its lease is revoked. If its outcome is unknown, the lease is left to expire.

        That put may still be applied, and revoking its lease would then delete the key.
        """
        key = encode_key(request.put.key)
        await anyio.lowlevel.checkpoint_if_cancelled()
        with one_call(self._backend, "put"):
            return await detached(self._backend, partial(self._put_with_lease, key, request))

    async def _put_with_lease(self, key: bytes, request: ExpiringPut) -> ExpiringResult:
        # The lease can expire while the put waits, as a leasing client's does for a dead owner. Nothing is written then.
        with suppress(LeaseNotFound):
            return await self._replace(key, request, await self._grant(request.ttl_s))
        return await self._replace(key, request, await self._grant(request.ttl_s))

    async def _grant(self, ttl_s: int) -> int:
        while True:
            lease_id = ttl_lease_id(SYSTEM.random.getrandbits(RANDOM_BITS))
            try:
                return (await self._backend.lease_grant(ttl_s, lease_id)).id
            except LeaseExist:
                continue
            except ApiError as error:
                if not error.retry_safe:
                    start_clean_up(self._backend, partial(self._revoke_unused, [lease_id]))
                raise

    async def _replace(self, key: bytes, request: ExpiringPut, lease: int) -> ExpiringResult:
        put = request.put._replace(lease=lease)
        try:
            check_not_abandoned()
            result, is_written = await self._create(put) if request.if_missing else (await self._put(put), True)
        except (ApiError, TypeError) as error:
            if isinstance(error, TypeError) or error.retry_safe:
                await self._revoke_unused([lease])
            raise
        if not is_written:
            await self._revoke_unused([lease])
            return result, False
        earlier = dict.fromkeys((self._recent.pop(key, 0), result.prev_kv.lease if result.prev_kv else 0))
        self._recent[key] = lease
        if len(self._recent) > _KEYS_MAX:
            del self._recent[next(iter(self._recent))]
        await self._revoke_unused(list(filter(is_ttl_lease, earlier)))
        return (result if put.prev_kv else result._replace(prev_kv=None)), True

    async def _create(self, request: Put) -> ExpiringResult:
        result = await self._backend.txn(creation(request))
        return PutResult(result.revision), result.succeeded

    async def _put(self, request: Put) -> PutResult:
        try:
            return await self._backend.put(request._replace(prev_kv=True))
        except PermissionDenied:  # `prev_kv` needs the permission to read
            if request.prev_kv:
                raise
        return await self._backend.put(request)

    async def _revoke_unused(self, leases: list[int]) -> None:
        for lease_id in leases:
            try:
                with cleaning_up():
                    # Not the view's own method: a namespace hides the keys outside it.
                    lease = await Backend.lease_time_to_live(self._backend, lease_id, keys=True)
                    if lease.exists and not lease.keys:
                        await self._backend.lease_revoke(lease_id)
            except LeaseNotFound:
                continue
            except ApiError as error:
                LOG.info("lease %x could not be revoked, and is left to expire: %s", lease_id, error)
