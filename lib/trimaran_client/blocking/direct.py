"""The route (../remote/route.py) whose I/O runs on the calling thread, which saves waking the client's thread twice.

This is only for a single Unix socket without TLS, while the client's own connection to it is up. There is then no member to
choose, and no firewall that forgets a connection. A call that may be retried continues in the client's thread, so logins,
backoff and waiting for a host exist only there.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from functools import partial
from math import inf
from typing import Any, TypeVar

from trimaran.api.errors import ApiError, StatusCode
from trimaran.clock import monotonic
from trimaran_client.blocking.pool import Pool
from trimaran_client.blocking.routes import OnCallingThread
from trimaran_client.blocking.waiting import call_in
from trimaran_client.calls.backend import CALL_METADATA, CallOptions
from trimaran_client.life.closed import ClientClosed
from trimaran_client.life.timeouts import ending_at
from trimaran_client.remote.caller import RemoteCaller
from trimaran_client.remote.retrying import READ_ONLY, RetryVerdict, adjust_retry_safe, classify_error
from trimaran_client.threads.portal import ForkedClient, Portal

T = TypeVar("T")


class OwnSocket(OnCallingThread):
    """It blocks the calling thread, so its coroutines never wait for a loop."""

    is_in_loop = False

    def __init__(self, portal: Portal[Any], caller: RemoteCaller, pool: Pool, ends_at: float = inf) -> None:
        self._portal = portal
        self._caller = caller
        self._pool = pool
        self._ends_at = ends_at

    def until(self, ends_at: float) -> OwnSocket:
        return OwnSocket(self._portal, self._caller, self._pool, ends_at)

    async def checkpoint(self) -> None:
        self._portal.check_open()
        self._portal.check_may_wait()

    async def in_loop(self, call: Callable[..., Coroutine[Any, Any, T]], *args: Any) -> T:
        return self._call_in_loop(partial(call, *args), self._ends_at)

    async def unary(
        self,
        path: str,
        request: bytes,
        options: CallOptions,
        *,
        read_only: bool = False,
        endpoint: str | None = None,
        response_bytes_max: int = 0,
    ) -> bytes:
        portal = self._portal
        caller = self._caller
        began = monotonic()
        portal.check_open()
        portal.check_may_wait()
        ends_at = min(began + (options.timeout_s or inf), self._ends_at)
        # Only the event loop can request or replace a token, reach another endpoint, or limit a response.
        needs_loop = caller.tokens.missing or caller.tokens.may_be_ignored or endpoint is not None or response_bytes_max
        if began < ends_at and not (needs_loop or portal.is_closing):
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
                self._raise_unless_retried(outcome, path, ends_at - began, read_only=read_only or path in READ_ONLY)
        if monotonic() >= ends_at:
            raise self.recorded(caller.timed_out(f"{path} has timed out"))
        send = partial(caller.unary, read_only=read_only, endpoint=endpoint, response_bytes_max=response_bytes_max)
        return self._call_in_loop(partial(send, path, request, options), ends_at)

    def _raise_unless_retried(self, error: ApiError, path: str, timeout_s: float, *, read_only: bool) -> None:
        if self._pool.is_closed:
            raise ClientClosed from error
        caller = self._caller
        if error.code is StatusCode.DEADLINE_EXCEEDED and timeout_s < inf:
            raise self.recorded(caller.timed_out(f"{path} took longer than {round(timeout_s, 3):g} s")) from error
        adjust_retry_safe(error, path)
        if classify_error(error, read_only=read_only, has_user=caller.tokens.has_user) is RetryVerdict.RAISE:
            raise self.recorded(caller.explained(error))

    def _call_in_loop(self, call: Callable[[], Coroutine[Any, Any, T]], ends_at: float) -> T:
        async def in_task() -> T:
            try:
                with ending_at(ends_at):
                    return await call()
            except ApiError as error:
                self.recorded(error)
                raise

        return call_in(self._portal, in_task)
