"""What a client has running, and the order in which that ends when the client closes (`Life.close`).

A client has one `Life` for each process and event loop that uses it. Most have only one. A forked child, or a second
asyncio loop that calls an embedded node, gets its own, and closes only that.
"""

from __future__ import annotations

import asyncio
import sys
import threading
from collections.abc import Hashable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from datetime import timedelta
from math import inf
from typing import Final, Protocol
from weakref import WeakKeyDictionary

import anyio

from trimaran_client.data.durations import seconds
from trimaran_client.life.closed import ClientClosed
from trimaran_client.life.holders import Holders
from trimaran_client.life.in_progress import POLL_S, Doer, Work, in_progress
from trimaran_client.life.tasks import task_identity, wait_uninterrupted
from trimaran_client.life.timeouts import CLEAN_UP_S, GRACE_S
from trimaran_client.process.forking import Process
from trimaran_client.process.log_relay import LOG

#: How long a closing client lets a run continue by default. Docker allows 10 s for the whole shutdown.
DRAIN_S: Final = 5.0


def checked_stop_timeout(stop_timeout_s: float | timedelta | None) -> float | None:
    limit_s = seconds(stop_timeout_s)
    if limit_s is not None and not (isinstance(limit_s, int | float) and limit_s >= 0):
        raise ValueError(f"stop_timeout_s must be 0 or more seconds, got {stop_timeout_s!r}")
    return limit_s


def drain_limit_s(stop_timeout_s: float | None) -> float:
    return DRAIN_S if stop_timeout_s is None else stop_timeout_s


class Stoppable(Protocol):
    """A worker: a consumer, a periodic job, or the keeper of spare leases."""

    ended: anyio.Event
    life: Life

    @property
    def drain_s(self) -> float:
        """The time between `request_stop` and `interrupt`."""
        ...

    def request_stop(self) -> None: ...
    def interrupt(self) -> None: ...


CURRENT_WORKER: Final[ContextVar[Stoppable | None]] = ContextVar("CURRENT_WORKER", default=None)


class Awaited:
    """A task or a block that a closing client waits for, and cancels once its time is up (detached.py)."""

    def __init__(self, life: Life) -> None:
        self.ended = anyio.Event()
        self.scope = anyio.CancelScope(deadline=life.tasks_end_at)

    def stop_at(self, ends_at: float) -> None:
        self.scope.deadline = min(self.scope.deadline, ends_at)


