"""Encodes request headers to HPACK blocks, with a cache of earlier blocks.

Pure. The dynamic table and Huffman coding are the `hpack` library's. Invariant of the cache: a block is cached only if
it uses table entries alone and adds none. So it can be sent again unchanged until a later block changes the table,
which clears the cache.
Source: RFC 7541; grpc/grpc doc/PROTOCOL-HTTP2.md (fields, `grpc-timeout`).
"""

from __future__ import annotations

import math
import re
from typing import Final

from hpack import Encoder

from trimaran_h2.headers import CONNECTION_FIELDS, NAME, Fields, literal

Metadata = tuple[tuple[str, str], ...]

#: The maximum size of our table, whatever the peer allows. Every peer allows this at first (RFC 7541 4.2).
TABLE_BYTES_MAX: Final = 4096
REMEMBERED_MAX: Final = 128
#: Printable ASCII, no space at either end (PROTOCOL-HTTP2.md, ASCII-Value).
_VALUE: Final = re.compile(r"(?! )[ -~]*(?<! )")
_PATH: Final = re.compile(r"/[!-~]+")
#: `grpc-timeout` has at most eight digits.
_TIMEOUT_VALUE_MAX: Final = 99_999_999
_TIMEOUT_UNITS: Final = ((1e-3, "m"), (1.0, "S"), (60.0, "M"), (3600.0, "H"))


class RequestEncoder:
    """Encodes HPACK for one connection. `fields` are sent with each request, after the pseudo-header fields."""

    __slots__ = ("_encoder", "_fields", "_remembered", "_sizes", "_start")

    def __init__(self, scheme: str, authority: str, fields: Fields) -> None:
        self._encoder = Encoder()
        self._start: Fields = ((b":method", b"POST"), (b":scheme", scheme.encode()))
        self._fields: Fields = ((b":authority", authority.encode("ascii")), *fields)
        self._remembered: dict[object, bytes] = {}
        #: Table sizes to send with the next block: the smallest since the last block, and the last.
        self._sizes: tuple[int, int] | None = None

    def encode(self, path: str, metadata: Metadata) -> bytes:
        """The block, which must be sent next, and once.

        Raises ValueError for invalid headers, and then changes nothing.
        """
        key = (path, metadata) if metadata else path
        known = self._remembered.get(key)
        if known is not None:
            return known
        check_request(path, metadata)
        if self._sizes is not None:
            self._announce_sizes(*self._sizes)
        more = [(name.encode(), value.encode()) for name, value in metadata]
        table = self._encoder.header_table
        entries = table.dynamic_entries
        count, newest = len(entries), entries[0] if entries else None
        changed = table.resized
        block: bytes = self._encoder.encode((*self._start, (b":path", path.encode()), *self._fields, *more))
        # Each new entry is a new tuple, so an identical first entry means that none was added.
        if changed or len(entries) != count or (count and entries[0] is not newest) or _has_literals(block):
            self._remembered.clear()
            return block
        if len(self._remembered) >= REMEMBERED_MAX:
            self._remembered.clear()
        self._remembered[key] = block
        return block

    def resize(self, table_bytes: int) -> None:
        """Handle the peer's SETTINGS_HEADER_TABLE_SIZE. The next block sends the size that we use."""
        size = min(table_bytes, TABLE_BYTES_MAX)
        smallest = min(size, self._encoder.header_table_size if self._sizes is None else self._sizes[0])
        self._sizes = (smallest, size)
        self._remembered.clear()

    def _announce_sizes(self, smallest: int, last: int) -> None:
        """Send only these two of several changes since the last block (RFC 7541 4.2); `hpack` would send all."""
        self._sizes = None
        for size in (smallest, last):
            if size != self._encoder.header_table_size:
                self._encoder.header_table_size = size


def _has_literals(block: bytes) -> bool:
    """Whether it has other than indexed fields.

    An entry that is too large for the table is sent each time, and empties it.
    """
    at, end = 0, len(block)
    while at < end:
        first = block[at]
        at += 1
        if not first & 0x80:
            return True
        if first & 0x7F == 0x7F:
            while block[at] & 0x80:
                at += 1
            at += 1
    return False


#: Fields of the connection or the protocol, which metadata must not contain; `grpc-encoding` is set for each message.
_OWN: Final = CONNECTION_FIELDS | {b"te", b"content-type", b"user-agent"}
_RESERVED: Final = b"grpc-"


def check_request(path: str, metadata: Metadata) -> None:
    """Raises ValueError for a path or metadata that is not allowed in headers."""
    if not _PATH.fullmatch(path):
        raise ValueError(f"{path!r} is not a valid RPC path: use the form /package.Service/Method")
    for name, value in metadata:
        lowered = name.encode("ascii", "replace")
        reserved = lowered.startswith(_RESERVED) and lowered != b"grpc-encoding"
        if not NAME.fullmatch(lowered) or lowered in _OWN or reserved:
            raise ValueError(
                f"metadata name {name!r}: use lower-case letters, digits, '-', '_' and '.', but no HTTP or gRPC name"
            )
        if not _VALUE.fullmatch(value):
            raise ValueError(f"the value of metadata {name!r} must be printable ASCII, without a space at either end")


def timeout_field(timeout_s: float) -> bytes:
    """`grpc-timeout` as a literal without the table, rounded up; nothing if it is too long for the field."""
    for unit_s, unit in _TIMEOUT_UNITS:
        value = timeout_s / unit_s
        if value <= _TIMEOUT_VALUE_MAX:
            return literal(b"grpc-timeout", b"%d%s" % (max(1, math.ceil(value)), unit.encode()))
    return b""
