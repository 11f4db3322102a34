"""Reads the rows of an LMDB file without LMDB, which trusts every page and crashes on a damaged one.

Walks the trees of the newest transaction, and skips pages and nodes that are invalid. It verifies no row.
Source: mdb.c of LMDB 0.9 (MDB_page, MDB_node, MDB_db, MDB_meta), on a 64-bit machine.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Iterator
from contextlib import contextmanager
from mmap import ACCESS_READ, mmap
from pathlib import Path
from struct import Struct
from typing import Final

from trimaran.file_status import exists
from trimaran.hooks.storage import StorageCorruptError

#: Its number, its flags, and the end of its node offsets.
_PAGE: Final = Struct("=Q2xHH2x")
#: The size of its data or the low bits of its child's number, its flags, and the size of its key.
_NODE: Final = Struct("=IHH")
#: The number of rows, and the root page.
_TABLE: Final = Struct("=32xQQ")
#: The magic number, the root page of the main table, and the transaction's ID.
_META: Final = Struct("=16xI20x48x40xQ8xQ")
_NUMBER: Final = Struct("=Q")
_MAGIC: Final = 0xBEEFC0DE
_BRANCH, _LEAF = 1, 2
_HAS_OVERFLOW: Final = 1
_NO_PAGE: Final = (1 << 64) - 1
_PAGE_SIZES: Final = (4096, 8192, 16384, 32768)

Row = tuple[bytes, bytes]


class LmdbRows:
    """Raises StorageCorruptError if no table can be found. `skipped` counts the invalid pages and nodes so far."""

    def __init__(self, path: Path, data: mmap) -> None:
        self.skipped = 0
        self._path = path
        self._data = data
        self._page_bytes = next((size for size in _PAGE_SIZES if self._has_pages_of(size)), _PAGE_SIZES[0])
        metas = [_META.unpack_from(data, at) for at in (0, self._page_bytes) if at + _META.size <= len(data)]
        for magic, root, _ in sorted(metas, key=lambda meta: meta[2], reverse=True):
            rows = self._walk(root) if magic == _MAGIC else ()
            self._tables = {name: _TABLE.unpack(value) for name, value in rows if len(value) == _TABLE.size}
            if len(self._tables) > 1:
                return
        raise StorageCorruptError(f"{path}: its tables cannot be found")

    def _has_pages_of(self, size: int) -> bool:
        return any(self._data[n * size : n * size + _NUMBER.size] == _NUMBER.pack(n) for n in (1, 2, 3))

    def count(self, table: str) -> int:
        """The number of rows that the table should have. Raises StorageCorruptError."""
        return self._table(table)[0]

    def rows(self, table: str) -> Iterator[Row]:
        """Raises StorageCorruptError."""
        return self._walk(self._table(table)[1])

    def leaf_rows(self) -> Iterator[Row]:
        """The rows of the leaf pages of every table and transaction, including those below a damaged branch page."""
        for number in range(len(self._data) // self._page_bytes):
            if _PAGE.unpack_from(self._data, number * self._page_bytes)[:2] == (number, _LEAF):
                yield from self._walk(number)

    def _table(self, name: str) -> tuple[int, int]:
        if name.encode() not in self._tables:
            raise StorageCorruptError(f"{self._path}: the table {name} is missing")
        count, root = self._tables[name.encode()]
        return count, root

    def _walk(self, root: int) -> Iterator[Row]:
        waiting, seen = [] if root == _NO_PAGE else [root], set[int]()
        while waiting:
            number = waiting.pop()
            page = b"" if number in seen else self._bytes(number * self._page_bytes, self._page_bytes)
            seen.add(number)
            own, flags, end = _PAGE.unpack_from(page) if page else (_NO_PAGE, 0, 0)
            if own != number or flags not in (_BRANCH, _LEAF) or not _PAGE.size < end <= len(page):
                self.skipped += 1
                continue
            offsets = struct.unpack_from(f"={(end - _PAGE.size) // 2}H", page, _PAGE.size)
            nodes = [at for at in offsets if _PAGE.size < at <= len(page) - _NODE.size]
            self.skipped += len(offsets) - len(nodes)
            if flags == _BRANCH:
                waiting += [low | high << 32 for low, high, _ in (_NODE.unpack_from(page, at) for at in nodes[::-1])]
            else:
                yield from (self._row(page, at) for at in nodes)

    def _row(self, page: bytes, at: int) -> Row:
        size, flags, key_bytes = _NODE.unpack_from(page, at)
        start = at + _NODE.size + key_bytes
        key = page[at + _NODE.size : start]
        if flags & _HAS_OVERFLOW and start + _NUMBER.size <= len(page):
            return key, self._bytes(_NUMBER.unpack_from(page, start)[0] * self._page_bytes + _PAGE.size, size)
        return key, page[start : start + size]

    def _bytes(self, start: int, size: int) -> bytes:
        return self._data[start : start + size] if start + size <= len(self._data) else b""


@contextmanager
def open_rows(folder: Path, kind: str) -> Iterator[LmdbRows]:
    """The newest file of the store `kind`: "log" or "state". Raises StorageCorruptError, OSError."""
    matches = (re.fullmatch(rf"{kind}-(\d+)\.mdb", path.name) for path in folder.iterdir())
    path = folder / f"{kind}-{max((int(match[1]) for match in matches if match), default=1)}.mdb"
    if not exists(path) or not path.stat().st_size:
        raise StorageCorruptError(f"{path} is missing or empty")
    with path.open("rb") as file, mmap(file.fileno(), 0, access=ACCESS_READ) as data:
        yield LmdbRows(path, data)
