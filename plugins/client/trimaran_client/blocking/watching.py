"""Scans, watches and kept-alive leases for threads."""

from __future__ import annotations

import threading
from typing import Any

from trimaran_client.blocking.adapters import Adapter, IteratorAdapter, blocking, deriving, is_lost, on_thread
from trimaran_client.blocking.pulling import Pull, PullSeveral
from trimaran_client.blocking.waiting import deadline_after, left_until
from trimaran_client.leasing import HeldLease
from trimaran_client.portal import Portal
from trimaran_client.scanning import Scan
from trimaran_client.values import Event, KeyValue, WatchBatch
from trimaran_client.watching import Batches, Watch


class BlockingScan(IteratorAdapter[KeyValue], Adapter[Scan]):
    def __init__(self, portal: Portal[Any], inner: Scan) -> None:
        super().__init__(portal, inner)
        self._items = PullSeveral(portal, inner.next_page)

    @property
    def revision(self) -> int:
        return self.inner.revision


class BlockingBatches(IteratorAdapter[WatchBatch], Adapter[Batches]):
    def __init__(self, portal: Portal[Any], inner: Batches) -> None:
        super().__init__(portal, inner)
        self._items = Pull(portal, inner.__anext__)


class BlockingWatch(IteratorAdapter[Event], Adapter[Watch]):
    """Iterate over events or over `batches()`, but not over both. `next` and `next_batch` have a timeout."""

    def __init__(self, portal: Portal[Any], inner: Watch) -> None:
        super().__init__(portal, inner)
        self._events = PullSeveral(portal, inner.next_steps)
        self._batches = Pull(portal, inner.next_batch)
        self._lock = threading.Lock()
        self._next_revision = 0

    def next(self, timeout_s: float | None = None) -> Event:
        deadline = deadline_after(timeout_s)
        self._resume_from(self.next_revision)  # from now on, it counts the events that threads have taken
        while True:
            try:
                event, next_revision = self._events.next(left_until(deadline))
            except TimeoutError:
                raise TimeoutError(f"no event within {timeout_s:g} s") from None
            self._resume_from(next_revision)
            if event is not None:
                return event

    def _resume_from(self, revision: int) -> None:
        with self._lock:
            self._next_revision = max(self._next_revision, revision)

    @property
    def next_revision(self) -> int:
        return self._next_revision or self.inner.next_revision

    def next_batch(self, timeout_s: float | None = None) -> WatchBatch:
        """Raises TimeoutError after `timeout_s`, without losing a batch."""
        return self._batches.next(timeout_s)

    batches = deriving(Watch.batches, BlockingBatches)
    request_progress = blocking(Watch.request_progress)


class BlockingHeldLease(Adapter[HeldLease]):
    @property
    def id(self) -> int:
        return self.inner.id

    @property
    def ttl_s(self) -> int:
        return self.inner.ttl_s

    @property
    def lost(self) -> bool:
        return is_lost(self)

    wait_lost = blocking(HeldLease.wait_lost)
    check = on_thread(HeldLease.check)
    orphan = blocking(HeldLease.orphan)
