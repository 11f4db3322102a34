"""The checksums of a damaged state's records, as far as they can be read (mvcc/checksums.py has their format).

Each block verifies itself, so a damaged one affects only its own records. `Block.stale` marks the entries whose record
has been found.
"""

from __future__ import annotations

import json
from bisect import bisect_right, insort
from collections.abc import Iterator
from struct import Struct
from typing import Final, NamedTuple

from trimaran import crc32c
from trimaran.mvcc.checksums import Block, fields_checksum, unseal
from trimaran.mvcc.errors import ChecksumError
from trimaran.mvcc.revision import Revision
from trimaran.state.checksum_summary import BUCKET, KEY, Summary
from trimaran_cli.salvage.report import DAMAGE, Position, Report
from trimaran_cli.salvage.stores import DamagedState

_POSITION: Final = Struct(">QI")
#: Each term of the sum over the records includes this.
_ONE: Final = 1 << 32


class Expected(NamedTuple):
    """The checksums of one record."""

    main: int
    sub: int
    fields: int
    wire: int

    @property
    def position(self) -> Position:
        return self.main, self.sub

    @property
    def term(self) -> int:
        """Its part of the sum over the records."""
        return self.fields + _ONE

    def has_fields(self, record: Revision) -> bool:
        return fields_checksum(record) == self.fields

    def matches(self, record: Revision) -> bool:
        return self.has_fields(record) and wire_checksum(record.wire) == self.wire


def wire_checksum(wire: bytes) -> int:
    return crc32c.value(wire)


def term_of(record: Revision) -> int:
    return fields_checksum(record) + _ONE


class Checksums:
    """`summary` is None if it is missing or damaged. `is_whole`: no block is known to be lost."""

    def __init__(self, state: DamagedState, report: Report) -> None:
        self.summary: Summary | None = None
        self.is_whole = not state.may_lack_pairs
        self._store = state.store
        self._report = report
        self._keys: list[bytes] = []
        self._blocks: dict[bytes, Block] = {}
        self._is_listed = True
        try:
            for key, sealed in self._store.scan(BUCKET):
                self._add(key, sealed)
        except DAMAGE as error:
            report.add_error(error)
            self.is_whole = self._is_listed = False
            self._fetch(KEY)

    def _add(self, key: bytes, sealed: bytes) -> None:
        try:
            value = unseal(key, sealed)
            if key == KEY:
                self.summary = Summary(**json.loads(value))
            elif key not in self._blocks:
                insort(self._keys, key)
                self._blocks[key] = Block(key, value)
        except (*DAMAGE, ChecksumError) as error:
            self._report.add_error(error)
            self.is_whole = False

    def _fetch(self, key: bytes) -> None:
        try:
            if (sealed := self._store.get(BUCKET, key)) is not None:
                self._add(key, sealed)
        except DAMAGE as error:
            self._report.add_error(error)

    def _find(self, position: Position) -> tuple[Block, int] | None:
        packed = _POSITION.pack(*position)
        after = bisect_right(self._keys, packed)
        if after:
            block = self._blocks[self._keys[after - 1]]
            number = block.number_of(packed)
            if number < len(block.stale) and block.entry(number)[:2] == position:
                return block, number
        return None

    def expected(self, position: Position) -> Expected | None:
        found = self._find(position)
        if found is None and not self._is_listed:  # a block's key is usually the position of its first record
            self._fetch(_POSITION.pack(*position))
            found = self._find(position)
        return None if found is None else Expected(*found[0].entry(found[1]))

    def mark_found(self, expected: Expected) -> bool:
        """False if it was found before."""
        found = self._find(expected.position)
        assert found is not None
        block, number = found
        is_new, block.stale[number] = not block.stale[number], 1
        return is_new

    def not_found(self) -> Iterator[Expected]:
        """In order. These records are lost, or were removed by a compaction."""
        for block in map(self._blocks.__getitem__, self._keys):
            yield from (Expected(*block.entry(number)) for number, found in enumerate(block.stale) if not found)
