"""Reads all keys of a range in pages: a scan, with pages of a given length, and pages of a similar size in bytes."""

from __future__ import annotations

from collections import deque
from typing import Final

from trimaran.api.keyrange import KeyRange
from trimaran_client.backend import Backend
from trimaran_client.requests import Get
from trimaran_client.values import KeyValue

#: Pages aim at this size. The first is short, because values may have megabytes.
PAGE_BYTES: Final = 4 * 1024 * 1024
_FIRST_PAGE_KEYS: Final = 16
#: Large values may follow small ones.
_PAGE_KEYS_MAX: Final = 1_000


class Scan:
    """An async iterator. Not a generator, because a generator would have to be closed after a `break`.

    `revision` is the revision that is read. If none was given, it is 0 until the first page has arrived.
    """

    def __init__(self, backend: Backend, start: bytes, end: bytes, page_size: int, revision: int) -> None:
        if page_size <= 0:
            raise ValueError(f"page_size must be positive, got {page_size}")
        self.revision = revision
        self._backend = backend
        self._start = start
        self._end = end
        self._page_size = page_size
        self._page: deque[KeyValue] = deque()
        self._more = True

    def __aiter__(self) -> Scan:
        return self

    async def __anext__(self) -> KeyValue:
        if not self._page and self._more:
            await self._read()
        if not self._page:
            raise StopAsyncIteration
        return self._page.popleft()

    async def next_page(self) -> list[KeyValue]:
        """The rest of the current page, or the whole next page. Raises StopAsyncIteration at the end."""
        page = [await self.__anext__(), *self._page]
        self._page.clear()
        return page

    async def _read(self) -> None:
        page = await self._backend.range(Get(self._start, self._end, self._page_size, self.revision))
        self.revision = self.revision or page.revision
        self._page.extend(page.kvs)
        self._more = page.more
        if page.more:
            self._start = page.kvs[-1].key + b"\0"


class Pages:
    """With `revision` 0, each page is read at the newest revision. `store_revision` is that of the last response."""

    def __init__(self, backend: Backend, keys: KeyRange, *, revision: int = 0, keys_only: bool = False) -> None:
        self.revision = revision
        self.store_revision = 0
        self._backend = backend
        self._start: bytes | None = keys.start
        self._end = keys.end or None
        self._keys_only = keys_only
        self._limit = _FIRST_PAGE_KEYS

    async def next_page(self) -> list[KeyValue]:
        """Empty at the end."""
        if self._start is None:
            return []
        request = Get(self._start, self._end, self._limit, self.revision, keys_only=self._keys_only)
        page = await self._backend.range(request)
        self.store_revision = page.revision
        self._start = page.kvs[-1].key + b"\0" if page.more else None
        if page.more:
            fitting = PAGE_BYTES * len(page) // sum(len(kv.key) + len(kv.value) for kv in page)
            self._limit = max(1, min(fitting, 4 * self._limit, _PAGE_KEYS_MAX))
        return list(page.kvs)
