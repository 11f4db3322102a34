"""Writes with `ttl_s`: one request if the server supports that (expiring_rpc.py), otherwise several (expiring_fallback.py).

Until it falls back, a call uses no event loop, so the blocking client can run it on the calling thread.
"""

from __future__ import annotations

from datetime import timedelta
from math import inf
from typing import Final

from trimaran.api.errors import ApiError, DeadlineExceeded, LeaseExist, StatusCode
from trimaran_client.calls.backend import Backend
from trimaran_client.data.durations import whole_seconds
from trimaran_client.keys.expiring_fallback import LeasedPuts
from trimaran_client.keys.expiring_rpc import ExpiringPut, ExpiringResult, put_expiring
from trimaran_client.life.timeouts import CALL_DEADLINE, CallTimeout, ending_at
from trimaran_client.process.system import SYSTEM

#: How long a client uses the fallback before it tries the RPC again. The cluster may have been upgraded meanwhile.
_FALLBACK_S: Final = 10.0
_INT64_MAX: Final = (1 << 63) - 1


def checked_ttl(ttl_s: int | timedelta, lease: int = 0) -> int:
    """A key's TTL in seconds. Raises ValueError."""
    if lease:
        raise ValueError("pass either `lease` or `ttl_s`, not both")
    number = whole_seconds(ttl_s)
    if not isinstance(number, int) or not 0 < number <= _INT64_MAX:
        raise ValueError(f"ttl_s must be a positive number of seconds, got {ttl_s!r}")
    return number


class ExpiringPuts:
    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._fallback = LeasedPuts(backend)
        self._falls_back_until = -inf

    async def put(self, request: ExpiringPut) -> ExpiringResult:
        began = SYSTEM.monotonic()
        try:
            if began >= self._falls_back_until and (result := await self._in_one_request(request)) is not None:
                return result
            with ending_at(min(began + (self._backend.call_timeout_s or inf), CALL_DEADLINE.get())):
                return await self._fallback.put(request)
        except CallTimeout:
            raise
        except DeadlineExceeded as error:
            raise CallTimeout(f"put has timed out ({error})") from error

    async def _in_one_request(self, request: ExpiringPut) -> ExpiringResult | None:
        """None if the RPC is not supported."""
        while True:
            try:
                return await put_expiring(self._backend, request)
            except LeaseExist:  # a concurrent request has drawn the same ID
                continue
            except ApiError as error:
                if error.code is not StatusCode.UNIMPLEMENTED:
                    raise
                self._falls_back_until = SYSTEM.monotonic() + _FALLBACK_S
                return None
