"""mvccpb.KeyValue and mvccpb.Event as bytes, encoded and decoded by hand.

Owns the encoding of these two messages, which are created once per change. The result is the same as protobuf's
canonical output: ascending fields, zero values left out, a negative int64 as a varint of ten bytes. Decoding only
accepts the output of this module (without checking for truncation); an unknown field is a bug or foreign data, and
raises. By hand, because a KeyValue then costs about 1 us, and its three revision fields can be read without the rest.
Source: etcd api/mvccpb/kv.proto (field numbers); protobuf's encoding guide.
"""

from __future__ import annotations

from typing import Final, NamedTuple

#: mvccpb.Event.EventType
PUT: Final = 0
DELETE: Final = 1

_UINT64: Final = 1 << 64
_INT64_MAX: Final = (1 << 63) - 1
#: The length in bytes of the longest varint for an int64 that is not negative.
NUMBER_OCTETS: Final = 9


# Precomputed for one or two bytes: lengths, versions and the revisions of a small store (0.7 MB, saves a third of the
# time).
_SHORT: Final = (*(bytes((n,)) for n in range(0x80)), *(bytes((n & 0x7F | 0x80, n >> 7)) for n in range(0x80, 0x4000)))
#: Two bytes that more will follow (0.7 MB).
_CONTINUED: Final = tuple([bytes((n & 0x7F | 0x80, n >> 7 | 0x80)) for n in range(0x4000)])


def varint(n: int) -> bytes:
    """An int64 or uint64 as a base-128 varint; a negative number as its two's complement."""
    if 0 <= n < 0x4000:
        return _SHORT[n]
    if 0 < n < 0x10000000:
        return _CONTINUED[n & 0x3FFF] + _SHORT[n >> 14]
    n, start = n % _UINT64, b""
    while n >= 0x4000:
        start += _CONTINUED[n & 0x3FFF]
        n >>= 14
    return start + _SHORT[n]


def field_bytes(number: int, payload: bytes) -> bytes:
    """A length-delimited field: tag, length, payload."""
    return varint(number << 3 | 2) + varint(len(payload)) + payload


class Kv(NamedTuple):
    """A KeyValue's fields, in the order of their numbers, except for the position of the value."""

    key: bytes
    create_revision: int
    mod_revision: int
    version: int
    value: bytes
    lease: int


def encode_kv(key: bytes, create_revision: int, mod_revision: int, version: int, value: bytes, lease: int) -> bytes:
    if key and value and create_revision and mod_revision and version:  # every Put except of an empty value
        n, size = varint(len(key)), varint(len(value))
        created, modified = varint(create_revision), varint(mod_revision)
        head = (b"\x0a", n, key, b"\x10", created, b"\x18", modified, b"\x20", varint(version), b"\x2a", size, value)
        return b"".join((*head, b"\x30", varint(lease))) if lease else b"".join(head)
    parts = [b"\x0a", varint(len(key)), key] if key else []
    if create_revision:
        parts += (b"\x10", varint(create_revision))
    if mod_revision:
        parts += (b"\x18", varint(mod_revision))
    if version:
        parts += (b"\x20", varint(version))
    if value:
        parts += (b"\x2a", varint(len(value)), value)
    if lease:
        parts += (b"\x30", varint(lease))
    return b"".join(parts)


def encode_tombstone(key: bytes, mod_revision: int = 0) -> bytes:
    """The KeyValue of a deleted key: only the key when stored; with its revision in watch events."""
    if key and not mod_revision:
        return b"\x0a" + varint(len(key)) + key
    return encode_kv(key, 0, mod_revision, 0, b"", 0)


def encode_event(kind: int, kv_wire: bytes, prev_wire: bytes | None) -> bytes:
    """Encode an Event with a KeyValue and, if requested and known, the one it replaced."""
    head = b"\x08\x01\x12" if kind == DELETE else b"\x12"
    if prev_wire is None:
        return b"".join((head, varint(len(kv_wire)), kv_wire))
    return b"".join((head, varint(len(kv_wire)), kv_wire, b"\x1a", varint(len(prev_wire)), prev_wire))