class Life:
    """Everything that one client has running in one event loop of one process."""

    def __init__(self, lives: Lives) -> None:
        self.lives = lives
        self.process = Process.current
        #: An ordered set, like `tasks`.
        self.workers: dict[Stoppable, None] = {}
        self.holders = Holders()
        #: The worker that keeps spare leases (../locks/spare_leases.py), while there are any.
        self.lease_keeper: Stoppable | None = None
        #: By TTL: until when another use of a lease counts as following the last one quickly.
        self.busy_until: dict[int, float] = {}
        #: The detached tasks, and the blocks of `delaying_close`.
        self.tasks: dict[Awaited, None] = {}
        #: The tasks whose caller has stopped waiting for them. While there is one, no interrupted caller waits.
        self.overdue: set[Awaited] = set()
        #: The tasks that must run in order, because they concern the same lease or key.
        self.by_subject: dict[Hashable, list[Awaited]] = {}
        #: In the last stage of a close: when the tasks are cancelled, including those that start meanwhile.
        self.tasks_end_at = inf
        #: The number of running calls of `close` and `drain`.
        self._closes = 0
        #: The number of all such calls so far.
        self.closes_begun = 0

    # -- the stages of a close

    async def close(self, *, wait: bool = True) -> None:
        """Without `wait`, nothing gets time to finish. A cancellation of the caller skips neither of the last two stages."""
        with self._taking_no_jobs():
            try:
                try:
                    if wait:
                        await self.drain()
                finally:
                    await self._end_workers()
            finally:
                await self._end_tasks(CLEAN_UP_S if wait else 0)

    async def drain(self) -> None:
        """The first stages, during which the program's calls must still work. Can be repeated."""
        began = anyio.current_time() - in_progress().waited_s  # the exit may have used up a part of the time
        with self._taking_no_jobs():
            await self.stop_workers()
            await self._wait_for_jobs(began)
            # Last, because a job may take locks, and a leader may have started the workers.
            ends_at = max(began + DRAIN_S, anyio.current_time() + GRACE_S)
            await self.holders.drain(ends_at, self.lives.closers)

    async def stop_workers(self) -> None:
        """Let the workers' current runs end, and interrupt those that take too long."""
        ends_at = {worker: anyio.current_time() + worker.drain_s for worker in self.workers}
        for worker in ends_at:
            worker.request_stop()
        try:
            for worker in sorted(ends_at, key=ends_at.__getitem__):
                with anyio.CancelScope(deadline=ends_at[worker], shield=True):
                    await worker.ended.wait()
                worker.interrupt()
        finally:
            self._interrupt_workers()

    async def _wait_for_jobs(self, began: float) -> None:
        """Give the open blocks of `take` the same time as the workers."""
        jobs = self._open_jobs()
        with anyio.CancelScope(shield=True):
            while any(anyio.current_time() < began + job.limit_s for job in jobs):
                await anyio.sleep(POLL_S)
                jobs = self._open_jobs()
        for job in jobs:  # not read again: a thread may just be recording one that it will give back
            LOG.warning("%s has not finished in time (stop_timeout_s), and will be delivered again", job.what)

    async def _end_workers(self) -> None:
        """Waits without a limit for a periodic function that does not stop, because its lock ends with the client."""
        for key, work in in_progress().work.copy().items():
            if work.owner is self:  # the exit need not wait for it any more
                in_progress().work.pop(key, None)
        if self.workers:
            await wait_uninterrupted(self._interrupt_workers)

    async def _end_tasks(self, limit_s: float) -> None:
        if not self.tasks:
            return
        self.tasks_end_at = anyio.current_time() + limit_s
        for task in self.tasks:
            task.stop_at(self.tasks_end_at)
        try:
            await wait_uninterrupted(lambda: [task.ended for task in self.tasks])
        finally:
            self.tasks_end_at = inf

    def _interrupt_workers(self) -> list[anyio.Event]:
        workers = list(self.workers)
        for worker in workers:
            worker.interrupt()
        return [worker.ended for worker in workers]

    def _open_jobs(self) -> list[Work]:
        """The blocks of `take` that can still end: not those of a worker, nor of a thread or task that is closing."""
        skipped = [*self.workers, *self.lives.closers, task_identity()]
        if not threading.main_thread().is_alive():
            skipped.append(threading.main_thread())
        return [work for work in in_progress().all() if work.owner is self and work.doer.identity not in skipped]

    # -- taking jobs

    @contextmanager
    def _taking_no_jobs(self) -> Iterator[None]:
        self._closes += 1
        self.closes_begun += 1
        try:
            yield
        finally:
            self._closes -= 1

    @property
    def is_closing(self) -> bool:
        return self._closes > 0

    def check_not_closing(self, doer: Doer) -> None:
        """Raises ClientClosed if the client is closing. While it waits for jobs, a `doer` that is in one may take another."""
        has_stopped_waiting = self.holders.is_closed  # `Life.drain` sets this straight after `_wait_for_jobs`
        if has_stopped_waiting or (self.is_closing and not _is_working(doer)):
            raise ClientClosed

    def may_take(self, doer: Doer) -> bool:
        """Whether `doer` may take a job: if idle, not while the exit pauses it, and closing raises ClientClosed."""
        self.check_not_closing(doer)
        return not doer.is_paused or _is_working(doer)


def _is_working(doer: Doer) -> bool:
    return any(work.doer.identity in (doer.identity, CURRENT_WORKER.get()) for work in in_progress().all())


class Lives:
    """The lives of one client. Any thread may look one up, also in a signal handler, so this takes no lock."""

    def __init__(self) -> None:
        #: The threads or tasks that wait for the client to close, and so cannot finish their jobs.
        self.closers: list[object] = []
        # A loop is identified as by `running_loop`: under trio, by its thread's ID.
        self._under_trio: dict[object, dict[Process, Life]] = {}
        self._under_asyncio: WeakKeyDictionary[object, dict[Process, Life]] = WeakKeyDictionary()

    def here(self) -> Life:
        """That of the running loop. Raises RuntimeError outside a loop, where the caller must name one with `at`."""
        if (loop := asyncio._get_running_loop()) is not None:
            return self.at(loop)
        if "trio" in sys.modules and sys.modules["trio"].lowlevel.in_trio_run():
            return self.at(threading.get_ident())
        raise RuntimeError("an async client can be used only in a running asyncio or trio event loop")

    def at(self, loop: object) -> Life:
        """That of this loop. A forked child gets its own, although one of its threads may have its parent's ID."""
        by_loop = self._under_trio if isinstance(loop, int) else self._under_asyncio
        by_process = by_loop.get(loop) or by_loop.setdefault(loop, {})
        return by_process.get(Process.current) or by_process.setdefault(Process.current, Life(self))

    def begin_closing(self, closer: object) -> None:
        """Record the thread or task that closes the client. Raises RuntimeError in one of its workers."""
        worker = CURRENT_WORKER.get()
        if (
            worker
            and worker.life.lives is self
            and worker.life.process is Process.current
            and not worker.ended.is_set()
        ):
            raise RuntimeError(
                "a periodic job or consumer cannot close its own client, which waits for it: call its stop()"
            )
        self.closers.append(closer)


class HasLives(Protocol):
    """The part of a Backend that this module needs."""

    @property
    def lives(self) -> Lives | None: ...


def lives_of(backend: HasLives) -> Lives:
    """A program's own backend may have none. It then gets new ones, for which no close waits."""
    return backend.lives or Lives()


def life_of(backend: HasLives) -> Life:
    """That of the running loop."""
    return lives_of(backend).here()
