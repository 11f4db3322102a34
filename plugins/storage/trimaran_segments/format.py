"""The format of a segment file: its header, its records, and the detection of damage.

Pure. A segment is a block with the header, then records one after another, then zeros or old data from an earlier use
of the file. A record is one append: all its entries and its hard state, under one checksum, so it is valid as a whole
or not at all. The checksum (CRC-32C) starts from the header's checksum, which includes the segment's number and a
nonce, and from the record's offset. So old data, or a write at the wrong place, is never accepted as a record.

    header   magic 8, version u32, zero u32, then u64 each: file bytes, number, nonce, first sequence,
             base index, start index, start term, term, vote, commit; crc u32. Little-endian throughout.
    record   crc u32, body bytes u32, sequence u64, body, zeros up to a multiple of 8
    body     kind u8, flags u8, zero u16, count u32, index u64, then by kind:
             APPEND  [term, vote, commit] if flag 1; count times: term u64, bytes u32, kind u8, zero 3, data
             START   term u64                                  (entries up to index are compacted)
             RESET   term u64, then term, vote, commit u64     (a snapshot has replaced the log)

Sequence numbers count the records of the log across all segments, without a gap.
"""

from __future__ import annotations

import sys
from array import array
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from mmap import mmap
from struct import Struct, error
from typing import Final, NamedTuple, TypeAlias

from trimaran import crc32c
from trimaran.order import Entry, EntryKind, HardState

MAGIC: Final = b"trimlog\n"
VERSION: Final = 1
#: Records start in the second block, so that writing a record never touches the header's block.
HEADER_BYTES: Final = 4096
APPEND: Final = 1
START: Final = 2
RESET: Final = 3
_HAS_HARD_STATE: Final = 1

_HEADER: Final = Struct("<8sII10Q")
_CRC: Final = Struct("<I")
_RECORD: Final = Struct("<IIQ")
#: Included in the checksum before the body: body bytes, sequence, offset.
_COVERED: Final = Struct("<IQQ")
_BODY: Final = Struct("<BBxxIQ")
_TERM: Final = Struct("<Q")
_HARD_STATE: Final = Struct("<QQQ")
_ENTRY: Final = Struct("<QIB3x")
_ALIGN: Final = 8
_KINDS: Final = {kind.value: kind for kind in EntryKind}
#: The zeros at a file's end are skipped in pieces of this size.
_ZEROS: Final = bytes(1 << 16)

#: The contents of a whole file.
Content: TypeAlias = bytes | mmap


class NewerFormatError(ValueError):
    """An unknown version, or an unknown kind of record."""


class Header(NamedTuple):
    """The state of the log when the segment was started, so that earlier segments are not needed.

    `base_index` is the index of the log's last entry at that time, `first_sequence` the number of the next record.
    """

    file_bytes: int
    number: int
    nonce: int
    first_sequence: int
    base_index: int
    start_index: int
    start_term: int
    hard_state: HardState

    def encode(self) -> bytes:
        packed = _HEADER.pack(MAGIC, VERSION, 0, *self[:7], *self.hard_state)
        return (packed + _CRC.pack(crc32c.value(packed))).ljust(HEADER_BYTES, b"\0")

    @property
    def seed(self) -> int:
        return crc32c.value(self.encode()[: _HEADER.size + _CRC.size])


def decode_header(data: Content) -> Header:
    """Raises ValueError; NewerFormatError for an unknown version."""
    if len(data) < HEADER_BYTES:
        raise ValueError(f"{len(data)} bytes is too short for a header")
    magic, version, _, *fields = _HEADER.unpack_from(data)
    (crc,) = _CRC.unpack_from(data, _HEADER.size)
    if magic != MAGIC or crc != crc32c.value(data[: _HEADER.size]):
        raise ValueError("header checksum mismatch")
    if version != VERSION:
        raise NewerFormatError(f"format version {version}, but this plugin supports {VERSION}")
    file_bytes, number, nonce, first_sequence, base_index, start_index, start_term, *promise = fields
    hard_state = HardState(*promise)
    return Header(file_bytes, number, nonce, first_sequence, base_index, start_index, start_term, hard_state)


@dataclass(frozen=True, slots=True)
class Append:
    entries: list[Entry]
    hard_state: HardState | None


@dataclass(frozen=True, slots=True)
class Start:
    index: int
    term: int


@dataclass(frozen=True, slots=True)
class Reset:
    index: int
    term: int
    hard_state: HardState


def encode_append(entries: Sequence[Entry], hard_state: HardState | None) -> bytes:
    first = entries[0].index if entries else 0
    parts = [_BODY.pack(APPEND, _HAS_HARD_STATE if hard_state is not None else 0, len(entries), first)]
    if hard_state is not None:
        parts.append(_HARD_STATE.pack(*hard_state))
    for entry in entries:
        parts.append(_ENTRY.pack(entry.term, len(entry.data), entry.kind))
        parts.append(entry.data)
    return b"".join(parts)


