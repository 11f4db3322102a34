"""One process's part in a periodic job. Between runs, it holds nothing and writes nothing.

    state      what it does                                    `request_stop`    `interrupt`
    idle       waits until the job is due and its lock free    ends it           ends it
    starting   takes the lock, and stores the start            after the run     ends it
    running    calls the function, and stores the result       after the run     the run counts as lost

Invariants: the function is called only after this worker has replaced the record that made the job due, so no period
starts twice. The lock is not released while the function runs.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextvars import Context
from functools import partial
from typing import Final, NamedTuple, TypeVar, cast

import anyio
import anyio.lowlevel

from trimaran.api.errors import ApiError, PermissionDenied
from trimaran_client.closed import ClientClosed
from trimaran_client.leasing import LeaseLost
from trimaran_client.locks.claim import Claim
from trimaran_client.locks.deadline import first_of
from trimaran_client.locks.entering import enter
from trimaran_client.locks.mutex import LockLost, encode_label
from trimaran_client.locks.session import SessionClient
from trimaran_client.locks.waiting import until_deleted
from trimaran_client.log_relay import LOG
from trimaran_client.outage import RETRY_S, is_closed, is_outage, until_known
from trimaran_client.periodic.calling import JobFunction
from trimaran_client.periodic.record import NEVER, SUFFIX, Record, utc
from trimaran_client.periodic.schedule import RESOLUTION_S, Schedule
from trimaran_client.requests import Compare, Get, Key, Put, fresh
from trimaran_client.system import SYSTEM
from trimaran_client.tasks import Stage, Tasks, spawn
from trimaran_client.values import KeyValue, RangePage
from trimaran_client.wall_clock import CLOCK_POLL_S
from trimaran_client.workers import CURRENT_WORKER, Workers

T = TypeVar("T")

_ERROR_CHARACTERS_MAX: Final = 500


class JobSettings(NamedTuple):
    client: SessionClient
    name: bytes
    schedule: Schedule
    ttl_s: int
    label: str | None

    @property
    def key(self) -> bytes:
        return self.name + SUFFIX

    async def read(self) -> tuple[KeyValue | None, KeyValue | None, int]:
        """The record, the lock's key, and their revision."""
        result = await self.client.txn(success=[fresh(Get(self.key)), first_of(self.key + b"/")])
        stored, holder = (next(iter(cast(RangePage, page)), None) for page in result.results)
        return stored, holder, result.revision


