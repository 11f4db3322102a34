"""The bytes of an HTTP/1.1 response. Pure. Source: RFC 9112."""

from __future__ import annotations

from typing import Final

from trimaran_etcd.gateway.exchange import Fields
from trimaran_etcd.gateway.statuses import reason

CONTINUE: Final = b"HTTP/1.1 100 Continue\r\n\r\n"
LAST_CHUNK: Final = b"0\r\n\r\n"
CHUNKED: Final = ("transfer-encoding", "chunked")
CLOSE: Final = ("connection", "close")


def response_head(status: int, fields: Fields) -> bytes:
    """The fields must be valid: gateway/menu.py checks those of plugins, and the parser those taken from a request."""
    lines = "".join([f"{name}: {value}\r\n" for name, value in fields])
    return f"HTTP/1.1 {status} {reason(status)}\r\n{lines}\r\n".encode("latin-1")


def chunk(data: bytes) -> bytes:
    """Nothing for no data, because an empty chunk would end the body."""
    return b"%x\r\n%s\r\n" % (len(data), data) if data else b""
