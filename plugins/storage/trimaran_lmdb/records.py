"""The encoding of pairs, revision records and log entries in LMDB's tables.

Owns keys that sort as the storage interface requires, values with a checksum over key and value (LMDB has none), and
the encoding of keys that are too long for LMDB. Pure: knows no file.
Invariants: stored keys of a bucket have the same order as the original keys, except for long keys with the same
prefix, which are sorted when read; incomplete data never passes as valid.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator
from struct import Struct, error
from typing import Final

from trimaran import crc32c
from trimaran.mvcc.revision import Revision
from trimaran.order import Entry, EntryKind

#: LMDB's limit, fixed when it is compiled.
KEY_BYTES_MAX: Final = 511
_DIGEST_BYTES: Final = 32
_CHECKSUM: Final = Struct(">I")
_LENGTH: Final = Struct(">I")
_POSITION: Final = Struct(">QQ")
#: create revision, version, lease, tombstone, bytes of the wire form, position of the key in the following data, its
#: bytes.
_FIELDS: Final = Struct(">QQq?III")
_INDEX: Final = Struct(">Q")
_ENTRY: Final = Struct(">QB")
_KINDS: Final = {kind.value: kind for kind in EntryKind}

Row = tuple[bytes, bytes]


def sealed(key: bytes, payload: bytes) -> bytes:
    return _CHECKSUM.pack(crc32c.extend(crc32c.value(key), payload)) + payload


def unsealed(key: bytes, stored: bytes) -> bytes:
    """Check and remove the checksum. Raises ValueError if the value was not stored under this key, or has changed."""
    payload = stored[_CHECKSUM.size :]
    if len(stored) < _CHECKSUM.size or sealed(key, payload) != stored:
        raise ValueError(f"checksum mismatch in the value of key {key.hex()}")
    return payload


# -- pairs: bucket, NUL, key. A long key is stored as its prefix and a digest; the value then includes the whole key.


def prefix_of(bucket: str) -> bytes:
    name = bucket.encode()
    assert 0 < len(name) < 256, f"invalid bucket name: {bucket!r}"
    assert b"\0" not in name, f"invalid bucket name: {bucket!r}"
    return name + b"\0"


def _short_key_bytes_max(prefix: bytes) -> int:
    return KEY_BYTES_MAX - _DIGEST_BYTES - len(prefix)


def pair_key(prefix: bytes, key: bytes) -> bytes:
    short_max = _short_key_bytes_max(prefix)
    if len(key) <= short_max:
        return prefix + key
    return prefix + key[:short_max] + hashlib.sha256(key).digest()


def pair_row(prefix: bytes, key: bytes, value: bytes) -> Row:
    stored = pair_key(prefix, key)
    payload = value if len(key) <= _short_key_bytes_max(prefix) else _LENGTH.pack(len(key)) + key + value
    return stored, sealed(stored, payload)


def pair_of(prefix: bytes, stored: bytes, value: bytes) -> tuple[bytes, bytes]:
    payload = unsealed(stored, value)
    if len(stored) <= len(prefix) + _short_key_bytes_max(prefix):
        return stored[len(prefix) :], payload
    end = _LENGTH.size + _LENGTH.unpack_from(payload)[0]
    return payload[_LENGTH.size : end], payload[end:]


def pairs_of(prefix: bytes, rows: Iterable[Row]) -> Iterator[tuple[bytes, bytes]]:
    """The pairs of one bucket in key order, from rows in the order of their stored keys.

    Long keys with the same prefix are collected and sorted; all others pass through.
    """
    short_max = _short_key_bytes_max(prefix)
    alike: list[tuple[bytes, bytes]] = []
    for stored, value in rows:
        pair = pair_of(prefix, stored, value)
        if alike and (len(pair[0]) <= short_max or pair[0][:short_max] != alike[0][0][:short_max]):
            yield from sorted(alike)
            alike = []
        if len(pair[0]) > short_max:
            alike.append(pair)
        else:
            yield pair
    yield from sorted(alike)


# -- revision records


def position(main: int, sub: int) -> bytes:
    return _POSITION.pack(main, sub)


def revision_row(revision: Revision) -> Row:
    """The wire form usually contains the key, so the key is stored only once."""
    main, sub, key, create_revision, version, lease, tombstone, wire = revision.fields()
    at = wire.find(key)
    if at < 0:
        at = len(wire)
    stored = _POSITION.pack(main, sub)
    fields = _FIELDS.pack(create_revision, version, lease, tombstone, len(wire), at, len(key))
    return stored, sealed(stored, fields + wire + (key if at == len(wire) else b""))


def revision_of(stored: bytes, value: bytes) -> Revision:
    payload = unsealed(stored, value)
    main, sub = _POSITION.unpack(stored)
    create_revision, version, lease, tombstone, wire_bytes, at, key_bytes = _FIELDS.unpack_from(payload)
    begin = _FIELDS.size
    key = payload[begin + at : begin + at + key_bytes]
    return Revision(main, sub, key, create_revision, version, lease, tombstone, payload[begin : begin + wire_bytes])


def index_record_of(stored: bytes, value: bytes) -> Revision:
    """The record with an empty `wire`."""
    record = revision_of(stored, value)
    record.wire = b""
    return record


# -- log entries


def entry_key(index: int) -> bytes:
    return _INDEX.pack(index)


def entry_row(entry: Entry) -> Row:
    stored = _INDEX.pack(entry.index)
    return stored, sealed(stored, _ENTRY.pack(entry.term, entry.kind) + entry.data)


def entry_of(stored: bytes, value: bytes) -> Entry:
    """Raises ValueError for an invalid entry."""
    payload = unsealed(stored, value)
    try:
        term, kind = _ENTRY.unpack_from(payload)
        return Entry(term, _INDEX.unpack(stored)[0], _KINDS[kind], payload[_ENTRY.size :])
    except (error, KeyError) as reason:
        raise ValueError(f"the entry at key {stored.hex()} cannot be decoded: {reason!r}") from reason
