"""Decodes header blocks from HPACK, with a size limit and a cache by their bytes. Also encodes single literals.

Pure. `parse` decides whether fields make a valid request or response. The dynamic table and Huffman coding are the
`hpack` library's. The loop over a block is our own, because it limits the decoded size, notices changes of the table,
and must be fast.

Invariant of the cache: a block's meaning depends only on its bytes and the dynamic table. A block that does not change
the table is cached, and the cache is cleared when a later block changes the table. Clients send a new `grpc-timeout`
with each request, which changes the table each time. So fields are parsed without it, and there is a second cache for
the parsed form, by the other fields (tuples from the table, which are cheap to hash).
Source: RFC 7541; RFC 9113 sections 8.2 and 8.3; CVE-2016-6581 (decoded size).
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final, Generic, NamedTuple, TypeVar

from hpack import HPACKDecodingError

from trimaran_h2.frames import ConnectionViolation, ErrorCode

try:  # these are undocumented, so pyproject.toml bounds the version
    from hpack.huffman_table import decode_huffman
    from hpack.table import HeaderTable
except ImportError as missing:
    raise ImportError("trimaran does not support this version of hpack: run `pip install 'hpack<4.3'`") from missing

Field = tuple[bytes, bytes]
Fields = tuple[Field, ...]
Head = TypeVar("Head")

#: RFC 7541 4.1: the size of an entry in addition to its bytes.
FIELD_OVERHEAD_BYTES: Final = 32
#: The maximum number of cached blocks and parsed heads of one connection; a second limit is for their bytes (a head
#: takes about three times that in memory). A client has a few methods and tokens; longer blocks are decoded each time.
REMEMBERED_MAX: Final = 128
REMEMBERED_BYTES_MAX: Final = 32 * 1024
LONG_VALUE_BYTES: Final = 1024
#: The maximum number of bytes of an integer after its prefix: enough for any valid length or index.
INTEGER_BYTES_MAX: Final = 5
TIMEOUT_NAME: Final = b"grpc-timeout"

_STATIC: Final[tuple[Field, ...]] = tuple(HeaderTable.STATIC_TABLE)
_STATIC_COUNT: Final = len(_STATIC)
#: Lower-case token bytes (RFC 9113 8.2.1, RFC 9110 5.6.2).
NAME: Final = re.compile(rb"[!#$%&'*+.^_`|~0-9a-z-]+")
BAD_VALUE: Final = re.compile(rb"[\0\r\n]|^[ \t]|[ \t]$")
#: RFC 9113 8.2.2: these are for a single HTTP/1.1 connection, and make a message invalid here.
CONNECTION_FIELDS: Final = frozenset(
    (b"connection", b"keep-alive", b"proxy-connection", b"transfer-encoding", b"upgrade")
)


class Decoded(NamedTuple, Generic[Head]):
    """A decoded block: the parsed head, and the value of `grpc-timeout` ("" if there is none)."""

    head: Head
    timeout: str


class HeaderDecoder(Generic[Head]):
    """Decodes HPACK for one connection. `parse` gets the fields of a block except `grpc-timeout`."""

    __slots__ = (
        "_blocks",
        "_blocks_bytes",
        "_heads",
        "_heads_bytes",
        "_long_encoded",
        "_long_value",
        "_parse",
        "_table",
        "list_bytes_max",
    )

    def __init__(self, parse: Callable[[Fields], Head], list_bytes_max: int) -> None:
        self.list_bytes_max = list_bytes_max
        self._parse = parse
        self._table = HeaderTable()
        self._blocks: dict[bytes, Decoded[Head]] = {}
        self._blocks_bytes = 0
        self._heads: dict[Fields, Head] = {}
        self._heads_bytes = 0
        self._long_encoded = b""
        self._long_value = b""

    def decode(self, block: bytes) -> Decoded[Head]:
        """Raises ConnectionViolation. The connection must then end, because the tables of both sides differ."""
        known = self._blocks.get(block)
        if known is not None:
            return known
        fields, timeout, table_changed = self._decode_fields(block)
        head = self._heads.get(fields)
        if head is None:
            head = self._parse(fields)
            self._remember_head(fields, head)
        decoded = Decoded(head, timeout)
        if table_changed or len(self._blocks) >= REMEMBERED_MAX:
            self._forget_blocks()
        if not table_changed and fields in self._heads:  # a head that is too long is not cached by its block either
            self._blocks_bytes += len(block)
            if self._blocks_bytes > REMEMBERED_BYTES_MAX:
                self._forget_blocks()
            else:
                self._blocks[block] = decoded
        return decoded

    def _remember_head(self, fields: Fields, head: Head) -> None:
        size = list_bytes(fields)
        if size > REMEMBERED_BYTES_MAX:
            return
        if len(self._heads) >= REMEMBERED_MAX or self._heads_bytes + size > REMEMBERED_BYTES_MAX:
            self._heads.clear()
            self._heads_bytes = 0
            self._forget_blocks()
        self._heads[fields] = head
        self._heads_bytes += size

    def _forget_blocks(self) -> None:
        self._blocks.clear()
        self._blocks_bytes = 0

    def decode_trailers(self, block: bytes) -> Fields:
        """Decode a trailer block, which updates the table. It is not cached."""
        fields, _, table_changed = self._decode_fields(block)
        if table_changed:
            self._forget_blocks()
        return fields

    def _decode_fields(self, block: bytes) -> tuple[Fields, str, bool]:
        try:
            return self._walk(block)
        except (HPACKDecodingError, IndexError) as error:
            raise ConnectionViolation(ErrorCode.COMPRESSION_ERROR, "cannot decode header block") from error

    def _walk(self, block: bytes) -> tuple[Fields, str, bool]:
        table = self._table
        dynamic = table.dynamic_entries
        fields: list[Field] = []
        timeout = b""
        changed = False
        at, end, bytes_left = 0, len(block), self.list_bytes_max
        while at < end:
            first = block[at]
            if first & 0x80:  # 6.1: an indexed field
                index = first & 0x7F
                at += 1
                if index == 0x7F:
                    index, at = _integer(block, at, index)
                field = _STATIC[index - 1] if 0 < index <= _STATIC_COUNT else _dynamic(dynamic, index)
            elif first & 0xE0 == 0x20:  # 6.3: a table size update, before any field (4.2)
                if fields or timeout:
                    raise HPACKDecodingError
                at = self._resize(block, at)
                changed = True
                continue
            else:  # 6.2: a literal, added to the table or not
                add = first & 0x40
                index = first & (0x3F if add else 0x0F)
                at += 1
                if index == (0x3F if add else 0x0F):
                    index, at = _integer(block, at, index)
                if index == 0:
                    name, at = _string(block, at)
                else:
                    name = (_STATIC[index - 1] if index <= _STATIC_COUNT else _dynamic(dynamic, index))[0]
                value, at = self._value(block, at)
                field = (name, value)
                if add:
                    changed = True
                    self._add(field)
            bytes_left -= FIELD_OVERHEAD_BYTES + len(field[0]) + len(field[1])
            if bytes_left < 0:
                raise ConnectionViolation(ErrorCode.ENHANCE_YOUR_CALM, "header list too large")
            if field[0] == TIMEOUT_NAME:
                timeout = field[1]
            else:
                fields.append(field)
        return tuple(fields), timeout.decode("latin-1"), changed

    def _value(self, block: bytes, at: int) -> tuple[bytes, int]:
        """Like `_string`, but caches the last long value.

        A token that does not fit into the table is repeated in each request, and a `grpc-timeout` makes each block
        different. Huffman decoding takes milliseconds for such a token.
        """
        if self._long_encoded and block.startswith(self._long_encoded, at):
            return self._long_value, at + len(self._long_encoded)
        value, stop = _string(block, at)
        if LONG_VALUE_BYTES <= len(value) <= REMEMBERED_BYTES_MAX:
            self._long_encoded, self._long_value = block[at:stop], value
        return value, stop

    def _resize(self, block: bytes, at: int) -> int:
        size = block[at] & 0x1F
        at += 1
        if size == 0x1F:
            size, at = _integer(block, at, size)
        if size > HeaderTable.DEFAULT_SIZE:  # we never announce a different size
            raise HPACKDecodingError
        self._table.maxsize = size
        return at

    def _add(self, field: Field) -> None:
        table = self._table
        table.add(*field)
        # The table creates its own tuple. Replace it by ours, so that the cache by fields compares identical objects.
        if table.dynamic_entries and table.dynamic_entries[0] == field:
            table.dynamic_entries[0] = field


def _dynamic(entries: object, index: int) -> Field:
    if index == 0:
        raise HPACKDecodingError
    field: Field = entries[index - 1 - _STATIC_COUNT]  # type: ignore[index]  # a deque; IndexError is caught above
    return field


def _integer(block: bytes, at: int, value: int) -> tuple[int, int]:
    """The rest of an integer (RFC 7541 5.1) whose prefix is full and has `value`; and the offset after it."""
    shift = 0
    while True:
        byte = block[at]
        at += 1
        value += (byte & 0x7F) << shift
        shift += 7
        if byte < 0x80:
            return value, at
        if shift >= 7 * INTEGER_BYTES_MAX:
            raise HPACKDecodingError


def _string(block: bytes, at: int) -> tuple[bytes, int]:
    first = block[at]
    length = first & 0x7F
    at += 1
    if length == 0x7F:
        length, at = _integer(block, at, length)
    stop = at + length
    if stop > len(block):
        raise HPACKDecodingError
    text = block[at:stop]
    return (decode_huffman(text) if first & 0x80 else text), stop


def list_bytes(fields: Fields) -> int:
    """The size of a header list as SETTINGS_MAX_HEADER_LIST_SIZE counts it (RFC 9113 6.5.2)."""
    return sum(FIELD_OVERHEAD_BYTES + len(name) + len(value) for name, value in fields)


def malformed(fields: Fields) -> str:
    """The reason why one of these fields is invalid in any message, or "" (RFC 9113 8.2). Not for pseudo-headers."""
    for name, value in fields:
        if not NAME.fullmatch(name):
            return "forbidden field name"
        if name in CONNECTION_FIELDS:
            return "connection-specific field"
        if BAD_VALUE.search(value):
            return "forbidden field value"
    return ""


def literal(name: bytes, value: bytes) -> bytes:
    """One field as a literal that does not use the table (RFC 7541 6.2.2), so it is valid on every connection."""
    return b"\x00" + _length(len(name)) + name + _length(len(value)) + value


def _length(length: int) -> bytes:
    if length < 0x7F:
        return bytes((length,))
    coded = bytearray((0x7F,))
    length -= 0x7F
    while length >= 0x80:
        coded.append(length & 0x7F | 0x80)
        length >>= 7
    coded.append(length)
    return bytes(coded)
