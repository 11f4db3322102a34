"""Reads all keys of a range in pages of a bounded size in bytes.

A Range can limit only the number of keys, and the values read so far say nothing about the next ones. So the client
discards a response whose length prefix is too large, and asks for fewer keys.
"""

from __future__ import annotations

from collections import deque
from dataclasses import replace
from typing import Final

from trimaran.api.errors import ApiError, StatusCode
from trimaran.api.keyrange import KeyRange
from trimaran_client.calls.backend import Backend
from trimaran_client.data.requests import Get
from trimaran_client.data.values import KeyValue, RangePage, StoreReplaced

#: Pages aim at this size. The first is short, because values may have megabytes.
PAGE_BYTES: Final = 4 * 1024 * 1024
_FIRST_PAGE_KEYS: Final = 16
#: The server builds a page even if the client discards it.
_PAGE_KEYS_MAX: Final = 1_000
#: Only a page with a single key may be larger.
_PAGE_BYTES_MAX: Final = 2 * PAGE_BYTES
#: A page of 1,000 keys shrinks to one key in three steps.
_SHRINK_FACTOR: Final = 16
_GROWTH_FACTOR: Final = 4


class _PageReader:
    """Reads consecutive pages, and chooses their number of keys."""

    def __init__(self, backend: Backend, first_keys: int, keys_max: int) -> None:
        self._backend = backend
        self._limit = first_keys
        self._keys_max = keys_max
        #: The number of unread keys of the last discarded page. Pages do not grow among them.
        self._suspect_keys = 0

    async def read(self, request: Get) -> RangePage:
        while True:
            bytes_max = _PAGE_BYTES_MAX if self._limit > 1 else 0
            try:
                page = await self._backend.range(replace(request, limit=self._limit, response_bytes_max=bytes_max))
            except ApiError as error:
                if self._limit == 1 or not _is_too_large(error):
                    raise
                self._suspect_keys = self._limit
                self._limit = max(1, self._limit // _SHRINK_FACTOR)
            else:
                if page.more:
                    self._adapt(page)
                return page

    def _adapt(self, page: RangePage) -> None:
        self._suspect_keys = max(0, self._suspect_keys - len(page))
        size = sum(len(kv.key) + len(kv.value) for kv in page)
        fitting = PAGE_BYTES * len(page) // max(1, size)
        grown = self._limit if self._suspect_keys else _GROWTH_FACTOR * self._limit
        self._limit = max(1, min(fitting, grown, self._keys_max))


def _is_too_large(error: ApiError) -> bool:
    """Whether a message exceeded a limit of the client or the server. Other limits have the same code."""
    return error.code is StatusCode.RESOURCE_EXHAUSTED and "larger than max" in error.text


class Scan:
    """An async iterator. Not a generator, because a generator would have to be closed after a `break`.

    `revision` is the revision that is read. If none was given, it is 0 until the first page has arrived. A page has at
    most `page_size` keys, and fewer if the values are large.
    """

    def __init__(self, backend: Backend, start: bytes, end: bytes, page_size: int, revision: int) -> None:
        if page_size <= 0:
            raise ValueError(f"page_size must be positive, got {page_size}")
        self.revision = revision
        self._reader = _PageReader(backend, page_size, page_size)
        self._start = start
        self._end = end
        self._page: deque[KeyValue] = deque()
        self._more = True
        self._backend = backend
        #: The generation of the store from which the first page came.
        self._generation: int | None = None

    def __aiter__(self) -> Scan:
        return self

    async def __anext__(self) -> KeyValue:
        if not self._page and self._more:
            await self._read()
        if not self._page:
            raise StopAsyncIteration
        return self._page.popleft()

    async def _read(self) -> None:
        page = await self._reader.read(Get(self._start, self._end, revision=self.revision))
        check_same_store(self)
        self._generation = self._backend.generation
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
        self._reader = _PageReader(backend, _FIRST_PAGE_KEYS, _PAGE_KEYS_MAX)
        self._start: bytes | None = keys.start
        self._end = keys.end or None
        self._keys_only = keys_only

    async def next_page(self) -> list[KeyValue]:
        """Empty at the end."""
        if self._start is None:
            return []
        page = await self._reader.read(Get(self._start, self._end, revision=self.revision, keys_only=self._keys_only))
        self.store_revision = page.revision
        self._start = page.kvs[-1].key + b"\0" if page.more else None
        return list(page.kvs)

    def skip_to(self, key: bytes) -> None:
        if self._start is not None:
            self._start = max(self._start, key)


def check_same_store(scan: Scan) -> None:
    """Raises StoreReplaced if its earlier pages came from another store."""
    if scan._generation not in (None, scan._backend.generation):
        raise StoreReplaced(0)


async def rest_of_page(scan: Scan) -> list[KeyValue]:
    """The rest of the current page, or the whole next page. Raises StopAsyncIteration at the end."""
    page = [await anext(scan), *scan._page]
    scan._page.clear()
    return page
