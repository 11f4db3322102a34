"""A scan: reads all keys of a range in pages, at one revision."""

from __future__ import annotations

from collections import deque

from trimaran_client.backend import Backend
from trimaran_client.requests import Get
from trimaran_client.values import KeyValue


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
