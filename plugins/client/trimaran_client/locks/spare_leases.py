"""Passes a lease from one lock or job to the next, which saves granting and revoking it.

    state     who revokes it
    idle      its own task, when it retires
    in use    its user, unless the lease has no keys and has not retired

A lease retires soon after it was granted, or when its client closes. So each user starts with nearly the whole TTL, and an
idle client renews nothing. A lease is kept only if uses follow each other that quickly.
Invariant: a lease has one user at a time, so revoking it still ends exactly one lock or job.
"""

from __future__ import annotations

from collections.abc import Hashable
from contextlib import suppress
from contextvars import Context
from datetime import timedelta
from math import inf
from types import TracebackType
from typing import Final
from weakref import WeakKeyDictionary

import anyio

from trimaran.api.errors import ApiError
from trimaran_client import lease_expiry
from trimaran_client.backend import CALL_METADATA, Backend, LeaseHold
from trimaran_client.closed import running_loop
from trimaran_client.forking import Process
from trimaran_client.leasing import REUSABLE_TAG, HeldLease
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
#: For each client, by TTL: until when another use counts as following quickly.
_BUSY_UNTIL: Final[WeakKeyDictionary[object, dict[int, float]]] = WeakKeyDictionary()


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
        assert backend.detached_calls is not None
        self._workers = backend.detached_calls.workers
        self._workers.add(self)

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
            self._workers.discard(self)
            self.ended.set()


class ReusableLease(HeldLease):
    """One use of a lease. Set `is_empty` before exiting if it has no keys, and no request can still add one."""

    def __init__(self, backend: Backend, ttl_s: int | timedelta) -> None:
        while isinstance(backend, NamespaceBackend):
            backend = backend.inner
        super().__init__(backend, ttl_s, 0, revoke=True)
        self._spare: _Spare | None = None
        self._retires_at = -inf
        self.is_empty = self.is_reused = False

    async def __aenter__(self) -> HeldLease:
        backend, began = self._backend, lease_expiry.now()
        if CALL_METADATA.get() or backend.detached_calls is None:  # the metadata may name another user
            return await super().__aenter__()
        self._pool = id(backend), self._asked[0], backend.generation, Process.current, running_loop()
        if spare := next((each for each in reversed(_IDLE.get(self._pool, {})) if each.is_usable), None):
            with self._lifetime.opening():
                self._spare, self._grant, self._hold, self.is_reused = spare, spare.grant, spare.hold, spare.take()
        else:
            await super().__aenter__()
        retires_at = began + min(REUSE_SHARE * self.ttl_s, REUSE_S_MAX)
        if _note_use(backend.detached_calls, self.ttl_s, began, retires_at):
            self._retires_at = retires_at
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if not (self.is_empty and self.can_be_kept):
            await super().__aexit__(kind, error, trace)
            return
        self._spare = self._spare or _Spare(self._pool, self._backend, self._granted(), self._held(), self._retires_at)
        self._lifetime.close()
        self._spare.give_back()

    @property
    def can_be_kept(self) -> bool:
        if self._spare:
            return self._spare.is_usable
        calls = self._backend.detached_calls
        return calls is not None and not calls.closing_at and lease_expiry.now() < self._retires_at

    def retire(self) -> None:
        """No later user gets it. Any thread may call this."""
        self._retires_at = -inf
        if self._spare:
            self._spare.retires_at = -inf

    def _new_id(self) -> int:
        return super()._new_id() & ~0xFFFF | REUSABLE_TAG


def _note_use(client: object, ttl_s: int, now: float, busy_until: float) -> bool:
    """Returns whether it follows another quickly."""
    busy = {each: until for each, until in _BUSY_UNTIL.get(client, {}).items() if until > now}
    _BUSY_UNTIL[client] = busy | {ttl_s: busy_until}
    return ttl_s in busy
