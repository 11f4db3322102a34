"""Tracks what must stop before its client closes: background/worker.py, locks/spare_leases.py and open blocks."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from datetime import timedelta
from typing import Final, Protocol

import anyio

from trimaran_client.closed import ClientClosed, running_loop
from trimaran_client.durations import seconds
from trimaran_client.forking import Process
from trimaran_client.holders import Holders
from trimaran_client.in_progress import POLL_S, Doer, Work, in_progress
from trimaran_client.log_relay import LOG
from trimaran_client.tasks import task_identity, wait_uninterrupted
from trimaran_client.timeouts import GRACE_S

#: How long a closing client lets a run continue by default. Docker allows 10 s for the whole shutdown.
DRAIN_S: Final = 5.0


def checked_stop_timeout(stop_timeout_s: float | timedelta | None) -> float | None:
    if (limit_s := seconds(stop_timeout_s)) is not None and not (isinstance(limit_s, int | float) and limit_s >= 0):
        raise ValueError(f"stop_timeout_s must be 0 or more seconds, got {stop_timeout_s!r}")
    return limit_s


def drain_limit_s(stop_timeout_s: float | None) -> float:
    return DRAIN_S if stop_timeout_s is None else stop_timeout_s


class Stoppable(Protocol):
    ended: anyio.Event

    @property
    def drain_s(self) -> float:
        """The time between `request_stop` and `interrupt`."""
        ...

    def request_stop(self) -> None: ...
    def interrupt(self) -> None: ...


CURRENT_WORKER: Final[ContextVar[Stoppable | None]] = ContextVar("CURRENT_WORKER", default=None)


def _is_working(doer: Doer) -> bool:
    return any(work.doer.identity in (doer.identity, CURRENT_WORKER.get()) for work in in_progress().all())


class Workers:
    """The workers of one client. Each method applies to those in the caller's process and event loop."""

    def __init__(self) -> None:
        self._places: dict[Stoppable, tuple[Process, object]] = {}
        #: The loops in which the client is closing: one entry for each open `closing` block.
        self._closing: list[object] = []
        #: The threads or tasks that wait for the client to close, and so cannot finish their jobs.
        self.closers: list[object] = []
        self.holders = Holders()

    def add(self, worker: Stoppable) -> None:
        self._places[worker] = Process.current, running_loop()

    def discard(self, worker: Stoppable) -> None:
        self._places.pop(worker, None)

    def check_not_inside(self) -> None:
        worker = CURRENT_WORKER.get()
        if worker and not worker.ended.is_set() and Process.current in self._places.get(worker, ()):
            raise RuntimeError(
                "a periodic job or consumer cannot close its own client, which waits for it: call its stop()"
            )

    @contextmanager
    def closing(self) -> Iterator[None]:
        """During the block, no idle task or thread of this loop gets a new job."""
        self._closing.append(loop := running_loop())
        try:
            yield
        finally:
            self._closing.remove(loop)

    def check_not_closing(self, doer: Doer) -> None:
        """Raises ClientClosed if the client is closing, unless `doer` is in a job, which may need to take another."""
        if doer.loop in self._closing and not _is_working(doer):
            raise ClientClosed

    def may_take(self, doer: Doer) -> bool:
        """Whether `doer` may take a job: if idle, not while the exit pauses it, and closing raises ClientClosed."""
        self.check_not_closing(doer)
        return not doer.is_paused or _is_working(doer)

    async def stop_all(self) -> None:
        """Let the workers' current runs end, and interrupt those that take too long."""
        ends_at = {worker: anyio.current_time() + worker.drain_s for worker in self._own()}
        for worker in ends_at:
            worker.request_stop()
        try:
            for worker in sorted(ends_at, key=ends_at.__getitem__):
                with anyio.CancelScope(deadline=ends_at[worker], shield=True):
                    await worker.ended.wait()
                worker.interrupt()
        finally:
            self._interrupt()

    async def drain(self) -> None:
        """Stop the workers, and give the open blocks of `take` and of locks the same time."""
        began = anyio.current_time() - in_progress().waited_s
        with self.closing():
            await self.stop_all()
            with anyio.CancelScope(shield=True):
                while any(anyio.current_time() < began + work.limit_s for work in self._blocks()):  # noqa: ASYNC110
                    await anyio.sleep(POLL_S)
        for work in self._blocks():
            LOG.warning("%s has not finished in time (stop_timeout_s), and will be delivered again", work.what)
        # Last, because a job may take locks, and a leader may have started the workers.
        ends_at = max(began + DRAIN_S, anyio.current_time() + GRACE_S)
        with self.closing():
            await self.holders.drain(ends_at, self.closers)

    def _blocks(self) -> list[Work]:
        ended = [] if (main := threading.main_thread()).is_alive() else [main]
        skipped = *ended, *self._places.copy(), *self.closers, task_identity()
        return [work for work in in_progress().all() if self._owns(work) and work.doer.identity not in skipped]

    def _owns(self, work: Work) -> bool:
        return work.owner is self and work.doer.loop == running_loop()

    async def finish(self, *, wait: bool) -> None:
        """Stop the workers; with `wait`, drain them first.

        Waits without a limit for a periodic function that does not stop, because its lock ends with the client.
        """
        try:
            if wait:
                await self.drain()
        finally:
            for key, work in in_progress().work.copy().items():
                if self._owns(work):
                    in_progress().work.pop(key, None)
            if self._places:
                await wait_uninterrupted(self._interrupt)

    def _interrupt(self) -> list[anyio.Event]:
        for worker in (workers := self._own()):
            worker.interrupt()
        return [worker.ended for worker in workers]

    def _own(self) -> list[Stoppable]:
        here = Process.current, running_loop()
        return [worker for worker, place in self._places.copy().items() if place == here]