def encode_start(index: int, term: int) -> bytes:
    return _BODY.pack(START, 0, 0, index) + _TERM.pack(term)


def encode_reset(index: int, term: int, hard_state: HardState) -> bytes:
    return _BODY.pack(RESET, 0, 0, index) + _TERM.pack(term) + _HARD_STATE.pack(*hard_state)


def decode_body(body: bytes) -> Append | Start | Reset:
    """Raises ValueError: an invalid body with a correct checksum is a bug or a newer format."""
    try:
        kind, flags, count, index = _BODY.unpack_from(body)
        if kind == APPEND:
            return _decode_append(body, bool(flags & _HAS_HARD_STATE), count, index)
        if kind in (START, RESET):
            (term,) = _TERM.unpack_from(body, _BODY.size)
            if kind == START:
                return Start(index, term)
            return Reset(index, term, HardState(*_HARD_STATE.unpack_from(body, _BODY.size + _TERM.size)))
    except (error, KeyError) as problem:
        raise ValueError(f"malformed record: {problem}") from problem
    raise NewerFormatError(f"unknown record kind {kind}")


def _decode_append(body: bytes, has_hard_state: bool, count: int, index: int) -> Append:
    at = _BODY.size
    hard_state = None
    if has_hard_state:
        hard_state = HardState(*_HARD_STATE.unpack_from(body, at))
        at += _HARD_STATE.size
    entries = []
    for offset in range(count):
        term, size, kind = _ENTRY.unpack_from(body, at)
        at += _ENTRY.size
        entries.append(Entry(term, index + offset, _KINDS[kind], body[at : at + size]))
        at += size
    if at != len(body):
        raise ValueError(f"the record has {len(body)} bytes, but its content takes {at}")
    return Append(entries, hard_state)


def record_bytes(body_bytes: int) -> int:
    """The size of a record in the file."""
    return -(-(_RECORD.size + body_bytes) // _ALIGN) * _ALIGN


def encode_record(seed: int, offset: int, sequence: int, body: bytes) -> bytes:
    head = _RECORD.pack(_checksum(seed, offset, sequence, body), len(body), sequence)
    return b"".join((head, body, bytes(record_bytes(len(body)) - len(head) - len(body))))


def _checksum(seed: int, offset: int, sequence: int, body: bytes) -> int:
    covered = crc32c.extend(seed, _COVERED.pack(len(body), sequence, offset))
    return crc32c.extend(covered, body)


def body_at(data: Content, seed: int, offset: int) -> tuple[int, bytes] | None:
    """Sequence number and body of the record at an offset; None if it is invalid."""
    if offset + _RECORD.size > len(data):
        return None
    crc, size, sequence = _RECORD.unpack_from(data, offset)
    begin = offset + _RECORD.size
    if size < _BODY.size or begin + size > len(data):
        return None
    body = data[begin : begin + size]
    return (sequence, body) if crc == _checksum(seed, offset, sequence, body) else None


def records(data: Content, header: Header) -> Iterator[tuple[int, bytes]]:
    """Offset and body of each record from the first on, until one is invalid or out of sequence."""
    seed, offset, expected = header.seed, HEADER_BYTES, header.first_sequence
    while (found := body_at(data, seed, offset)) is not None and found[0] == expected:
        yield offset, found[1]
        offset += record_bytes(len(found[1]))
        expected += 1


def record_begun(data: Content, offset: int, sequence: int) -> bool:
    """Whether a record with this sequence number was at least started here. Old data in the file does not count."""
    return offset + _RECORD.size <= len(data) and _RECORD.unpack_from(data, offset)[2] == sequence


def find_later_record(data: Content, seed: int, offset: int, sequence: int) -> int | None:
    """Offset of a valid record at or after `offset`, where the record with this sequence number is missing; or None.

    A crash can only damage the last record, because each was synced before the next was started. So a valid record
    after an invalid one means that stored data was changed.
    """
    # A file that was never full ends in zeros. Checking up to two million words one by one would be slow.
    end = len(data)
    while end > len(_ZEROS) and data[end - len(_ZEROS) : end] == _ZEROS:
        end -= len(_ZEROS)
    end -= end % _ALIGN
    words = array("Q", data[offset : max(offset, end)])
    if sys.byteorder == "big":
        words.byteswap()
    # Check the sequence number first: a checksum's cost grows with the record's length, at up to two million positions.
    highest = sequence + len(data) // record_bytes(_BODY.size)
    for place in [place for place, word in enumerate(words) if sequence < word <= highest]:
        at = offset + (place - 1) * _ALIGN
        if at >= offset and body_at(data, seed, at) is not None:
            return at
    return None
