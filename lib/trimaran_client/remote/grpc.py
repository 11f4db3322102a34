"""The client's side of gRPC over HTTP/2: encodes and decodes messages, and interprets response headers.

Pure. Knows no stream and no socket. Error messages match grpc-go's, which etcd users know.
Source: grpc/grpc doc/PROTOCOL-HTTP2.md, doc/http-grpc-status-mapping.md, doc/compression.md; grpc-go rpc_util.go
(behaviour).
"""

from __future__ import annotations

import zlib
from collections import deque
from struct import Struct
from typing import Final, NamedTuple
from urllib.parse import unquote_to_bytes

from trimaran.api.advice import ADVICE_FIELD, with_advice
from trimaran.api.errors import (
    ApiError,
    StatusCode,
    StatusError,
    from_status,
    message_too_large,
    undeclared_compression,
    unexpected_format,
    unknown_compression,
)
from trimaran_client.remote.failures import StreamBroken
from trimaran_h2.frames import ErrorCode
from trimaran_h2.gunzip import gunzip
from trimaran_h2.headers import Fields

CONTENT_TYPE: Final = "application/grpc"
#: The prefix of each message: whether it is compressed, and its length.
PREFIX: Final = Struct(">BI")
PREFIX_BYTES: Final = 5
#: For smaller messages, gzip saves too little or makes them longer.
GZIP_BYTES_MIN: Final = 256
NO_STATUS: Final = -1

_HTTP_CODES: Final = {
    400: StatusCode.INTERNAL,
    401: StatusCode.UNAUTHENTICATED,
    403: StatusCode.PERMISSION_DENIED,
    404: StatusCode.UNIMPLEMENTED,
    429: StatusCode.UNAVAILABLE,
    502: StatusCode.UNAVAILABLE,
    503: StatusCode.UNAVAILABLE,
    504: StatusCode.UNAVAILABLE,
}
#: The statuses that a proxy in front of a member sends. The request may have reached the member.
_PROXY_REASONS: Final = {
    **dict.fromkeys((401, 403), "a proxy may have denied the request"),
    429: "a proxy may be limiting requests",
    **dict.fromkeys((500, 502, 503, 504), "a proxy may have got no response from the member behind it"),
}
_RESET_CODES: Final[dict[int, StatusCode]] = {
    ErrorCode.CANCEL: StatusCode.CANCELLED,
    ErrorCode.ENHANCE_YOUR_CALM: StatusCode.RESOURCE_EXHAUSTED,
    ErrorCode.INADEQUATE_SECURITY: StatusCode.PERMISSION_DENIED,
}


class Head(NamedTuple):
    """The relevant fields of one header block. `code` is NO_STATUS if there is no valid grpc-status."""

    http_status: int
    content_type: str
    encoding: str
    code: int
    text: str

    @property
    def is_grpc(self) -> bool:
        kind = self.content_type
        return kind == CONTENT_TYPE or kind.startswith((CONTENT_TYPE + "+", CONTENT_TYPE + ";"))


def parse_head(fields: Fields) -> Head:
    values: dict[bytes, bytes] = {}
    for name, value in fields:
        values.setdefault(name, value)
    status = values.get(b":status", b"")
    code = values.get(b"grpc-status", b"")
    return Head(
        http_status=int(status) if status.isdigit() else 0,
        content_type=values.get(b"content-type", b"").decode("latin-1").lower(),
        encoding=values.get(b"grpc-encoding", b"").decode("latin-1"),
        code=int(code) if code.isdigit() and len(code) < 10 else NO_STATUS,
        text=with_advice(_decoded(values.get(b"grpc-message", b"")), _decoded(values.get(ADVICE_FIELD, b""))),
    )


def _decoded(value: bytes) -> str:
    return unquote_to_bytes(value).decode("utf-8", "replace")


def refusal(head: Head, url: str) -> ApiError | None:
    """The error if the headers are not those of a gRPC response; None if they are."""
    if head.is_grpc and (head.http_status == 200 or head.code != NO_STATUS):
        return None
    if head.http_status != 200:
        code = _HTTP_CODES.get(head.http_status, StatusCode.UNKNOWN)
        reason = _PROXY_REASONS.get(head.http_status, "it is not an etcd server")
        return StatusError(code, f"{url} responded with HTTP {head.http_status}; {reason}")
    kind = f"the content-type {head.content_type!r}" if head.content_type else "no content-type"
    return StatusError(StatusCode.UNKNOWN, f"{url} responded with {kind}; it is not an etcd server")