class Worker:
    """Starts its task."""

    def __init__(self, job: JobSettings, function: JobFunction) -> None:
        self._job = job
        self._client = job.client
        self._function = function
        self._what = f"periodic job {job.name.decode(errors='backslashreplace')!r}"
        self._whole, self._idle = anyio.CancelScope(), anyio.CancelScope()
        self._running: Claim | None = None
        self._is_stopping = False
        #: The time at which this worker started the last run of a finite schedule. If its clock is ahead, others continue.
        self._finished_at = NEVER
        self._logged = ""
        self.ended = anyio.Event()
        spawn(self._work, Context(), self.interrupt, stage=Stage.FIRST)
        self._workers = calls.workers if (calls := job.client.backend.detached_calls) else Workers()
        self._workers.add(self)

    def request_stop(self) -> None:
        self._is_stopping = True
        self._idle.cancel()

    def interrupt(self) -> None:
        self.request_stop()
        if self._running is None:
            self._whole.cancel()
        elif not self._running.lost:
            text = "the client is closing; waiting for %s to end. Its run is interrupted, and will not be repeated"
            LOG.warning(text, self._what)
            self._running.lose("the client is closing")

    async def _work(self) -> None:
        CURRENT_WORKER.set(self)
        try:
            with self._whole:
                while not self._is_stopping:
                    try:
                        if stored := await self._while_idle(self._wait_until_due):
                            await self._try_to_run(stored)
                    except Exception as error:  # the schedule's function may raise anything
                        await self._while_idle(partial(anyio.sleep, self._pause_after_s(error)))
        finally:
            self._workers.discard(self)
            self.ended.set()

    async def _while_idle(self, wait: Callable[[], Awaitable[T]]) -> T | None:
        with anyio.CancelScope() as self._idle:
            if not self._is_stopping:
                return await wait()
        return None

    def _pause_after_s(self, error: Exception) -> float:
        """Logs each new error once."""
        backend, text = self._client.backend, _described(error)
        if isinstance(error, PermissionDenied):
            text += f"; it needs to read and write the prefix {self._job.key!r}"
        if text != self._logged:
            LOG.warning("%s cannot run: %s", self._what, text)
        self._logged = text
        if not isinstance(error, ApiError):
            return CLOCK_POLL_S
        self._is_stopping |= is_closed(backend, error)
        return RETRY_S if is_outage(backend, error) or isinstance(error, LeaseLost) else CLOCK_POLL_S

    async def _wait_until_due(self) -> KeyValue:
        key, schedule = self._job.key, self._job.schedule
        while True:
            stored, holder, revision = await self._job.read()
            now, record = SYSTEM.unix_time(), Record.decode(stored.value) if stored else None
            if holder is not None:
                await until_deleted(self._client, holder, revision)
            elif stored is None or record is None:
                await self._client.txn(compare=[Key(key).missing], success=[Put(key, schedule.first(now).encode())])
            elif (noted := schedule.noted(record, now)) != record:
                LOG.warning(
                    "%s last ran for %s, which is in the future: a clock is wrong", self._what, utc(noted.since)
                )
                await self._client.txn(compare=[Key(key).value == stored.value], success=[Put(key, noted.encode())])
            elif (wait_s := schedule.due_at(record, now) - now) > 0:
                self._logged = ""
                await anyio.sleep(min(wait_s + RESOLUTION_S, CLOCK_POLL_S))
            elif now >= self._finished_at:
                await anyio.sleep(CLOCK_POLL_S)
            else:
                return stored

    async def _try_to_run(self, stored: KeyValue) -> None:
        job, label, record = self._job, encode_label(self._job.label), Record.decode(stored.value)
        async with self._client.session(ttl_s=job.ttl_s) as session:
            entered = await enter(session, job.key + b"/", label, LockLost, self._what, only_first=True)
            now = SYSTEM.unix_time()
            if entered is None or self._is_stopping or now < job.schedule.due_at(record, now):
                return
            claim = entered.claim
            started = job.schedule.started(record, now, label.decode(), claim.fencing_token)
            if await self._replace(claim, stored.value, started, claim.held):
                self._running, self._finished_at = claim, now if started.next_at >= NEVER else NEVER
                try:
                    await self._run(claim, started)
                finally:
                    self._running = None

    async def _run(self, claim: Claim, started: Record) -> None:
        assert started.last is not None
        failure = None
        try:
            async with Tasks() as tasks:
                tasks.start_soon(self._warn_after, started.next_at - started.since)
                await self._function.call(claim, utc(started.last.due_at))
        except (Exception, asyncio.CancelledError) as error:  # the function may have awaited a cancelled task
            await anyio.lowlevel.checkpoint_if_cancelled()
            if claim.lost and isinstance(error, LockLost | ClientClosed):
                LOG.warning("a run was interrupted: %s", error)
                return
            LOG.exception("%s failed", self._what)
            failure = _described(error)
        if claim.session.lost:
            LOG.warning("%s has outlasted its lock, so another run may have overlapped it", self._what)
        ended = started.last._replace(ended_at=SYSTEM.unix_time(), error=failure)
        await self._replace(claim, started.encode(), started._replace(last=ended))

    async def _warn_after(self, period_s: float) -> None:
        await anyio.sleep(max(0, period_s))
        LOG.warning(
            "%s is still running after %g s, so its next run has to wait",
            self._what,
            round(period_s, 3),
        )

    async def _replace(self, claim: Claim, old: bytes, new: Record, *conditions: Compare) -> bool:
        """Repeated until its result is known, or the lock is lost."""
        key, value = self._job.key, new.encode()
        compare = [Key(key).value == old, *conditions]
        send = partial(self._client.txn, compare=compare, success=[Put(key, value)], failure=[Get(key)])
        result = await until_known(self._client.backend, send, lambda _: not claim.lost)
        return bool(result) or any(kv.value == value for kv in cast(RangePage, result.results[0]))


def _described(error: BaseException) -> str:
    return f"{type(error).__name__}: {error}"[:_ERROR_CHARACTERS_MAX]
