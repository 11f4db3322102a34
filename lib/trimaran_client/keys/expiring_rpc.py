"""A put with a TTL as one request, on its way through views and backends.

A backend supports it by defining `put_expiring`. That is deliberately not a method of `Backend` or `View`: a program's own
view may change or check every write in `do`, and an inherited method would bypass that.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, NamedTuple, TypeAlias

from trimaran.api import messages as pb
from trimaran.api.errors import ApiError, StatusCode, StatusError
from trimaran.api.expiring_put import EXPIRING_PUT, encode_expiring_put
from trimaran_client.calls.backend import Backend
from trimaran_client.data import wire
from trimaran_client.data.requests import Put
from trimaran_client.data.values import PutResult
from trimaran_client.process.without_loop import NeedsLoop

#: The result of the put, and whether the key was written.
ExpiringResult: TypeAlias = tuple[PutResult, bool]
_Call: TypeAlias = Callable[[str, bytes], Awaitable[bytes]]


class ExpiringPut(NamedTuple):
    put: Put
    ttl_s: int
    if_missing: bool = False


def put_expiring(backend: Backend, request: ExpiringPut) -> Coroutine[Any, Any, ExpiringResult]:
    """Raises an ApiError with the code UNIMPLEMENTED unless the backend and its server support the request."""
    method = getattr(type(backend), "put_expiring", None)  # of the class, because a wrapper may have `__getattr__`
    if method is None:
        text = f"{type(backend).__name__} does not support {EXPIRING_PUT}"
        raise StatusError(StatusCode.UNIMPLEMENTED, text, retry_safe=True)
    call: Coroutine[Any, Any, ExpiringResult] = method(backend, request)
    return call


async def send_expiring(call: _Call, request: ExpiringPut) -> ExpiringResult:
    """`put_expiring` for a backend that makes its calls with `call`."""
    data = encode_expiring_put(request.ttl_s, wire.encode(request.put)[1], request.if_missing)
    response = pb.ExpiringPutResponse.FromString(await call(EXPIRING_PUT, data))
    return wire.put_result(response), not response.skipped


async def send_expiring_without_loop(call: _Call, request: ExpiringPut) -> ExpiringResult:
    """`send_expiring` for a backend that blocks the calling thread, where the fallback cannot run. Raises NeedsLoop."""
    try:
        return await send_expiring(call, request)
    except ApiError as error:
        if error.code is StatusCode.UNIMPLEMENTED:
            raise NeedsLoop from error
        raise
