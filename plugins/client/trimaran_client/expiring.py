"""`put(ttl_s=...)`: gives the key a new lease, and revokes the one that an earlier such put gave it.

The ID of such a lease ends with a hash of its other bits. So any client recognises it, and none revokes a program's own lease.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from functools import partial
from hashlib import sha256
from typing import Final

import anyio.lowlevel

from trimaran.api.errors import ApiError, LeaseExist, LeaseNotFound, PermissionDenied
from trimaran_client.backend import Backend
from trimaran_client.detached import detached
from trimaran_client.requests import Put, encode_key
from trimaran_client.system import SYSTEM
from trimaran_client.timeouts import one_call
from trimaran_client.values import PutResult

_LOG: Final = logging.getLogger("trimaran.client")
#: A positive lease ID has 63 bits.
_RANDOM_BITS: Final = 31
_HASH_BITS: Final = 32
#: What a client remembers.
_KEYS_MAX: Final = 1024
_LEASES_PER_KEY_MAX: Final = 64


def _lease_id(number: int) -> int:
    return number << _HASH_BITS | int.from_bytes(sha256(b"ttl %d" % number).digest()[: _HASH_BITS // 8])


def is_ttl_lease(lease_id: int) -> bool:
    return lease_id == _lease_id(lease_id >> _HASH_BITS)


def _remember(leases: dict[bytes, list[int]], key: bytes, lease_id: int) -> None:
    leases[key] = [*leases.pop(key, ()), lease_id][-_LEASES_PER_KEY_MAX:]
    if len(leases) > _KEYS_MAX:
        del leases[next(iter(leases))]


class ExpiringPuts:
    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        #: Recent leases by key, for when no response names them: it was lost, or the key was deleted or may not be read.
        self._recent: dict[bytes, list[int]] = {}
        #: Those of puts that may still be applied.
        self._unanswered: dict[bytes, list[int]] = {}

    async def put(self, request: Put, ttl_s: int) -> PutResult:
        """If the put is rejected, its lease is revoked; if its outcome is unknown, the next put of the key does that."""
        if not isinstance(ttl_s, int | float) or not ttl_s > 0 or ttl_s % 1:
            raise ValueError(f"ttl_s must be a positive whole number of seconds, got {ttl_s!r}")
        key = encode_key(request.key)
        await anyio.lowlevel.checkpoint_if_cancelled()
        with one_call(self._backend, "put"):
            # Before the put: a late one may use its lease at the last moment, and then the revocation deletes the key.
            if unanswered := self._unanswered.pop(key, None):
                await detached(partial(self._revoke_unused, unanswered))
            # The lease can expire while the put waits, as a leasing client's does for a dead owner. Nothing is written then.
            with suppress(LeaseNotFound):
                return await self._attempt(key, request, int(ttl_s))
            return await self._attempt(key, request, int(ttl_s))

    async def _attempt(self, key: bytes, request: Put, ttl_s: int) -> PutResult:
        lease_id = await detached(partial(self._grant, ttl_s), self._backend.lease_revoke)
        return await self._replace(key, request._replace(lease=lease_id))

    async def _grant(self, ttl_s: int) -> int:
        while True:
            try:
                return (await self._backend.lease_grant(ttl_s, _lease_id(SYSTEM.random.getrandbits(_RANDOM_BITS)))).id
            except LeaseExist:
                continue

    async def _replace(self, key: bytes, request: Put) -> PutResult:
        try:
            result = await self._put(request)
        except BaseException as error:
            if isinstance(error, TypeError) or (isinstance(error, ApiError) and error.retry_safe):
                await detached(partial(self._revoke_unused, [request.lease]))
            else:
                _remember(self._unanswered, key, request.lease)
                _remember(self._recent, key, request.lease)
            raise
        earlier = {*self._recent.pop(key, ()), result.prev_kv.lease if result.prev_kv else 0}
        _remember(self._recent, key, request.lease)
        await detached(partial(self._revoke_unused, list(filter(is_ttl_lease, earlier))))
        return result if request.prev_kv else result._replace(prev_kv=None)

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
                # Not the view's own method: a namespace hides the keys outside it.
                lease = await Backend.lease_time_to_live(self._backend, lease_id, keys=True)
                if lease.exists and not lease.keys:
                    await self._backend.lease_revoke(lease_id)
            except LeaseNotFound:
                continue
            except ApiError as error:
                _LOG.info("lease %x could not be revoked, and is left to expire: %s", lease_id, error)