def status_error(head: Head) -> ApiError | None:
    """The error in the trailers; None for OK."""
    if head.code == 0:
        return None
    if head.code == NO_STATUS:
        return StatusError(StatusCode.INTERNAL, "server closed the stream without sending trailers with a status")
    return from_status(head.code, head.text)


def reset_error(code: int, text: str) -> ApiError:
    """The error for a call that was ended by RST_STREAM."""
    if code == ErrorCode.INTERNAL_ERROR:
        return StreamBroken(text)
    return StatusError(_RESET_CODES.get(code, StatusCode.INTERNAL), text)


def framed(message: bytes, bytes_max: int, *, gzip: bool) -> bytes:
    """The message with its prefix. Raises a StatusError (RESOURCE_EXHAUSTED) if it is too long."""
    if gzip and len(message) >= GZIP_BYTES_MIN:
        compressor = zlib.compressobj(wbits=31)
        packed = compressor.compress(message) + compressor.flush()
        if len(packed) < len(message):
            _check_sent(packed, bytes_max)
            return PREFIX.pack(1, len(packed)) + packed
    _check_sent(message, bytes_max)
    return PREFIX.pack(0, len(message)) + message


def _check_sent(message: bytes, bytes_max: int) -> None:
    if len(message) > bytes_max:
        text = f"trying to send message larger than max ({len(message)} vs. {bytes_max})"
        raise StatusError(StatusCode.RESOURCE_EXHAUSTED, text, retry_safe=True)


class MessageDecoder:
    """Splits the data of a response into messages.

    `messages` has the complete messages not taken yet, each with the number of bytes that must still be returned to the
    flow-control window (see `ClientStream.consume`). The bytes of an incomplete message are returned immediately if no
    other message waits, so that a message may be longer than the window. `feed` and `take` return these numbers.
    """

    __slots__ = ("_bytes_max", "_early", "_partial", "encoding", "messages")

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._partial = bytearray()
        self._early = 0
        self.encoding = ""
        self.messages: deque[tuple[bytes, int]] = deque()

    @property
    def incomplete(self) -> bool:
        return bool(self._partial)

    def feed(self, payload: bytes) -> int:
        """Add received data; returns the number of bytes to return to the window.

        Raises ApiError for an invalid response.
        """
        if not self._partial and len(payload) >= PREFIX_BYTES:
            flag, size = PREFIX.unpack_from(payload)
            if PREFIX_BYTES + size == len(payload) and not flag and size <= self._bytes_max:
                self.messages.append((payload[PREFIX_BYTES:], len(payload)))
                return 0
        partial = self._partial
        partial += payload
        at = 0
        while len(partial) - at >= PREFIX_BYTES:
            flag, size = PREFIX.unpack_from(partial, at)
            self._check(flag, size)
            stop = at + PREFIX_BYTES + size
            if stop > len(partial):
                break
            message = bytes(memoryview(partial)[at + PREFIX_BYTES : stop])
            self.messages.append((self._decompressed(message) if flag else message, stop - at - self._early))
            self._early = 0
            at = stop
        if at:
            del partial[:at]
        return self._release_window()

    def take(self) -> tuple[bytes, int]:
        """The next message, and the number of bytes to return to the window for it."""
        message, consumed = self.messages.popleft()
        return message, consumed + self._release_window()

    def _release_window(self) -> int:
        if self.messages:
            return 0
        early, self._early = self._early, len(self._partial)
        return self._early - early

    def _check(self, flag: int, size: int) -> None:
        if flag > 1:
            raise _unusable(unexpected_format(flag))
        if flag and self.encoding in ("", "identity"):
            raise _unusable(undeclared_compression())
        if flag and self.encoding != "gzip":
            raise _unusable(unknown_compression(self.encoding))
        if size > self._bytes_max:
            raise _unusable(message_too_large(size, self._bytes_max))

    def _decompressed(self, message: bytes) -> bytes:
        try:
            return gunzip(message, self._bytes_max)
        except ApiError as error:
            raise _unusable(error) from error


def _unusable(error: ApiError) -> ApiError:
    """The error of an invalid response. Its request may have been applied."""
    return StatusError(error.code, error.text)
