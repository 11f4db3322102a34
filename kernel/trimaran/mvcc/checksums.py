"""The checksums of a state store's records and pairs. Every change passes here, so this is compiled.

A record has an entry: its position, a checksum of its key and numbers, and one of its KeyValue. The first is separate
because a large state is loaded without its values. Entries are stored in blocks, next to the records, which stay as they are.

A compaction may drop a few records of every block, which would rewrite them all. So an entry outlives its record until most
of its block is stale. Which entries are stale is not stored: a first pass over all records finds out, and a stored sum over the
existing ones shows whether any is missing. Pairs are always read by whole buckets, so a sum per bucket is enough.
Invariants: entries and blocks ascend by position; no block is empty.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable
from struct import Struct
from typing import Final
from zlib import crc32

from trimaran import crc32c
from trimaran.mvcc.errors import ChecksumError
from trimaran.mvcc.revision import Revision

_POSITION: Final = Struct(">QI")
_ENTRY: Final = Struct(">QIII")
_ENTRY_BYTES: Final = 20
_CRC_BYTES: Final = 4
_BLOCK_ENTRIES: Final = 128
#: A block is rewritten when at most one of this many entries has a record.
_SPARSE: Final = 4
#: The flag of an entry whose record was gone before this run. A record that has just been dropped may still be read.
_GONE: Final = 2
_PRIME: Final = 4_294_967_291
#: Added to each term of a sum, so that the sum also counts them.
_ONE: Final = 1 << 32

_crc: Final = crc32c.value
_extend: Final = crc32c.extend
_pack_entry: Final = _ENTRY.pack
#: They unpack one column of a full block, which is faster than unpacking its entries. A position lacks its upper 32 bits.
_POSITION_COLUMN: Final = Struct(">" + "4xQ8x" * _BLOCK_ENTRIES)
_FIELDS_COLUMN: Final = Struct(">" + "12xI4x" * _BLOCK_ENTRIES)
_WIRE_COLUMN: Final = Struct(">" + "16xI" * _BLOCK_ENTRIES)


def seal(key: bytes, value: bytes) -> bytes:
    """The value, followed by a checksum that also covers its key."""
    return value + (pair_checksum(key, value) - _ONE).to_bytes(_CRC_BYTES, "big")


def unseal(key: bytes, sealed: bytes) -> bytes:
    """Raises ChecksumError."""
    value = sealed[:-_CRC_BYTES]
    if seal(key, value) != sealed:
        raise ChecksumError("the stored checksums are damaged")
    return value


def pair_checksum(key: bytes, value: bytes) -> int:
    """A term of its bucket's sum."""
    checksum: int = _extend(_crc(key) ^ len(key), value)
    return checksum + _ONE


def fields_checksum(record: Revision) -> int:
    numbers = record.main * 1_009 + record.sub * 65_599 + record.create_revision * 524_309 + record.version * 999_983
    if record.lease:
        numbers += record.lease % _PRIME * 131_071
    return crc32(record.key, (numbers + record.tombstone) % _PRIME)  # for short data, zlib's call is the cheaper one


