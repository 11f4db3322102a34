"""Waits for the next job of a work queue, and claims it.

A new job wakes several idle consumers (idle_line.py), and each failed claim is a write. So a consumer that has lost a
race pauses briefly whenever it wakes, until it gets a job.

Invariants: a take reads the claims and a fixed number of other keys, however many jobs wait or have failed. New jobs
and retries that are due take turns by revision, so no clock can make one kind starve the other.
"""

from __future__ import annotations

import heapq
import math
import operator
from contextlib import suppress
from functools import cached_property, partial
from types import TracebackType
from typing import Final, NamedTuple, cast

import anyio
import anyio.lowlevel

from trimaran.api.errors import ApiError, LeaseNotFound
from trimaran_client.backend import Backend
from trimaran_client.closed import running_loop
from trimaran_client.closing import Life, drain_limit_s, lives_of
from trimaran_client.detached import Missed, clean_up, delaying_close, start_clean_up, try_in_place
from trimaran_client.in_progress import Doer, Work, in_progress
from trimaran_client.lifetime import Lifetime
from trimaran_client.locks.block import ClaimBlock
from trimaran_client.locks.claim_request import NO_ATTEMPT
from trimaran_client.locks.deadline import responding_within
from trimaran_client.locks.session import BaseSession, SessionClient
from trimaran_client.locks.states import State
from trimaran_client.outage import is_outage, retry_during_outage, until_known
from trimaran_client.queues.idle_line import IdleLine, IdlePlace
from trimaran_client.queues.job import Job, JobPlace
from trimaran_client.queues.job_keys import QueueKeys, RetryPolicy, Waiting
from trimaran_client.queues.queue import QueueEmpty
from trimaran_client.requests import Get, Txn, prefix_bounds
from trimaran_client.system import SYSTEM
from trimaran_client.tasks import task_identity
from trimaran_client.timeouts import CLEAN_UP_S, GRACE_S, left_s, shared_deadline
from trimaran_client.values import EventKind, RangePage, WatchCompacted
from trimaran_client.wall_clock import CLOCK_POLL_S, CLOCK_SKEW_S
from trimaran_client.watching import outlasting

#: A consumer that has lost the race for the oldest job chooses among this many, so that the losers rarely collide again.
_CANDIDATES: Final = 32
#: The claims and the jobs are read together, which allows for this many unexpected claims.
_CLAIMS_MARGIN: Final = 8
#: The longest pause after a first lost race. It doubles with each further one, up to the maximum.
_PAUSE_S, _PAUSE_S_MAX = 0.05, 0.2


async def read_together(backend: Backend, requests: list[Get]) -> tuple[RangePage, ...]:
    """Run the reads at one revision, so that a job that moves is seen once."""
    return cast(tuple[RangePage, ...], (await backend.txn(Txn((), tuple(requests)))).results)


class _Front(NamedTuple):
    """The next jobs to take. Others may become available after `revision`, or in `wait_s`."""

    free: list[Waiting]
    revision: int
    wait_s: float