def read_varint(wire: bytes, at: int) -> tuple[int, int]:
    """The unsigned varint at offset `at`, and the offset after it."""
    byte = wire[at]
    at += 1
    if byte < 0x80:
        return byte, at
    value = byte & 0x7F
    shift = 7
    while True:
        byte = wire[at]
        at += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            return value, at
        shift += 7


def read_length(data: bytes, at: int, bytes_max: int = 3) -> tuple[int, int]:
    """A varint of at most `bytes_max` bytes, and the offset after it; -1 if there is none. Three bytes allow 2 MiB.

    For unchecked data. With NUMBER_OCTETS it reads any number that is not negative.
    """
    end = len(data)
    if at < end and data[at] < 0x80:
        return data[at], at + 1
    n = shift = 0
    while at < end and shift < 7 * bytes_max:
        byte = data[at]
        at += 1
        n |= (byte & 0x7F) << shift
        if byte < 0x80:
            return n, at
        shift += 7
    return -1, at


def decode_kv(wire: bytes) -> Kv:
    """The fields of a KeyValue from encode_kv. Raises ValueError for any other field."""
    key, created, modified, version, start, end, lease = _fields(wire)
    return Kv(key, created, modified, version, wire[start:end], lease)


def record_fields(wire: bytes) -> tuple[bytes, int, int, int]:
    """(key, create_revision, version, lease) of a KeyValue, as `decode_kv` has them, in a third of the time."""
    key, created, _, version, _, _, lease = _fields(wire)
    return key, created, version, lease


def _fields(wire: bytes) -> tuple[bytes, int, int, int, int, int, int]:
    """Like Kv, with start and end of the value instead of a copy."""
    key = b""
    created = modified = version = start = stop = lease = 0
    at, end = 0, len(wire)
    while at < end:
        tag = wire[at]
        n, at = read_varint(wire, at + 1)
        if tag == 0x0A:
            key, at = wire[at : at + n], at + n
        elif tag == 0x2A:
            start, stop, at = at, at + n, at + n
        elif tag == 0x10:
            created = n
        elif tag == 0x18:
            modified = n
        elif tag == 0x20:
            version = n
        elif tag == 0x30:
            lease = n if n <= _INT64_MAX else n - _UINT64
        else:
            raise ValueError(f"not a stored KeyValue: tag {tag:#x} before offset {at}")
    return key, created, modified, version, start, stop, lease


def lineage(wire: bytes) -> tuple[int, int, int]:
    """(create_revision, mod_revision, version) of a live key's KeyValue.

    None of them is 0, and the key is not empty.
    """
    n, at = read_varint(wire, 1)
    create_revision, at = read_varint(wire, at + n + 1)
    mod_revision, at = read_varint(wire, at + 1)
    version, _ = read_varint(wire, at + 1)
    return create_revision, mod_revision, version


def mod_revision(wire: bytes) -> int:
    """The mod_revision of a live key's KeyValue; conditions as for `lineage`."""
    n = wire[1]
    at = n + 3 if n < 0x80 else sum(read_varint(wire, 1)) + 1
    while wire[at] > 0x7F:
        at += 1
    value = wire[at + 2]
    return value if value < 0x80 else read_varint(wire, at + 2)[0]


def lease_of(wire: bytes) -> int:
    """The lease of a live key's KeyValue, 0 for none, without copying its value."""
    n, at = read_varint(wire, 1)
    at += n
    end = len(wire)
    while at < end:
        tag = wire[at]
        n, at = read_varint(wire, at + 1)
        if tag == 0x2A:
            at += n
        elif tag == 0x30:
            return n if n <= _INT64_MAX else n - _UINT64
    return 0


def split_fields(fields: bytes) -> list[bytes]:
    """Split concatenated length-delimited fields (with one-byte tags); each part includes its tag."""
    out = []
    start = 0
    while start < len(fields):
        n, at = read_varint(fields, start + 1)
        out.append(fields[start : at + n])
        start = at + n
    return out
