"""The history of a range of keys: a watch from an old revision that ends at the present.

A progress response shows that a watch has caught up, but etcd before 3.4.25 and 3.5.8 sends it immediately, and some
later releases drop the request while the watch is behind. So for a server that may be etcd, progress is only requested
once etcd would have caught up: after a batch that is not full, or after its sync loop has had time to run and sent nothing.
Source: etcd server/storage/mvcc/watchable_store.go (syncWatchers), watcher_group.go (watchBatchMaxRevs).
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from datetime import datetime
from itertools import groupby
from operator import attrgetter
from typing import Final

import anyio

from trimaran_client.calls.backend import Backend
from trimaran_client.calls.watching import Watch
from trimaran_client.data.requests import Get, WatchFrom, fresh
from trimaran_client.data.values import Event, StoreReplaced, WatchBatch, WatchCompacted
from trimaran_client.life.lifetime import Lifetime
from trimaran_client.undo import times
from trimaran_client.undo.times import TimeLike

#: etcd sends a watch that is behind up to 1,000 revisions at a time. A resumed watch may drop the first one.
_FULL_BATCH_REVISIONS: Final = 999
#: Three periods of etcd's sync loop.
_SILENCE_S: Final = 0.3
#: The first silence may be that of a connection that is being replaced.
_SILENCES: Final = 2


@dataclass(frozen=True, slots=True)
class Change:
    """The events of one revision. `time` is the second in which it was made, in UTC; None if that is unknown."""

    revision: int
    time: datetime | None
    events: tuple[Event, ...]


class Replay:
    """The events of an entered watch up to the revision `last`, which the member must have reached."""

    def __init__(self, backend: Backend, key: bytes, watch: Watch, last: int, *, trusts_progress: bool) -> None:
        self._backend = backend
        self._key = key
        self._watch = watch
        self._last = last
        self._trusts_progress = trusts_progress
        self._silences_left = 0 if trusts_progress else _SILENCES

    async def next_events(self) -> list[Event]:
        """The events of one or more whole revisions; none at the end. Raises WatchCompacted."""
        while self._watch.next_revision <= self._last:
            resume_at = self._watch.next_revision
            batch = await self._receive()
            if batch.events:
                is_full = len({event.revision for event in batch.events}) >= _FULL_BATCH_REVISIONS
                self._silences_left = _SILENCES if is_full and not self._trusts_progress else 0
                return [event for event in batch.events if event.revision <= self._last]
            if self._silences_left:  # the response to a request from before a full batch
                self._watch.next_revision = resume_at
        return []

    async def _receive(self) -> WatchBatch:
        while True:
            if not self._silences_left:
                await self._watch.request_progress()
            with anyio.move_on_after(_SILENCE_S):
                return await self._watch.next_batch()
            if self._silences_left:
                # etcd creates a watch only between two passes of its sync loop, however long a pass takes.
                async with Watch(self._backend, WatchFrom(self._key)):
                    self._silences_left -= 1


class History:
    """The changes of some keys, oldest first, up to the moment when its block was entered.

    Attributes:
        first_revision, last_revision: the revisions that it covers; 0 until the block is entered.
    """

    _watch: Watch
    _replay: Replay

    def __init__(
        self, backend: Backend, key: bytes, end: bytes | None, since: TimeLike | None, start_revision: int
    ) -> None:
        if since is not None and start_revision:
            raise ValueError("pass either `since` or `start_revision`, not both")
        if start_revision < 0:
            raise ValueError(f"start_revision must not be negative, got {start_revision}")
        self.first_revision = self.last_revision = 0
        self._backend = backend
        self._key = key
        self._end = end
        self._since = since
        self._start_revision = start_revision
        self._has_times = False
        self._lifetime = Lifetime("history", "client.history(...)")
        self._events: list[Event] = []
        self._changes: deque[Change] = deque()

    async def __aenter__(self) -> History:
        with self._lifetime.opening():
            await self._begin()
        return self

    async def _begin(self) -> None:
        backend, key = self._backend, self._key
        first = self._start_revision if self._since is None else await times.revision_at(backend, self._since) + 1
        last = (await backend.range(fresh(Get(key, count_only=True)))).revision
        clock = await times.ask_times(backend)
        if clock is not None and self._since is None:
            times.warn_if_ahead(clock)
        first = first or (await times.oldest_revision(backend, key) if clock is None else clock.oldest_revision)
        self.first_revision, self.last_revision = first, last
        self._has_times = clock is not None and clock.recording
        self._watch = await Watch(backend, WatchFrom(key, self._end, first)).__aenter__()
        self._replay = Replay(backend, key, self._watch, last, trusts_progress=clock is not None)

    async def __aexit__(self, *_: object) -> None:
        self._lifetime.close()
        await self._watch.__aexit__()

    def __aiter__(self) -> History:
        return self

    async def __anext__(self) -> Change:
        self._lifetime.check()
        if not self._changes:
            await self._read()
        if not self._changes:
            raise StopAsyncIteration
        return self._changes.popleft()

    async def _read(self) -> None:
        try:
            self._events = self._events or await self._replay.next_events()  # kept if the call for times fails
        except StoreReplaced:
            raise
        except WatchCompacted as error:
            raise await times.compaction_error(self._backend, self._key) from error
        grouped = {revision: tuple(events) for revision, events in groupby(self._events, attrgetter("revision"))}
        known = await times.known_times(self._backend, list(grouped)) if self._has_times else [None] * len(grouped)
        self._changes.extend(map(Change, grouped, known, grouped.values()))
        self._events = []


async def arrived_changes(history: History) -> list[Change]:
    """All changes that have arrived, at least one. Raises StopAsyncIteration at the end."""
    page = [await anext(history), *history._changes]
    history._changes.clear()
    return page
