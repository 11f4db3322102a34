"""The keys of a range that were deleted after a revert's preview.

Only the history shows that a missing key was created and deleted again; a transaction's comparison cannot.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import anyio

from trimaran.api.keyrange import KeyRange
from trimaran_client.calls.backend import Backend
from trimaran_client.calls.watching import Watch
from trimaran_client.data.requests import Get, WatchFrom, fresh
from trimaran_client.data.values import Event, EventKind, StoreReplaced, WatchCompacted
from trimaran_client.process.log_relay import LOG
from trimaran_client.undo.errors import HistoryCompacted
from trimaran_client.undo.history import History

_SILENCE_S: Final = 1.0


async def current_revision(backend: Backend, keys: KeyRange) -> int:
    return (await backend.range(fresh(Get(keys.start, count_only=True)))).revision


class Deletions:
    """`keys` has those that are known so far. `has_gap` is set if some of the history was compacted before it was read."""

    def __init__(self, backend: Backend, watched: KeyRange, after_revision: int) -> None:
        self.keys: set[bytes] = set()
        self.has_gap = False
        self._backend = backend
        self._range = watched
        self._next = after_revision + 1
        self._watch: Watch | None = None

    async def catch_up(self) -> None:
        """Read the history up to the present."""
        start, end = self._range
        while self._next <= await current_revision(self._backend, self._range):
            try:
                async with History(self._backend, start, end or None, None, self._next) as history:
                    async for change in history:
                        self._note(change.events)
            except HistoryCompacted as error:
                self._skip_to(error.oldest_revision)
            else:
                self._next = history.last_revision + 1
                return

    async def follow_to(self, own_revision: int) -> None:
        """Read the history before a write of the revert, whose events mark the end. It is free without other writers."""
        if self._watch is None and self._next == own_revision:
            self._next += 1
        while self._next <= own_revision:
            try:
                event = await self._next_event()
            except StoreReplaced:
                raise
            except WatchCompacted as error:
                await self.aclose()
                self._skip_to(error.compact_revision)
                if self._next == own_revision:  # etcd 3.4 omits a delete at the compacted revision
                    self._next += 1
                continue
            if event.revision >= own_revision:
                self._next = own_revision + 1
            elif event.revision >= self._next:
                self._note([event])

    async def aclose(self) -> None:
        watch, self._watch = self._watch, None
        if watch is not None:
            await watch.__aexit__(None, None, None)

    async def _next_event(self) -> Event:
        if self._watch is None:
            request = WatchFrom(self._range.start, self._range.end or None, self._next)
            self._watch = await Watch(self._backend, request).__aenter__()
        while True:
            with anyio.move_on_after(_SILENCE_S):
                return await anext(self._watch)
            await current_revision(self._backend, self._range)  # a watch would wait for a lost cluster forever

    def _note(self, events: Iterable[Event]) -> None:
        self.keys.update(event.kv.key for event in events if event.kind is EventKind.DELETE)

    def _skip_to(self, oldest_revision: int) -> None:
        if not self.has_gap:
            LOG.warning(
                "the history after the preview was compacted: deletes before revision %d are unknown", oldest_revision
            )
        self._next, self.has_gap = max(self._next + 1, oldest_revision), True
