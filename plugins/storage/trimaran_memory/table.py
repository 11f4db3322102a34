"""Rows in the order of their keys, in pages that never change. A copy of a table shares the pages.

A row is a tuple that begins with the fields of its key. Pages are tuples too: the garbage collector stops tracking both.
Invariants: no page is empty, and none has more than PAGE_ROWS rows.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator
from itertools import chain
from operator import itemgetter
from typing import Any, Final

Row = tuple[Any, ...]

#: Changing one row copies its page.
PAGE_ROWS: Final = 64
_LAST: Final = itemgetter(-1)


class Table:
    __slots__ = ("pages",)

    def __init__(self) -> None:
        self.pages: list[tuple[Row, ...]] = []

    def copy(self) -> Table:
        copy = Table()
        copy.pages = self.pages.copy()
        return copy

    def get(self, key: Row) -> Row | None:
        number, at = self._find(key)
        return self._row(number, at, key)

    def rows(self) -> Iterator[Row]:
        return chain.from_iterable(self.pages)

    def rows_from(self, key: Row, limit: int) -> list[Row]:
        """Up to `limit` rows with this key or a higher one."""
        number, at = self._find(key)
        found: list[Row] = []
        while number < len(self.pages) and len(found) < limit:
            found.extend(self.pages[number][at : at + limit - len(found)])
            number, at = number + 1, 0
        return found

    def ends_before(self, key: Row) -> bool:
        return not self.pages or self.pages[-1][-1] < key

    def extend(self, rows: list[Row]) -> None:
        """Add ascending rows after the last one. The cost does not depend on the size of the table."""
        if self.pages:
            rows = [*self.pages.pop(), *rows]
        for start in range(0, len(rows), PAGE_ROWS):
            self.pages.append(tuple(rows[start : start + PAGE_ROWS]))

    def set(self, key: Row, row: Row | None) -> Row | None:
        """Set the row with this key, or delete it (None). Returns the row that was there."""
        new = [] if row is None else [row]
        number, at = self._find(key)
        if number == len(self.pages):
            self.extend(new)
            return None
        former = self._row(number, at, key)
        page = list(self.pages[number])
        page[at : at if former is None else at + 1] = new
        self._replace(number, page)
        return former

    def _replace(self, number: int, page: list[Row]) -> None:
        """A small page is joined to a neighbour, and one that is too large is split."""
        pages = self.pages
        if len(page) < PAGE_ROWS // 4:
            if number + 1 < len(pages):
                page.extend(pages.pop(number + 1))
            elif number:
                number -= 1
                page = [*pages.pop(number), *page]
        if len(page) > PAGE_ROWS:
            half = len(page) // 2
            pages[number : number + 1] = [tuple(page[:half]), tuple(page[half:])]
        elif page:
            pages[number] = tuple(page)
        else:
            del pages[number]

    def _find(self, key: Row) -> tuple[int, int]:
        """The page of the first row with this key or a higher one, and its place there. A key sorts before its row."""
        number = bisect_left(self.pages, key, key=_LAST)
        return number, bisect_left(self.pages[number], key) if number < len(self.pages) else 0

    def _row(self, number: int, at: int, key: Row) -> Row | None:
        if number == len(self.pages):
            return None
        row = self.pages[number][at]
        return row if row[: len(key)] == key else None
