"""Unary calls whose I/O runs on the calling thread, which saves waking the client's thread twice.

This is only for a single Unix socket without TLS, while the client's own connection to it is up. There is then no member to
choose, and no firewall that forgets a connection. A call that may be retried continues in the client's thread, so logins,
backoff and waiting for a host exist only there.
"""

from __future__ import annotations

from math import inf
from typing import Any

from trimaran.api.errors import ApiError, StatusCode
from trimaran.clock import monotonic
from trimaran_client import wire
from trimaran_client.backend import CALL_METADATA, LEASE_KEEP_ALIVE, CallOptions, View
from trimaran_client.blocking.pool import Pool
from trimaran_client.blocking.routes import RecordsFailures
from trimaran_client.blocking.waiting import call_in
from trimaran_client.closed import ClientClosed
from trimaran_client.expiring_rpc import ExpiringPut, ExpiringResult, send_expiring_without_loop
from trimaran_client.remote.backend import RemoteBackend
from trimaran_client.remote.retrying import READ_ONLY, RetryVerdict, adjust_retry_safe, classify_error
from trimaran_client.requests import Get, Op, reads_only
from trimaran_client.threads.portal import ForkedClient, Portal
from trimaran_client.timeouts import ending_at
from trimaran_client.values import KeyValue, OpResult


class DirectBackend(View, RecordsFailures):
    """Sends unary calls from the calling thread. It blocks that thread, so its coroutines never wait for a loop."""

    def __init__(self, portal: Portal[Any], remote: RemoteBackend, pool: Pool, ends_at: float = inf) -> None:
        super().__init__(remote)
        self._portal = portal
        self._remote = remote
        self._pool = pool
        self._ends_at = ends_at

    def until(self, ends_at: float) -> DirectBackend:
        return DirectBackend(self._portal, self._remote, self._pool, ends_at)

    def using(self, options: CallOptions) -> DirectBackend:
        return DirectBackend(self._portal, self._remote.using(options), self._pool)

    async def call(self, path: str, request: bytes, *, endpoint: str | None = None) -> bytes:
        if endpoint is not None or path == LEASE_KEEP_ALIVE:
            return call_in(self._portal, self._remote.call, path, request, endpoint=endpoint)
        return self._unary(path, request, read_only=path in READ_ONLY)

    async def get(self, key: bytes) -> KeyValue | None:
        cache = self._remote.caller.cache
        if not isinstance(found := cache.look_up(key) if cache else 0, int):
            self._portal.check_open()
            self._portal.check_may_wait()
            return found[1]
        kv = wire.first_key_value(self._unary(wire.RANGE, wire.get_request(key), read_only=True))
        if cache:
            cache.keep(key, found, kv)
        return kv

    async def do(self, op: Op, *, endpoint: str | None = None) -> OpResult:
        if endpoint is not None or (isinstance(op, Get) and op.response_bytes_max):
            return call_in(self._portal, self._remote.do, op, endpoint=endpoint)
        return wire.decode(op, self._unary(*wire.encode(op), read_only=reads_only(op)))

    async def put_expiring(self, request: ExpiringPut) -> ExpiringResult:
        return await send_expiring_without_loop(self.call, request)

    def _unary(self, path: str, request: bytes, *, read_only: bool) -> bytes:
        portal, caller, options, began = self._portal, self._remote.caller, self._remote.options, monotonic()
        portal.check_open()
        portal.check_may_wait()
        ends_at = min(began + (options.timeout_s or inf), self._ends_at)
        # Only the event loop can request or replace a token.
        if began < ends_at and not (caller.tokens.missing or caller.tokens.may_be_ignored or portal.is_closing):
            metadata = (*caller.metadata(require_leader=options.require_leader), *CALL_METADATA.get())
            try:
                outcome = self._pool.call(path, request, metadata, ends_at)
            except OSError as error:
                if portal.is_forked:  # by a signal handler, during the call
                    raise ForkedClient from error
                raise
            if isinstance(outcome, bytes):
                return outcome
            if outcome is not None:
                self._raise_unless_retried(outcome, path, ends_at - began, read_only=read_only)
        if monotonic() >= ends_at:
            raise self._failed(caller.timed_out(f"{path} has timed out"))
        return call_in(portal, self._in_task, path, request, ends_at, read_only=read_only)

    def _raise_unless_retried(self, error: ApiError, path: str, timeout_s: float, *, read_only: bool) -> None:
        if self._pool.is_closed:
            raise ClientClosed from error
        caller = self._remote.caller
        if error.code is StatusCode.DEADLINE_EXCEEDED and timeout_s < inf:
            raise self._failed(caller.timed_out(f"{path} took longer than {round(timeout_s, 3):g} s")) from error
        adjust_retry_safe(error, path)
        if classify_error(error, read_only=read_only, has_user=caller.tokens.has_user) is RetryVerdict.RAISE:
            raise self._failed(caller.explained(error))

    async def _in_task(self, path: str, request: bytes, ends_at: float, *, read_only: bool) -> bytes:
        try:
            with ending_at(ends_at):
                return await self._remote.caller.unary(path, request, self._remote.options, read_only=read_only)
        except ApiError as error:
            self._failed(error)
            raise
