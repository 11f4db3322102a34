"""Reads one level of the keys under a prefix, at one revision, skipping over each folder.

A Range counts all keys up to its end, whatever its limit, and etcd does so by walking its index. If each request ended
at the end of the prefix, that would cost children times descendants. So after a large count, the next requests cover
only the names that share one more byte with the last child, until those are exhausted.
Invariant: there are at most two requests for each child, plus one.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from trimaran.api.keyrange import END_OF_KEYS, prefix_end, prefix_range
from trimaran_client.calls.backend import Backend
from trimaran_client.data.requests import Get

_PAGE_KEYS_MIN: Final = 16
_PAGE_KEYS_MAX: Final = 1_000
#: A page asks for this many keys for each child of the previous one.
_KEYS_PER_CHILD: Final = 4
#: Counting fewer keys is not worth another request.
_COUNT_MAX: Final = 2_000


class Child(NamedTuple):
    """A whole key, or a folder: the beginning of some keys, up to and including a separator."""

    name: bytes
    is_folder: bool


class Children:
    """If `revision` is 0, the first response sets it."""

    def __init__(self, backend: Backend, prefix: bytes, separator: bytes, revision: int = 0) -> None:
        self.revision = revision
        self._backend = backend
        self._prefix = prefix
        self._separator = separator
        self._start: bytes | None = prefix_range(prefix).start
        #: The next request ends where the keys with this prefix end.
        self._window = prefix
        self._limit = _PAGE_KEYS_MIN

    async def next_page(self) -> list[Child]:
        """In key order; empty at the end."""
        while self._start is not None:
            if children := await self._read(self._start):
                return children
        return []

    async def _read(self, start: bytes) -> list[Child]:
        end = prefix_end(self._window)
        page = await self._backend.range(Get(start, end, self._limit, self.revision, keys_only=True))
        self.revision = self.revision or page.revision
        children = list(dict.fromkeys(self._child_of(kv.key) for kv in page))
        if page.more:
            last = children[-1]
            self._limit = max(_PAGE_KEYS_MIN, min(_KEYS_PER_CHILD * len(children), _PAGE_KEYS_MAX))
            if page.count > _COUNT_MAX:
                self._window = last.name[: len(self._window) + 1]
            end = prefix_end(last.name) if last.is_folder else last.name + b"\0"
        self._continue_at(end)
        return children

    def _continue_at(self, start: bytes) -> None:
        self._start = start if start != END_OF_KEYS and start.startswith(self._prefix) else None
        while not start.startswith(self._window):
            self._window = self._window[:-1]

    def _child_of(self, key: bytes) -> Child:
        found = key.find(self._separator, len(self._prefix))
        return Child(key, False) if found < 0 else Child(key[: found + len(self._separator)], True)
