"""Finds the records in the leaf pages of a SQLite state, for when the pages that lead to them are damaged.

It reads every page of the file, but not the WAL. It verifies nothing, and may find records that were deleted.
Source: https://www.sqlite.org/fileformat.html (1.5 to 1.7, 2.1).
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from contextlib import suppress
from mmap import ACCESS_READ, mmap
from pathlib import Path
from typing import Final

from trimaran.mvcc.revision import Revision
from trimaran_cli.salvage.report import DAMAGE
from trimaran_sqlite.schema import STATE, SUB_BITS, SUB_MAX

PAGE_SIZE: Final = slice(16, 18)
OLDER_PAGE_BYTES: Final = 4096
FREE_LIST: Final = slice(32, 36)
_TABLE_LEAF: Final = 0x0D
_CELLS_AT: Final = 8
#: By serial type, from NULL to the constant 1.
_NUMBER_BYTES: Final = (0, 1, 2, 3, 4, 6, 8, 8, 0, 0)
_ONE, _FIRST_BLOB = 9, 12


def leaf_records(path: Path) -> Iterator[Revision]:
    if not path.stat().st_size:
        return
    with path.open("rb") as file, mmap(file.fileno(), 0, access=ACCESS_READ) as data:
        pages = _Pages(data)
        for number in sorted(set(range(2, pages.count + 1)) - pages.free()):
            page = pages.page(number)
            cells = min(int.from_bytes(page[3:5]), (len(page) - _CELLS_AT) // 2) if page[0] == _TABLE_LEAF else 0
            for at in struct.unpack_from(f">{cells}H", page, _CELLS_AT):
                with suppress(*DAMAGE):  # a row of the schema, or a record that will be reported as missing
                    yield _record(*pages.cell(page, at))


class _Pages:
    def __init__(self, data: mmap) -> None:
        self._data = data
        self._size = OLDER_PAGE_BYTES if int.from_bytes(data[PAGE_SIZE]) == OLDER_PAGE_BYTES else STATE.page_bytes
        self.count = len(data) // self._size

    def page(self, number: int) -> bytes:
        if not 0 < number <= self.count:
            raise ValueError(f"page {number} is outside the file")
        return self._data[(number - 1) * self._size : number * self._size]

    def free(self) -> set[int]:
        free, trunk = set[int](), int.from_bytes(self._data[FREE_LIST])
        while 0 < trunk <= self.count and trunk not in free:
            following, count, *leaves = struct.unpack(f">{self._size // 4}I", self.page(trunk))
            free.update((trunk, *leaves[:count]))
            trunk = following
        return free

    def cell(self, page: bytes, at: int) -> tuple[int, bytes]:
        """The rowid and the payload, with the part in overflow pages."""
        size, at = _varint(page, at)
        rowid, at = _varint(page, at)
        most, least = self._size - 35, (self._size - 12) * 32 // 255 - 23
        if size <= most:
            return rowid, page[at : at + size]
        if size > len(self._data):
            raise ValueError(f"a row of {size} bytes")
        local = least + (size - least) % (self._size - 4)
        local = local if local <= most else least
        payload, following = bytearray(page[at : at + local]), page[at + local : at + local + 4]
        while len(payload) < size:
            overflow = self.page(int.from_bytes(following))
            following = overflow[:4]
            payload += overflow[4:]
        return rowid, bytes(payload[:size])


def _varint(data: bytes, at: int) -> tuple[int, int]:
    value = 0
    for end in range(at, at + 8):
        value = value << 7 | data[end] & 0x7F
        if data[end] < 0x80:
            return value, end + 1
    return value << 8 | data[at + 8], at + 9


def _record(rowid: int, payload: bytes) -> Revision:
    header_end, at = _varint(payload, 0)
    start, numbers, blobs = header_end, list[int](), list[bytes]()
    while at < header_end:
        kind, at = _varint(payload, at)
        end = start + (_NUMBER_BYTES[kind] if kind < _FIRST_BLOB else (kind - _FIRST_BLOB) // 2)
        if kind < _FIRST_BLOB:
            numbers.append(1 if kind == _ONE else int.from_bytes(payload[start:end], signed=True))
        else:
            blobs.append(payload[start:end])
        start = end
    (_, created, version, lease, tombstone), (key, wire) = numbers, blobs
    return Revision(rowid >> SUB_BITS, rowid & SUB_MAX, key, created, version, lease, tombstone == 1, wire)
