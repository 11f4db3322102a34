"""Encodes a state as rows of an ordered key-value library. Pure. docs/reference/formats.md lists the format.

    "b" BUCKET 0x00 KEY    the pair's value
    "r" MAIN SUB           create revision, version, lease, tombstone, key length; then the key, and the KeyValue

Numbers are big-endian, so the order of the rows is that of the revisions.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator
from hashlib import sha256
from itertools import groupby
from typing import Final

from trimaran.hooks.storage import StorageCorruptError
from trimaran.mvcc.revision import Revision

Row = tuple[bytes, bytes]

#: The ranges of all pairs, and of all records.
PAIRS: Final = (b"b", b"c")
RECORDS: Final = (b"r", b"s")
_POSITION: Final = struct.Struct(">cQQ")
_HEADER: Final = struct.Struct(">qqq?I")
_LENGTH_BYTES: Final = 4
_DIGEST_BYTES: Final = 32
#: Leaves room for a bucket's name in a shortened key.
_KEY_BYTES_MIN: Final = 128


def record_key(main: int, sub: int) -> bytes:
    return _POSITION.pack(RECORDS[0], main, sub)


def record_row(record: Revision) -> Row:
    main, sub, key, created, version, lease, tombstone, wire = record.fields()
    return record_key(main, sub), _HEADER.pack(created, version, lease, tombstone, len(key)) + key + wire


def record_of(row: Row) -> Revision:
    """Raises StorageCorruptError."""
    key, value = row
    try:
        _, main, sub = _POSITION.unpack(key)
        created, version, lease, tombstone, key_bytes = _HEADER.unpack_from(value)
    except struct.error as error:
        raise StorageCorruptError(f"the record with the key {key.hex()} is damaged") from error
    end = _HEADER.size + key_bytes
    return Revision(main, sub, value[_HEADER.size : end], created, version, lease, tombstone, value[end:])


def bucket_range(bucket: str) -> tuple[bytes, bytes]:
    prefix = PAIRS[0] + bucket.encode()
    return prefix + b"\0", prefix + b"\1"


def bucket_of(key: bytes) -> str:
    """Raises StorageCorruptError."""
    name, separator, _ = key.removeprefix(PAIRS[0]).partition(b"\0")
    if separator and (text := name.decode(errors="replace")).encode() == name:
        return text
    raise StorageCorruptError(f"the pair with the key {key[:64].hex()} is damaged")


class Encoding:
    """Encodes the pairs of buckets for a library whose keys have at most `key_bytes_max`; None for no limit.

    A key that might not fit is cut, and ends with the SHA-256 of the rest. The rest itself precedes the value.
    """

    def __init__(self, key_bytes_max: int | None) -> None:
        if key_bytes_max is not None and key_bytes_max < _KEY_BYTES_MIN:
            raise ValueError(f"key_bytes_max must be at least {_KEY_BYTES_MIN}, got {key_bytes_max}")
        self._key_bytes_max = key_bytes_max
        self._cut = None if key_bytes_max is None else key_bytes_max - _DIGEST_BYTES

    def pair_key(self, bucket: str, key: bytes) -> bytes:
        return self.pair_row(bucket, key, b"")[0]

    def pair_row(self, bucket: str, key: bytes, value: bytes) -> Row:
        whole = bucket_range(bucket)[0] + key
        if self._cut is None or len(whole) <= self._cut:
            return whole, value
        rest = whole[self._cut :]
        return whole[: self._cut] + sha256(rest).digest(), len(rest).to_bytes(_LENGTH_BYTES) + rest + value

    def pair_of(self, row: Row) -> Row:
        """The key without its bucket, and the value."""
        key, value = row
        if self._cut is not None and len(key) > self._cut:
            end = _LENGTH_BYTES + int.from_bytes(value[:_LENGTH_BYTES])
            key, value = key[: self._cut] + value[_LENGTH_BYTES:end], value[end:]
        return key.partition(b"\0")[2], value

    def pairs_of(self, rows: Iterable[Row]) -> Iterator[Row]:
        """Decode a bucket's rows. Long keys that share their kept prefix are stored in the order of their digests, so sort them."""
        for _, alike in groupby(rows, lambda row: row[0][: self._cut]):
            yield from sorted(map(self.pair_of, alike))

    def after(self, key: bytes) -> bytes:
        """The first possible key after this one. Even the bound of a range must not exceed the library's limit."""
        if self._key_bytes_max is None or len(key) < self._key_bytes_max:
            return key + b"\0"
        stem = key.rstrip(b"\xff")
        return stem[:-1] + bytes([stem[-1] + 1])
