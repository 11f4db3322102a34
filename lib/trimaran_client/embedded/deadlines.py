"""Ends the requests to an embedded node at their deadline (../life/timeouts.py), for `using(CallOptions(timeout_s=...))`.

Only single calls have the timeout. Watches, response streams and kept-alive leases have none, and neither do the calls
that their backend makes for them. A call that times out is cancelled; a write may still take effect.
"""

from __future__ import annotations

from collections.abc import Awaitable
from typing import TypeVar

import anyio

from trimaran.api import errors
from trimaran_client.calls.backend import Backend, CallOptions, View
from trimaran_client.data.requests import Op
from trimaran_client.data.values import KeyValue, OpResult
from trimaran_client.embedded.calls import EmbeddedCalls
from trimaran_client.keys.expiring_rpc import (
    ExpiringPut,
    ExpiringResult,
    put_expiring,
)
from trimaran_client.life.detached import DETACHMENT
from trimaran_client.life.timeouts import limit_s

T = TypeVar("T")


def bounded(backend: Backend, options: CallOptions, calls: EmbeddedCalls | None = None) -> Backend:
    """Wrap `backend` to apply the options' timeout; return it unchanged if they have none."""
    return backend if options.timeout_s is None else BoundedBackend(backend, options.timeout_s, calls)


class BoundedBackend(View):
    """Raises DeadlineExceeded if a call takes longer than `timeout_s`."""

    def __init__(self, inner: Backend, timeout_s: float, calls: EmbeddedCalls | None = None) -> None:
        super().__init__(inner)
        self._timeout_s, self._calls = timeout_s, calls

    async def _within(self, call: Awaitable[T]) -> T:
        timeout_s, detachment = limit_s(self._timeout_s), DETACHMENT.get()
        with anyio.move_on_after(timeout_s if detachment is None else detachment.patience_s(timeout_s)):
            return await call
        raise self._calls.timed_out() if self._calls else errors.DeadlineExceeded

    @property
    def call_options(self) -> CallOptions:
        return CallOptions(self._timeout_s, self.inner.call_options.require_leader)

    @property
    def call_timeout_s(self) -> float | None:
        return self._timeout_s

    def using(self, options: CallOptions) -> Backend:
        return self.inner.using(options)

    async def call(self, path: str, request: bytes, *, endpoint: str | None = None) -> bytes:
        return await self._within(self.inner.call(path, request, endpoint=endpoint))

    async def get(self, key: bytes) -> KeyValue | None:
        return await self._within(self.inner.get(key))

    async def put_expiring(self, request: ExpiringPut) -> ExpiringResult:
        return await self._within(put_expiring(self.inner, request))

    async def do(self, op: Op, *, endpoint: str | None = None) -> OpResult:
        return await self._within(self.inner.do(op, endpoint=endpoint))