class Block:
    """`key` is the packed position at or before its first entry. `stale` has a flag for each entry."""

    def __init__(self, key: bytes, entries: bytes) -> None:
        self.key = key
        self.entries = entries
        self.stale = bytearray(len(entries) // _ENTRY_BYTES)

    def number_of(self, position: bytes) -> int:
        """The number of the first entry at or after a packed position."""
        low, high = 0, len(self.stale) if self.key < position else 0
        while low < high:
            middle = (low + high) // 2
            if self.entries[middle * _ENTRY_BYTES : (middle + 1) * _ENTRY_BYTES] < position:
                low = middle + 1
            else:
                high = middle
        return low

    def entry(self, number: int) -> tuple[int, int, int, int]:
        """Its main, its sub, and its two checksums."""
        main, sub, fields, wire = _ENTRY.unpack_from(self.entries, number * _ENTRY_BYTES)
        return main, sub, fields, wire

    def column(self, layout: Struct) -> tuple[int, ...]:
        return layout.unpack(self.entries.ljust(layout.size))

    def is_sparse(self) -> bool:
        return self.stale.count(0) * _SPARSE <= len(self.stale)

    def remove_stale(self) -> None:
        entries, at = self.entries, self.stale.find(0)
        kept: list[bytes] = []
        while at >= 0:
            kept.append(entries[at * _ENTRY_BYTES : (at + 1) * _ENTRY_BYTES])
            at = self.stale.find(0, at + 1)
        self.entries, self.stale = b"".join(kept), bytearray(len(kept))

    def extend(self, entries: bytes, stale: bytearray) -> None:
        self.entries += entries
        self.stale += stale


class RecordChecksums:
    """Made from the stored blocks and sum. `load` must see all records before `verify`, `add` or `drop` is called,
    unless `restore` replaces it.

    Attributes:
        total: the sum over the existing records.
        last: the position of the newest entry.
    """

    def __init__(self, blocks: Iterable[tuple[bytes, bytes]], total: int) -> None:
        """Raises ChecksumError."""
        self.total = total
        self.last = (0, 0)
        self._loaded_total = 0
        self._keys: list[bytes] = []
        self._blocks: list[Block] = []
        self._changed: dict[bytes, Block | None] = {}
        self._thinned: dict[bytes, Block] = {}
        newest = b""
        for key, sealed in blocks:
            entries = unseal(key, sealed)
            if key <= newest:
                raise ChecksumError("the stored checksums are out of order")
            newest = entries[-_ENTRY_BYTES:][: _POSITION.size]
            self._keys.append(key)
            self._blocks.append(Block(key, entries))
        if newest:
            self.last = _POSITION.unpack(newest)

    # Reading. All of these raise ChecksumError.

    def load(self, start: tuple[int, int], records: list[Revision], *, is_end: bool, has_values: bool) -> None:
        """Verify the next records of the first pass. `start` follows the last one of the previous call."""
        total, skipped = self._match(start, records, is_end, has_values)
        if is_end and self._loaded_total + total != self.total:
            raise ChecksumError("records are missing, or removed ones have reappeared")
        self._loaded_total += total
        for block, number in skipped:
            block.stale[number] = 1
            self._thinned[block.key] = block

    def layout(self) -> bytes:
        """Identifies the division into blocks, on which `stale_entries` depends."""
        return b"".join([block.key + len(block.stale).to_bytes(2, "big") for block in self._blocks])

    def stale_entries(self) -> bytes:
        return b"".join([bytes(block.stale) for block in self._blocks])

    def restore(self, stale_entries: bytes) -> None:
        """Take what an earlier run has known about the same blocks."""
        flags, at = stale_entries.replace(b"\x01", bytes([_GONE])), 0
        for block in self._blocks:
            end = at + len(block.stale)
            block.stale, at = bytearray(flags[at:end]), end
            if block.is_sparse():
                self._thinned[block.key] = block

    def verify(
        self,
        start: tuple[int, int],
        records: list[Revision],
        stored: tuple[int, int],
        *,
        is_end: bool,
        has_values: bool,
    ) -> None:
        """Verify the result of a read from `start` on, which must include all existing records up to `stored`."""
        for block, number in self._match(start, records, is_end, has_values)[1]:
            main, sub, _, _ = block.entry(number)
            if (main, sub) <= stored:
                raise ChecksumError(f"revision {main}.{sub} is missing")

    def _match(
        self, start: tuple[int, int], records: list[Revision], is_end: bool, has_values: bool
    ) -> tuple[int, list[tuple[Block, int]]]:
        """The sum over the records, and the entries without one that are not known to be stale."""
        skipped: list[tuple[Block, int]] = []
        total, done, count = 0, 0, len(records)
        position: bytes = _POSITION.pack(*start)
        for at in range(max(0, bisect_right(self._keys, position) - 1), len(self._blocks)):
            block = self._blocks[at]
            positions, fields = block.column(_POSITION_COLUMN), block.column(_FIELDS_COLUMN)
            wires = block.column(_WIRE_COLUMN) if has_values else ()
            for number in range(block.number_of(position), len(block.stale)):
                if done < count:
                    record = records[done]
                    is_here = positions[number] == (record.main % _ONE) << 32 | record.sub
                    if is_here and fields_checksum(record) == fields[number]:
                        if block.stale[number] == _GONE:
                            raise ChecksumError(f"revision {record.main}.{record.sub} was removed, but has reappeared")
                        if has_values or record.wire:
                            _check_value(record, wires[number] if has_values else block.entry(number)[3])
                        total += fields[number] + _ONE
                        done += 1
                        continue
                    main, sub, _, _ = block.entry(number)
                    if record.position <= (main, sub):
                        raise (_mismatch if record.position == (main, sub) else _unexpected)(record.main, record.sub)
                elif not is_end:
                    return total, skipped
                if not block.stale[number]:
                    skipped.append((block, number))
        if done < count:
            raise _unexpected(records[done].main, records[done].sub)
        return total, skipped

    def verify_value(self, main: int, sub: int, wire: bytes) -> None:
        block, number = self._find(main, sub)
        if block is None:
            raise _unexpected(main, sub)
        if block.entry(number)[3] != _crc(wire):
            raise _mismatch(main, sub)

    def _find(self, main: int, sub: int) -> tuple[Block | None, int]:
        position: bytes = _POSITION.pack(main, sub)
        after = bisect_right(self._keys, position)
        if not after:
            return None, 0
        block = self._blocks[after - 1]
        number = block.number_of(position)
        return (block, number) if block.entries.startswith(position, number * _ENTRY_BYTES) else (None, 0)

    # Writing.

    def add(self, records: list[Revision]) -> None:
        """Add entries for records that follow all others, in order. Raises ValueError if they do not."""
        if not records:
            return
        if self._blocks and records[0].position <= self.last:
            raise ValueError(f"revision {records[0].position} does not follow {self.last}")
        entries: list[bytes] = []
        total = 0
        for record in records:
            fields = fields_checksum(record)
            total += fields + _ONE
            entries.append(_pack_entry(record.main, record.sub, fields, _crc(record.wire)))
        self.total += total
        self.last = records[-1].position
        at = 0
        while at < len(entries):
            if not self._blocks or len(self._blocks[-1].stale) >= _BLOCK_ENTRIES:
                self._keys.append(entries[at][: _POSITION.size])
                self._blocks.append(Block(self._keys[-1], b""))
            block = self._blocks[-1]
            part = entries[at : at + _BLOCK_ENTRIES - len(block.stale)]
            block.extend(b"".join(part), bytearray(len(part)))
            self._changed[block.key] = block
            at += len(part)

    def drop(self, positions: list[tuple[int, int]]) -> None:
        block: Block | None = None
        number = 0
        for main, sub in positions:
            number += 1  # a compaction mostly drops neighbours, which saves the search
            if block is None or not block.entries.startswith(_POSITION.pack(main, sub), number * _ENTRY_BYTES):
                block, number = self._find(main, sub)
            if block is not None and not block.stale[number]:
                block.stale[number] = 1
                self.total -= block.entry(number)[2] + _ONE
                self._thinned[block.key] = block

    def tidy(self) -> None:
        """Remove stale entries from sparse blocks. The store must have dropped their records: a read may not return them."""
        thinned, self._thinned = self._thinned, {}
        for key in sorted(thinned):
            block = thinned[key]
            if block.is_sparse():
                block.remove_stale()
                self._changed[key] = block
                self._merge(bisect_right(self._keys, key) - 1)

    def _merge(self, at: int) -> None:
        """Remove a block if it is empty, or fits into the one before it."""
        block = self._blocks[at]
        if block.entries:
            if not at or len(self._blocks[at - 1].stale) + len(block.stale) > _BLOCK_ENTRIES:
                return
            before = self._blocks[at - 1]
            before.extend(block.entries, block.stale)
            self._changed[before.key] = before
        self._changed[block.key] = None
        del self._keys[at], self._blocks[at]

    def take_all(self) -> dict[bytes, bytes]:
        """All blocks, by ascending key, for a store that has none."""
        self._changed = {}
        return {block.key: seal(block.key, block.entries) for block in self._blocks}

    def forget_changes(self) -> None:
        self._changed = {}

    def take_changes(self) -> dict[bytes, bytes | None]:
        """The blocks to store since the last call, by key; None for those to delete."""
        changed, self._changed = self._changed, {}
        return {key: None if block is None else seal(key, block.entries) for key, block in changed.items()}


def _check_value(record: Revision, checksum: int) -> None:
    if _crc(record.wire) != checksum:
        raise _mismatch(record.main, record.sub)


def _mismatch(main: int, sub: int) -> ChecksumError:
    return ChecksumError(f"revision {main}.{sub} does not match its checksum")


def _unexpected(main: int, sub: int) -> ChecksumError:
    return ChecksumError(f"revision {main}.{sub} was never written, or is out of order")


class BucketChecksums:
    """The checksum of each pair in a bucket, so that `total` can follow changes without a read of the old values."""

    def __init__(self, pairs: Iterable[tuple[bytes, bytes]]) -> None:
        self.total = 0
        self._checksums: dict[bytes, int] = {}
        for key, value in pairs:
            checksum = self._checksums[key] = pair_checksum(key, value)
            self.total += checksum

    def change(self, pairs: dict[bytes, bytes | None]) -> None:
        for key, value in pairs.items():
            self.total -= self._checksums.pop(key, 0)
            if value is not None:
                checksum = self._checksums[key] = pair_checksum(key, value)
                self.total += checksum
