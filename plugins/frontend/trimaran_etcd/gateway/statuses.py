"""HTTP statuses for gRPC codes, and the bodies of errors.

Those of etcd 3.6 and later, which uses a newer gateway than 3.4 and 3.5.
Source: grpc-gateway v2 runtime/errors.go, handler.go (behaviour); docs/reference/compatibility.md.
"""

from __future__ import annotations

from http import HTTPStatus
from typing import Final

from trimaran.api.errors import StatusCode
from trimaran_etcd.gateway.mapping import dumps

#: By gRPC code. UNKNOWN, INTERNAL, DATA_LOSS and unknown codes are 500.
_STATUSES: Final[dict[int, int]] = {
    StatusCode.OK: 200,
    StatusCode.CANCELLED: 499,
    StatusCode.INVALID_ARGUMENT: 400,
    StatusCode.DEADLINE_EXCEEDED: 504,
    StatusCode.NOT_FOUND: 404,
    StatusCode.ALREADY_EXISTS: 409,
    StatusCode.PERMISSION_DENIED: 403,
    StatusCode.RESOURCE_EXHAUSTED: 429,
    StatusCode.FAILED_PRECONDITION: 400,
    StatusCode.ABORTED: 409,
    StatusCode.OUT_OF_RANGE: 400,
    StatusCode.UNIMPLEMENTED: 501,
    StatusCode.UNAVAILABLE: 503,
    StatusCode.UNAUTHENTICATED: 401,
}
_REASONS: Final = {499: "Client Closed Request", **{status.value: status.phrase for status in HTTPStatus}}


def http_status(code: int) -> int:
    return _STATUSES.get(code, 500)


def reason(status: int) -> str:
    """The reason phrase of a status."""
    return _REASONS[status]


def error_body(code: int, text: str) -> bytes:
    return dumps({"code": int(code), "message": text})


def stream_error(code: int, text: str) -> bytes:
    """The last line of a stream, with an error."""
    return b'{"error":%s}\n' % error_body(code, text)