class Delivery(ClaimBlock[Job]):
    """The result of `take`; can be entered once. Without a `doer`, it is for the task that enters it."""

    _job: Job | None = None

    def __init__(
        self,
        client: SessionClient,
        keys: QueueKeys,
        policy: RetryPolicy,
        ttl_s: int,
        timeout_s: float | None,
        pauses_s: list[float],
        idle_line: IdleLine,
        stop_timeout_s: float | None,
        doer: Doer | None,
    ) -> None:
        super().__init__(client, ttl_s, timeout_s)
        self._keys, self._idle_line = keys, idle_line
        self._name = keys.all[:-1].decode(errors="backslashreplace")
        self._policy, self._stop_timeout_s, self._doer = policy, stop_timeout_s, doer
        #: A take that gets no job leaves its pause here for the next.
        self._pauses_s = pauses_s
        self._pause_s = 0.0
        with suppress(IndexError):  # checking for an empty list first would race with other threads
            self._pause_s = self._pauses_s.pop()
        self._claims_max = _CLAIMS_MARGIN
        self._lifetime = Lifetime("delivery", "queue.take()")

    @cached_property
    def life(self) -> Life:
        """That of its doer's loop, which is known once it is entered."""
        return lives_of(self.client.backend).at(cast(Doer, self._doer).loop)

    async def enter_directly(self, session: BaseSession, backend: Backend) -> Job | None:
        if free := (await self._front(backend)).free:
            await self._claim(session, backend, free[0])
        return self._deliver(job) if (job := self._job) and job._state is State.HELD else None

    def _deliver(self, job: Job) -> Job:
        """Record the job as in progress, so that a stop waits for it."""
        what = f"job {job.id} of {self._name!r}"
        in_progress().work[job] = Work(what, cast(Doer, self._doer), self.life, drain_limit_s(self._stop_timeout_s))
        return job

    async def __aenter__(self) -> Job:
        self._doer = self._doer or Doer(task_identity(), running_loop(), is_daemon=False)
        spent_s, what = self.attempt.spent_s, f"no job was taken from {self._name}"
        deadline = math.inf if self.timeout_s is None else anyio.current_time() + self.timeout_s - spent_s
        with self._lifetime.opening(), responding_within(self.client.backend, self.timeout_s, what, spent_s):
            try:
                job = await retry_during_outage(self.client.backend, partial(self._take, deadline), deadline)
            except BaseException:
                if self._pause_s:
                    self._pauses_s.append(self._pause_s)
                raise
        self.watch_later(operator.call)
        return self._deliver(job)

    async def exit_directly(self, backend: Backend) -> bool:
        job = cast(Job, self._job)
        if job._state is State.HELD and not job.lost:
            await job._ack_directly(backend)
        if has_left := job._state is State.DONE and await job._leave_directly(backend):
            in_progress().work.pop(job, None)
        return has_left

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._lifetime.close()
        job, backend, spent_s = cast(Job, self._job), self.client.backend, self.attempt.spent_s
        if isinstance(error, Missed):
            await clean_up(
                backend, f"giving job {job.id} back", partial(self._give_back, job.session, job), error=error
            )
            return
        with shared_deadline(backend, spent_s):
            try:
                await (job._ack((), spent_s) if error is None and job._state is State.HELD else job.end_block(error))
                if error is None and job._state is State.DONE:
                    await try_in_place(partial(job._leave_directly, backend))
                else:
                    job.session._retire_lease()
            finally:
                if not job.left:
                    job.session._retire_lease()
                job._end()
                self.cancel_watch()
                try:
                    await self._close(job.session, error)
                finally:
                    in_progress().work.pop(job, None)

    async def _take(self, deadline: float) -> Job:
        if self.session and (job := await self._claim_one([])):  # resume a claim begun by `enter_directly`
            return job
        place = IdlePlace(self._idle_line, deadline)
        try:
            while True:
                front = await self._front(self.client.backend)
                if front.free:
                    await place.leave()
                    if job := await self._claim_one(front.free):
                        return job
                    if left_s() <= GRACE_S:  # all so far were dead letters, or went to other consumers
                        break
                elif not await self._wait(front, place, deadline):
                    break
        finally:
            place.abandon()
        raise QueueEmpty(f"no job was available in {self._name} within {self.timeout_s:g} s")

    async def _wait(self, front: _Front, place: IdlePlace, deadline: float) -> bool:
        """Wait until a job may be available. False if the deadline comes first."""
        due_at = anyio.current_time() + front.wait_s
        # A leader may wait here, inside a block for which a closing client waits in turn.
        with self.life.holders.until_closing():
            if await place.rest(front.revision):
                return True
            with anyio.CancelScope(deadline=min(deadline, due_at)) as scope:
                await self._until_changed(front.revision)
                place.wake_ups += 1
        if scope.cancelled_caught and deadline <= due_at:
            return False
        if place.is_in_line:  # it yields to a consumer that has just had a job, which need not leave the line first
            self._pause_s = _PAUSE_S
        if self._pause_s:
            await self._pause(deadline)
        return True

    async def _pause(self, deadline: float) -> None:
        await anyio.sleep_until(min(deadline, anyio.current_time() + self._pause_s * SYSTEM.random.uniform(0.2, 1)))

    async def _front(self, backend: Backend) -> _Front:
        keys, delay_max_s = self._keys, self._policy.delay_max_s
        (first, end), too_late = keys.retry_range, keys.due_from(SYSTEM.unix_time() + delay_max_s + CLOCK_SKEW_S)
        ranges = prefix_bounds(keys.jobs), (first, too_late), (too_late, end), keys.delayed_range
        while True:  # the pages must reach beyond the claimed jobs
            reads = [Get(*each, self._claims_max + _CANDIDATES, keys_only=True) for each in ranges]
            claims, *pages = await read_together(backend, [Get(*prefix_bounds(keys.claims), keys_only=True), *reads])
            if len(claims) <= self._claims_max or not any(page.more for page in pages):
                break
            self._claims_max = len(claims) + _CLAIMS_MARGIN
        if self._doer and not self.life.may_take(self._doer):
            return _Front([], claims.revision, _PAUSE_S_MAX)
        claimed = {kv.key.removeprefix(keys.claims) for kv in claims}
        new, *timed = ([job for job in map(keys.waiting, page) if job and job.id not in claimed] for page in pages)
        now = SYSTEM.unix_time()
        waits_s = {job: min(job.wait_s(now, delay_max_s), CLOCK_POLL_S) for jobs in timed for job in jobs}
        due = sorted(job for job, wait_s in waits_s.items() if not wait_s)
        return _Front(list(heapq.merge(new, due)), claims.revision, min(waits_s.values(), default=math.inf))

    async def _until_changed(self, revision: int) -> None:
        """Wait until a job is added or a claim ends."""
        keys = self._keys
        with suppress(WatchCompacted):  # the caller reads the queue again
            async with outlasting(self.client.watch_prefix(keys.all, start_revision=revision + 1)) as watch:
                async for event in watch:
                    if event.kv.key.startswith(keys.places if event.kind is EventKind.PUT else keys.claims):
                        return

    async def _claim(self, session: BaseSession, backend: Backend, waiting: Waiting) -> None:
        place = JobPlace(self._keys, waiting.id, waiting.key, self._policy)
        self._job = job = Job(session, place, 0, waiting.id.decode(errors="backslashreplace"), b"", 0)
        session._lifetime.check()  # a closing client may have found nothing to give back
        await job._claim(backend)

    async def _claim_one(self, free: list[Waiting]) -> Job | None:
        """Continue with the current claim, or try those jobs. None if other consumers have taken them all."""
        # If the lease has expired already, the caller starts over.
        with suppress(LeaseNotFound), delaying_close(self.client.backend):
            session = await self._open_session()
            try:
                if job := await self._claim_in(session, free):
                    return job
            except BaseException as error:
                job, self._job, self.session = self._job, None, None
                if job and job._state is State.CREATING and isinstance(error, ApiError) and error.retry_safe:
                    job._end()
                start_clean_up(self.client.backend, partial(self._give_back, session, job))
                raise
            self.session = None
            await self._close(session, None)
        return None

    async def _claim_in(self, session: BaseSession, free: list[Waiting]) -> Job | None:
        earlier, self.attempt = self.attempt, NO_ATTEMPT
        await anyio.lowlevel.checkpoint_if_cancelled()
        if earlier.error:
            raise earlier.error
        while (job := self._job) or (free and not session._is_lost and left_s() > GRACE_S):
            if job is None:
                await self._claim(session, self.client.backend, free[0])
            elif job._state is State.HELD:
                self.life.check_not_closing(cast(Doer, self._doer))  # the drain may be over
                return job
            elif job._state is State.WAITING:
                if await job._prepare():
                    job._move_to(State.HELD)
                elif not job.left:
                    await job.leave()
            else:
                self._job, free = None, (await self._front(self.client.backend)).free
                if not job.create_revision:  # it has lost the race
                    SYSTEM.random.shuffle(free)
                    self._pause_s = min(2 * self._pause_s or _PAUSE_S, _PAUSE_S_MAX)
        return None

    async def _give_back(self, session: BaseSession, job: Job | None) -> None:
        """Give back a job that the consumer never saw. Closing the session ends even a claim that is applied late."""
        in_progress().work.pop(job, None)
        session._retire_lease()
        try:
            if job is not None and not job.left:
                # Leave a closing client time for the revocation, unless the cluster is known to be slow.
                with anyio.move_on_after(session.ttl_s if job._state is State.CREATING else CLEAN_UP_S / 2):
                    await until_known(self.client.backend, job._uncount_attempt, lambda _: True)
        finally:
            await self._close(session, None)

    async def _close(self, session: BaseSession, error: BaseException | None) -> None:
        try:
            await session.__aexit__(type(error) if error else None, error, None)
        except ApiError as failed:
            if not is_outage(self.client.backend, failed):  # otherwise the lease expires, which has the same effect
                raise
