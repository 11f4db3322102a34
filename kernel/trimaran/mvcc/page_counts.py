"""The counts of recent pages at older revisions, from which the count of a list's next page follows.

Every page includes the count of all remaining keys. For a revision that key_counts.py does not reach, that would visit them
all again. The count of a committed revision never changes, so the next page only subtracts the keys of the previous one.
"""

from __future__ import annotations

from typing import Final, NamedTuple

#: Lists that may be in progress at a time. Of more, some count their remaining keys again.
_LISTS_MAX: Final = 256
#: Longer bounds are not kept, so that requests cannot fill the memory.
_BOUNDS_BYTES_MAX: Final = 16 * 1024


class PageCount(NamedTuple):
    """[key, end) has `keys` keys at `revision`. An end of None is open."""

    key: bytes
    end: bytes | None
    revision: int
    keys: int


class PageCounts:
    def __init__(self) -> None:
        self._pages: list[PageCount] = []

    def previous(self, key: bytes, end: bytes | None, revision: int) -> PageCount | None:
        """The page of the same list that starts at `key`, or closest before it."""
        found: PageCount | None = None
        for page in self._pages:
            if (
                page.revision == revision
                and page.end == end
                and page.key <= key
                and (found is None or page.key > found.key)
            ):
                found = page
        return found

    def add(self, page: PageCount, previous: PageCount | None) -> None:
        """A list keeps only its latest page, so that a fast reader does not displace a slow one."""
        if len(page.key) + len(page.end or b"") > _BOUNDS_BYTES_MAX:
            return
        self._pages = [each for each in self._pages[1 - _LISTS_MAX :] if each is not previous]
        self._pages.append(page)
