"""Leases that many keys share, each of which must last for at least a given time. Nothing renews them.

A lease is granted for a tenth more than that time, and takes new keys during that tenth. Threads use this without a lock: a
lost update costs only another lease.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from typing import Final

from trimaran_client.calls.backend import CALL_METADATA, Backend
from trimaran_client.calls.outage import is_inconclusive, retry_during_outage
from trimaran_client.leases import lease_expiry

#: etcd checks the permission for all keys of a lease whenever it gets another.
_KEYS_MAX: Final = 256


@dataclass(slots=True)
class _Lease:
    id: int
    usable_until: float
    keys: int

    @property
    def is_usable(self) -> bool:
        return self.keys < _KEYS_MAX and lease_expiry.now() < self.usable_until


class SharedLeases:
    """Those of one client. A call with metadata shares none, because it may be from another user."""

    def __init__(self) -> None:
        self._by_time: dict[int, _Lease] = {}

    def usable(self, lasting_s: int, keys: int = 1) -> int:
        """A lease for that many keys, or 0 if one must be granted."""
        lease = self._by_time.get(lasting_s)
        if lease is None or not lease.is_usable or CALL_METADATA.get():
            return 0
        lease.keys += keys
        return lease.id

    async def grant(self, backend: Backend, lasting_s: int, keys: int = 1) -> int:
        shared_s = lasting_s // 10
        asked_at = lease_expiry.now()
        grant = partial(backend.lease_grant, lasting_s + shared_s, 0)
        granted = await retry_during_outage(backend, grant, is_transient=is_inconclusive)
        if not CALL_METADATA.get():
            usable = {each: lease for each, lease in self._by_time.copy().items() if lease.is_usable}
            self._by_time = usable | {lasting_s: _Lease(granted.id, asked_at + shared_s, keys)}
        return granted.id

    def forget(self) -> None:
        """Call this after LeaseNotFound: someone has revoked one, or the store was restored."""
        self._by_time = {}
