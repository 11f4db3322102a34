"""Scans, watches and kept-alive leases for threads."""

from __future__ import annotations

from datetime import timedelta
from functools import partial
from typing import Any

from trimaran_client.blocking.acquisitions import releasing
from trimaran_client.blocking.adapters import (
    Adapter,
    Forwarded,
    IteratorAdapter,
    PullingAdapter,
    blocking,
    deriving,
    is_lost,
    on_thread,
)
from trimaran_client.blocking.pulling import Pull, PullEvents, PullSeveral
from trimaran_client.calls.scanning import Scan, rest_of_page
from trimaran_client.calls.watching import Batches, Watch, next_steps
from trimaran_client.data.durations import seconds
from trimaran_client.data.values import Event, KeyValue, WatchBatch
from trimaran_client.leases.leasing import HeldLease
from trimaran_client.threads.portal import Portal


class BlockingScan(IteratorAdapter[KeyValue], Adapter[Scan]):
    def __init__(self, portal: Portal[Any], inner: Scan) -> None:
        super().__init__(portal, inner)
        self._items = PullSeveral(portal, partial(rest_of_page, inner))

    revision = Forwarded[int]()


class BlockingBatches(PullingAdapter[WatchBatch, Batches]):
    """The batches of a watch."""


class BlockingWatch(IteratorAdapter[Event], Adapter[Watch]):
    """Iterate over events or over `batches()`, but not over both. `next` and `next_batch` have a timeout."""

    def __init__(self, portal: Portal[Any], inner: Watch) -> None:
        super().__init__(portal, inner)
        self._events = PullEvents(portal, partial(next_steps, inner), inner.next_revision)
        self._items = self._events
        self._batches = Pull(portal, inner.next_batch)
        self._reads_events = False

    def _take(self, taken: list[tuple[Event, int]], timeout_s: float | None) -> Event:
        self._reads_events = True
        self._events.take(taken, timeout_s)
        return taken[0][0]

    @property
    def next_revision(self) -> int:
        if self._reads_events:  # the async watch is ahead, by the events that wait for a thread
            return self._events.next_revision
        return self._inner.next_revision

    def next_batch(self, timeout_s: float | timedelta | None = None) -> WatchBatch:
        """Raises TimeoutError after `timeout_s`, without losing a batch."""
        taken: list[WatchBatch] = []
        try:
            self._batches.take(taken, seconds(timeout_s))
            return taken[0]
        except BaseException:
            self._batches.put_back(taken)
            raise

    batches = deriving(Watch.batches, BlockingBatches)
    request_progress = blocking(Watch.request_progress)


class BlockingHeldLease(Adapter[HeldLease]):
    id = Forwarded[int]()
    ttl_s = Forwarded[int]()

    @property
    def lost(self) -> bool:
        return is_lost(self)

    wait_lost = blocking(HeldLease.wait_lost)
    check = on_thread(HeldLease.check)
    orphan = releasing(HeldLease.orphan)
