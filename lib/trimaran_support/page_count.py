"""Estimates the size of a B-tree that is filled in key order, for a storage backend's `install_bytes`."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

_HEADER_BYTES = 16
#: Inner pages, the kernel's checksums and the headers in a WAL together add less than one page to this many.
_PAGES_PER_EXTRA = 25
_PAIR_BYTES = 32


class PageCount:
    """A row that does not fit into the rest of a leaf page begins the next one."""

    def __init__(self, page_bytes: int) -> None:
        self._page_bytes = page_bytes
        self._pages = self._left_bytes = 0

    def add(self, leaf_bytes: int, overflow_pages: int = 0) -> None:
        if leaf_bytes > self._left_bytes:
            self._pages, self._left_bytes = self._pages + 1, self._page_bytes - _HEADER_BYTES
        self._left_bytes -= leaf_bytes
        self._pages += overflow_pages

    def add_buckets(self, buckets: Mapping[str, Iterable[tuple[bytes, bytes]]]) -> None:
        """Pairs are few, so this is generous: their pages are half full, and all but small ones overflow."""
        leaf_bytes_max = self._page_bytes // 5
        for bucket, pairs in buckets.items():
            for key, value in pairs:
                size = len(bucket) + len(key) + len(value) + _PAIR_BYTES
                self.add(2 * min(size, leaf_bytes_max), 0 if size < leaf_bytes_max else size // self._page_bytes + 1)

    @property
    def size_bytes(self) -> int:
        return (self._pages + self._pages // _PAGES_PER_EXTRA) * self._page_bytes
