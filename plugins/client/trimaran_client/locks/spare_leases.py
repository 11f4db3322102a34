"""Passes a lease from one lock or job to the next, which saves granting and revoking it.

    state     who revokes it
    idle      its own task, when it retires
    in use    its user, unless that leaves it without keys, and it has not retired

A lease retires soon after it was granted, or when its client closes. So each user starts with nearly the whole TTL, and an
idle client renews nothing.
Invariant: a lease has one user at a time, so revoking it still ends exactly one lock or job.
"""

from __future__ import annotations

from collections.abc import Hashable
from contextlib import suppress
from contextvars import Context
from datetime import timedelta
from types import TracebackType
from typing import Final

import anyio

from trimaran.api.errors import ApiError
from trimaran_client import lease_expiry
from trimaran_client.backend import CALL_METADATA, Backend, LeaseHold
from trimaran_client.closed import running_loop
from trimaran_client.forking import Process
from trimaran_client.leasing import HeldLease
from trimaran_client.log_relay import LOG
from trimaran_client.namespace import NamespaceBackend
from trimaran_client.tasks import Stage, spawn
from trimaran_client.timeouts import GRACE_S
from trimaran_client.values import LeaseGrant

#: A lease retires after this share of its TTL, or after REUSE_S_MAX.
REUSE_SHARE: Final = 0.1
REUSE_S_MAX: Final = 6.0

#: By backend, TTL, generation, process and event loop. The inner dictionaries are ordered sets.
_IDLE: Final[dict[Hashable, dict[_Spare, None]]] = {}


class _Spare:
    """Implements workers.Stoppable. `retires_at` is by `lease_expiry.now`."""

    def __init__(self, pool: Hashable, backend: Backend, grant: LeaseGrant, hold: LeaseHold, retires_at: float) -> None:
        self._pool = pool
        self._backend = backend  # the pool is named after its ID
        self.grant = grant
        self.hold = hold
        self.retires_at = retires_at
        self._waiting = anyio.CancelScope()
        self.ended = anyio.Event()
        spawn(self._retire, Context(), self.request_stop, stage=Stage.FIRST)

    @property
    def is_usable(self) -> bool:
        return not (self._waiting.cancel_called or self.hold.lost) and lease_expiry.now() < self.retires_at

    def request_stop(self) -> None:
        self._waiting.cancel()

    interrupt = request_stop

    def give_back(self) -> None:
        _IDLE.setdefault(self._pool, {})[self] = None

    def take(self) -> bool:
        """False if it is in use."""
        if self not in (idle := _IDLE.get(self._pool, {})):
            return False
        del idle[self]
        if not idle:
            del _IDLE[self._pool]
        return True

    async def _retire(self) -> None:
        try:
            with self._waiting:
                await anyio.sleep(max(0, self.retires_at - lease_expiry.now()))
            self.request_stop()
            if self.take():
                with anyio.move_on_after(GRACE_S), suppress(ApiError):  # it has no keys, and expires anyway
                    await self.hold.stop(revoke=True)
        except Exception:
            LOG.exception("lease %x could not be revoked", self.grant.id)
        finally:
            self.take()
            self.ended.set()


class ReusableLease(HeldLease):
    """One use of a lease. Set `is_empty` before exiting if it has no keys, and no request can still add one."""

    def __init__(self, backend: Backend, ttl_s: int | timedelta) -> None:
        while isinstance(backend, NamespaceBackend):
            backend = backend.inner
        super().__init__(backend, ttl_s, 0, revoke=True)
        self._spare: _Spare | None = None
        self.is_empty = self.is_reused = False

    async def __aenter__(self) -> HeldLease:
        self._began = lease_expiry.now()
        # The metadata may name another user, who would own the lease.
        self._pool = None if CALL_METADATA.get() else self._current_pool()
        spare = next((each for each in reversed(_IDLE.get(self._pool, {})) if each.is_usable), None)
        if spare is None:
            return await super().__aenter__()
        with self._lifetime.opening():
            self._spare, self._grant, self._hold, self.is_reused = spare, spare.grant, spare.hold, spare.take()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self.is_empty and (spare := self._spare or self._new_spare()) and spare.is_usable:
            self._lifetime.close()
            spare.give_back()
        else:
            await super().__aexit__(kind, error, trace)

    def _current_pool(self) -> Hashable:
        return id(self._backend), self._asked[0], self._backend.generation, Process.current, running_loop()

    def _new_spare(self) -> _Spare | None:
        calls, retires_at = self._backend.detached_calls, self._began + min(REUSE_SHARE * self.ttl_s, REUSE_S_MAX)
        if self._pool is None or calls is None or calls.closing_at or retires_at <= lease_expiry.now():
            return None
        spare = _Spare(self._pool, self._backend, self._granted(), self._held(), retires_at)
        calls.workers.add(spare)
        return spare
