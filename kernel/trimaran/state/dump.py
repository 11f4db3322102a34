"""The snapshot format: a stream of bytes that every storage backend writes the same way, and can read.

Layout: the line MAGIC, then frames. A frame is a header (kind, payload bytes, CRC-32C of the payload) and its payload:
a bucket's name, pairs of the last named bucket, revision records, or the end with the number of pairs and records.
Zeros pad the stream to a multiple of 512 bytes, because etcd's tools detect a SHA-256 at the end of a snapshot by its
size modulo 512.

Invariants: pairs and records come in the store's order; everything before the end frame is covered by a checksum.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from struct import Struct, error
from typing import Final, Protocol

from trimaran import crc32c
from trimaran.mvcc.revision import Revision
from trimaran.state.records import decode_records, encode_record

MAGIC: Final = b"trimaran snapshot 1\n"
#: A frame ends when its payload has reached this size.
_FRAME_BYTES = 64 * 1024
_ALIGNMENT = 512

_FRAME = Struct(">BII")
_PAIR = Struct(">II")
_COUNTS = Struct(">QQ")
_BUCKET, _PAIRS, _RECORDS, _END = b"BPRE"


class DumpSource(Protocol):
    """A consistent view of a state store, such as the storage plugins' `StateSnapshot`."""

    def buckets(self) -> Sequence[str]: ...
    def scan(self, bucket: str) -> Iterator[tuple[bytes, bytes]]: ...
    def revisions(self) -> Iterator[Revision]: ...


class DumpError(Exception):
    """Not a complete snapshot. The text names the offset and the value found."""


def dump(source: DumpSource) -> Iterator[bytes]:
    """The snapshot in chunks of about 64 KiB. A larger record makes a larger chunk."""
    written = len(MAGIC)
    yield MAGIC
    pairs = records = 0
    for bucket in source.buckets():
        head = _frame(_BUCKET, bucket.encode())
        written += len(head)
        yield head
        for payload, count in _pack(
            _PAIR.pack(len(key), len(value)) + key + value for key, value in source.scan(bucket)
        ):
            frame = _frame(_PAIRS, payload)
            pairs += count
            written += len(frame)
            yield frame
    for payload, count in _pack(map(encode_record, source.revisions())):
        frame = _frame(_RECORDS, payload)
        records += count
        written += len(frame)
        yield frame
    end = _frame(_END, _COUNTS.pack(pairs, records))
    yield end + bytes(-(written + len(end)) % _ALIGNMENT)


def _pack(items: Iterator[bytes]) -> Iterator[tuple[bytes, int]]:
    """Join items to payloads of about _FRAME_BYTES, each with its number of items."""
    parts: list[bytes] = []
    size = 0
    for item in items:
        parts.append(item)
        size += len(item)
        if size >= _FRAME_BYTES:
            yield b"".join(parts), len(parts)
            parts, size = [], 0
    if parts:
        yield b"".join(parts), len(parts)


def _frame(kind: int, payload: bytes) -> bytes:
    return _FRAME.pack(kind, len(payload), crc32c.value(payload)) + payload


class ByteReader(Protocol):
    def read(self, size: int, /) -> bytes: ...


def read_dump(stream: ByteReader) -> Iterator[tuple[str, bytes, bytes] | Revision]:
    """Read the output of `dump`: pairs as (bucket, key, value), then revision records. Uses bounded memory.

    Raises DumpError at the first error, or if the end frame is missing. Then the caller must discard everything read
    before.
    """
    if stream.read(len(MAGIC)) != MAGIC:
        raise DumpError("offset 0: not a trimaran snapshot")
    offset = len(MAGIC)
    bucket, last = "", (-1, -1)
    pairs = records = 0
    while True:
        kind, payload = _read_frame(stream, offset)
        # An invalid frame with a correct checksum was not written by `dump`.
        try:
            if kind == _BUCKET:
                bucket = payload.decode()
            elif kind == _PAIRS:
                for key, value in _read_pairs(payload):
                    pairs += 1
                    yield bucket, key, value
            elif kind == _RECORDS:
                found = decode_records(payload, last)
                records += len(found)
                last = found[-1].position if found else last
                yield from found
            else:
                _check_end_frame(kind, payload, (pairs, records))
                return
        except (ValueError, IndexError, error) as problem:
            raise DumpError(f"offset {offset}: {problem}") from problem
        offset += _FRAME.size + len(payload)


def read_parts(stream: ByteReader) -> tuple[dict[str, list[tuple[bytes, bytes]]], Iterator[Revision]]:
    """Pairs by bucket, read now (they are few), and revision records, read during iteration.

    Raises the errors of `read_dump`, and DumpError for pairs after the first record, which `dump` never writes.
    """
    items = read_dump(stream)
    pairs: dict[str, list[tuple[bytes, bytes]]] = {}
    for item in items:
        if isinstance(item, Revision):
            return pairs, _records(chain([item], items))
        bucket, key, value = item
        pairs.setdefault(bucket, []).append((key, value))
    return pairs, iter(())


def _records(items: Iterable[tuple[str, bytes, bytes] | Revision]) -> Iterator[Revision]:
    for item in items:
        if not isinstance(item, Revision):
            raise DumpError(f"bucket {item[0]!r} follows the revision records")
        yield item


def _read_frame(stream: ByteReader, offset: int) -> tuple[int, bytes]:
    head = stream.read(_FRAME.size)
    if len(head) < _FRAME.size:
        raise DumpError(f"offset {offset}: the snapshot ends without its end frame")
    kind, size, checksum = _FRAME.unpack(head)
    payload = stream.read(size)
    if len(payload) < size:
        raise DumpError(f"offset {offset}: a frame of {size} bytes is truncated after {len(payload)}")
    if crc32c.value(payload) != checksum:
        raise DumpError(f"offset {offset}: checksum of a frame of {size} bytes does not match")
    return kind, payload


def _check_end_frame(kind: int, payload: bytes, read: tuple[int, int]) -> None:
    if kind != _END:
        raise ValueError(f"unknown frame kind {kind}; written by a newer trimaran?")
    if _COUNTS.unpack(payload) != read:
        raise ValueError(f"the end frame has the counts {_COUNTS.unpack(payload)}, but {read} were read")


def _read_pairs(payload: bytes) -> Iterator[tuple[bytes, bytes]]:
    position = 0
    while position < len(payload):
        key_bytes, value_bytes = _PAIR.unpack_from(payload, position)
        position += _PAIR.size
        middle, end = position + key_bytes, position + key_bytes + value_bytes
        _check_within(end, payload)
        yield payload[position:middle], payload[middle:end]
        position = end


def _check_within(end: int, payload: bytes) -> None:
    if end > len(payload):
        raise ValueError(f"an element that ends at byte {end}, in a frame of {len(payload)} bytes")
