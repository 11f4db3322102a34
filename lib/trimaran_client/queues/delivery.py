"""Waits for the next job of a work queue, and claims it.

A new job wakes several idle consumers (idle_line.py), and each failed claim is a write. So a consumer that has lost a
race pauses briefly whenever it wakes, until it gets a job.

Invariants: a take reads any foreign keys before the jobs, and a fixed number of others, however many jobs wait or have
failed. It reads all claims only if they are few, or if crowd.py cannot show where the free jobs are.
New jobs and retries that are due take turns by revision, so no clock can make one kind starve the other.
"""

from __future__ import annotations

import heapq
import math
import operator
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from types import TracebackType
from typing import Final, NamedTuple, cast

import anyio
import anyio.lowlevel

from trimaran.api.errors import ApiError, LeaseNotFound
from trimaran_client.background.calling import is_from_signal_handler
from trimaran_client.background.worker import BaseWorker
from trimaran_client.calls.backend import Backend
from trimaran_client.calls.outage import is_outage, retry_during_outage, until_known
from trimaran_client.calls.watching import outlasting
from trimaran_client.data.requests import Get
from trimaran_client.data.values import EventKind, WatchCompacted
from trimaran_client.data.wall_clock import CLOCK_POLL_S, CLOCK_SKEW_S
from trimaran_client.life.closed import ClientClosed, running_loop
from trimaran_client.life.closing import Life, drain_limit_s, lives_of
from trimaran_client.life.detached import Missed, clean_up, delaying_close, start_clean_up, try_in_place
from trimaran_client.life.in_progress import Doer, Work, in_progress
from trimaran_client.life.lifetime import Lifetime
from trimaran_client.life.tasks import task_identity
from trimaran_client.life.timeouts import CLEAN_UP_S, GRACE_S, left_s, shared_deadline
from trimaran_client.locks.block import ClaimBlock
from trimaran_client.locks.claim_request import NO_ATTEMPT
from trimaran_client.locks.deadline import responding_within
from trimaran_client.locks.inner_session import InnerSession
from trimaran_client.locks.session import SessionClient
from trimaran_client.locks.states import State
from trimaran_client.process.system import SYSTEM
from trimaran_client.queues.candidates import FRESH_S, Candidates, Choice
from trimaran_client.queues.crowd import read_behind_crowd
from trimaran_client.queues.front import FrontReader, read_together
from trimaran_client.queues.idle_line import IdleLine, IdlePlace
from trimaran_client.queues.inner_job import InnerJob, JobPlace
from trimaran_client.queues.job import Job
from trimaran_client.queues.job_keys import Failure, QueueKeys, RetryPolicy, Waiting, lengthened_ttl_s
from trimaran_client.queues.queue import QueueEmpty
from trimaran_client.queues.stored_job import Notes

#: A consumer that has lost the race for the oldest job chooses among this many, so that the losers rarely collide again.
_CANDIDATES: Final = 32
#: The longest pause after a first lost race. It doubles with each further one, up to the maximum.
_PAUSE_S = 0.05
_PAUSE_S_MAX = 0.2
_NO_CHOICE: Final = Choice([])


class _Front(NamedTuple):
    """The next jobs to take. Others may become available after `revision`, or in `wait_s`."""

    free: Choice
    revision: int
    wait_s: float


class Source(NamedTuple):
    """What all takes from one queue object share."""

    client: SessionClient
    keys: QueueKeys
    policy: RetryPolicy
    ttl_s: int
    stop_timeout_s: float | None
    time_limit_s: float | None
    idle_line: IdleLine
    candidates: Candidates
    #: A take that gets no job leaves its pause here for the next.
    pauses_s: list[float]


class Delivery(ClaimBlock[Job]):
    """The result of `take`; can be entered once. Without a `doer`, it is for the task that enters it.

    It awaits `before_start` once it has claimed a job, which it gives back if that raises.
    """

    #: The job that it is claiming, or has delivered.
    _job: InnerJob | None = None
    #: The job for which it must open another session.
    _chosen: Waiting | None = None
    #: What `_job` was the first of.
    _choice = _NO_CHOICE
    _has_succeeded = False
    #: Set by `note_success`: the next take has candidates.
    has_passed_jobs_on = False

    def __init__(
        self,
        source: Source,
        timeout_s: float | None,
        doer: Doer | None,
        before_start: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        super().__init__(source.client, source.ttl_s, timeout_s)
        self._source = source
        self._keys = source.keys
        self._name = source.keys.name
        self._doer = doer
        self._before_start = before_start
        self._pause_s = 0.0
        with suppress(IndexError):  # checking for an empty list first would race with other threads
            self._pause_s = source.pauses_s.pop()
        # QueueEmpty must not rest on the counts.
        shortcut = partial(read_behind_crowd, source.keys, source.policy.delay_max_s, may_be_empty=timeout_s is None)
        self._reader = FrontReader(source.keys, _CANDIDATES, shortcut)
        self._lifetime = Lifetime("delivery", "queue.take()")

    @property
    def _life(self) -> Life:
        """That of its doer's loop, which is known once it is entered."""
        return lives_of(self.client.backend).at(cast(Doer, self._doer).loop)

    # -- entering

    async def enter_directly(self, session: InnerSession, backend: Backend) -> Job | None:
        free = self._kept() or (await self._front(backend)).free
        if not free.jobs:
            return None
        job = await self._claim(session, backend, free)
        if job is None or job.state is not State.HELD:
            return None
        return self._deliver(job)

    async def __aenter__(self) -> Job:
        if self._doer is None:
            self._doer = Doer(task_identity(), running_loop(), is_daemon=False)
        spent_s = self.attempt.spent_s
        deadline = math.inf
        if self.timeout_s is not None:
            deadline = anyio.current_time() + self.timeout_s - spent_s
        what = f"no job was taken from {self._name}"
        with self._lifetime.opening(), responding_within(self.client.backend, self.timeout_s, what, spent_s):
            try:
                job = await retry_during_outage(self.client.backend, partial(self._take, deadline), deadline)
            except BaseException:
                if self._pause_s:
                    self._source.pauses_s.append(self._pause_s)
                raise
        self.watch_later(operator.call)
        return self._deliver(job)

    def _deliver(self, job: InnerJob) -> Job:
        """Record the job as in progress, so that a stop waits for it."""
        what = f"job {job.id} of {self._name!r}"
        limit_s = drain_limit_s(self._source.stop_timeout_s)
        doer = cast(Doer, self._doer)
        life = self._life
        in_progress().work[job] = Work(what, doer, life, limit_s)
        if job.session.lifetime.is_closed:  # a closing client has just given it back
            in_progress().work.pop(job, None)
        job.is_stopping = partial(_is_stopping, doer, life, life.closes_begun)
        if self._source.time_limit_s is not None:
            job.session.start_soon(partial(job.limit_time, self._source.time_limit_s, SYSTEM.monotonic()))
        return Job(job)

    async def _take(self, deadline: float) -> InnerJob:
        job = None
        if self.session is not None:  # resume a claim begun by `enter_directly`
            job = await self._claim_one(_NO_CHOICE)
        elif kept := self._kept():
            job = await self._claim_one(kept)
        if job is not None:
            return job
        place = IdlePlace(self._source.idle_line, deadline)
        try:
            while True:
                front = await self._front(self.client.backend)
                if front.free.jobs:
                    await place.leave()
                    job = await self._claim_one(front.free)
                    if job is not None:
                        return job
                    if left_s() <= GRACE_S:  # all so far were dead letters, or went to other consumers
                        break
                elif not await self._wait(front, place, deadline):
                    break
        finally:
            place.abandon()
        raise QueueEmpty(f"no job was available in {self._name} within {self.timeout_s:g} s")

    # -- finding the next job

    @property
    def _may_take(self) -> bool:
        return self._life.may_take(cast(Doer, self._doer))

    def _kept(self) -> Choice | None:
        kept = self._source.candidates.take()
        return kept if kept and self._may_take else None

    async def _front(self, backend: Backend) -> _Front:
        keys = self._keys
        began = SYSTEM.monotonic()
        delay_max_s = self._source.policy.delay_max_s
        # Retries beyond this may have been scheduled by a wrong clock. They are read apart, so no others hide them.
        too_late = SYSTEM.unix_time() + delay_max_s + CLOCK_SKEW_S
        ranges = keys.new_range, *keys.split(keys.retries, too_late), keys.delayed_range
        front = await self._reader.read(backend, ranges)
        if not self._may_take:
            return _Front(_NO_CHOICE, front.revision, _PAUSE_S_MAX)
        new, *timed = (part.free for part in front.parts)
        now = SYSTEM.unix_time()
        # A wait is limited, because the clock may jump meanwhile.
        waits_s = {job: min(job.wait_s(now, delay_max_s), CLOCK_POLL_S) for jobs in timed for job in jobs}
        due = sorted(job for job, wait_s in waits_s.items() if not wait_s)
        wait_s = min(filter(None, waits_s.values()), default=math.inf)
        free = Choice(list(heapq.merge(new, due)), began + min(FRESH_S, wait_s))
        return _Front(free, front.revision, wait_s)

    async def _wait(self, front: _Front, place: IdlePlace, deadline: float) -> bool:
        """Wait until a job may be available. False if the deadline comes first."""
        due_at = anyio.current_time() + front.wait_s
        # A leader may wait here, inside a block for which a closing client waits in turn.
        with self._life.holders.until_closing():
            await place.line_up(front.revision)
            with anyio.CancelScope(deadline=min(deadline, due_at)) as scope:
                await self._until_changed(front.revision)
                place.wake_ups += 1
            if scope.cancelled_caught and deadline <= due_at:
                return False
            if await place.rest():
                return True
        if place.is_in_line:  # it yields to a consumer that has just had a job, which need not leave the line first
            self._pause_s = _PAUSE_S
        if self._pause_s:
            await self._pause(deadline)
        return True

    async def _pause(self, deadline: float) -> None:
        pause_s = self._pause_s * SYSTEM.random.uniform(0.2, 1)
        await anyio.sleep_until(min(deadline, anyio.current_time() + pause_s))

    async def _until_changed(self, revision: int) -> None:
        """Wait until a job is added or a claim ends."""
        keys = self._keys
        with suppress(WatchCompacted):  # the caller reads the queue again
            async with outlasting(self.client.watch_prefix(keys.all, start_revision=revision + 1)) as watch:
                async for event in watch:
                    awaited = keys.places if event.kind is EventKind.PUT else keys.claims
                    if event.kv.key.startswith(awaited):
                        return

    # -- claiming it

    async def _claim(self, session: InnerSession, backend: Backend, free: Choice) -> InnerJob | None:
        """Claim the first job. None if the client closes, or if it needs another TTL and is `_chosen` for the next session."""
        self._choice = free
        waiting = free.jobs[0]
        notes = await self._notes(backend, waiting)
        ttl_s = lengthened_ttl_s(self._source.ttl_s, notes.abandonments)
        if ttl_s != self._ttl_s:
            self._ttl_s = ttl_s
            self._chosen = waiting
            return None
        job = InnerJob(session, JobPlace(self._keys, waiting, notes, self._source.policy))
        self._job = job  # before the request, so that an interruption gives it back
        if self.session is not session:  # a closing client may have found nothing to give back
            return None
        await job.claim(backend)
        return job

    async def _notes(self, backend: Backend, waiting: Waiting) -> Notes:
        keys = self._keys
        if not waiting.key.startswith(keys.retries):
            return Notes()
        reads = [Get(keys.moved + waiting.id, count_only=True), Get(keys.failing + waiting.id)]
        moved, failing = await read_together(backend, reads)
        for kv in failing:
            return Notes(exist=True, abandonments=Failure.decode(kv.value).abandonments)
        return Notes(exist=moved.count > 0)

    async def _claim_one(self, free: Choice) -> InnerJob | None:
        """Continue with the current claim, or try those jobs. None if other consumers have taken them all."""
        job = await self._claim_on_one_lease(free)
        while job is None and (chosen := self._chosen):
            self._chosen = None
            job = await self._claim_on_one_lease(Choice([chosen]))
        return job

    async def _claim_on_one_lease(self, free: Choice) -> InnerJob | None:
        # If the lease has expired already, the caller starts over.
        with suppress(LeaseNotFound), delaying_close(self.client.backend):
            session = await self.open_session()
            try:
                job = await self._claim_in(session, free)
            except BaseException as error:
                self._start_giving_back(session, error)
                raise
            if job is not None:
                return job
            self.session = None
            await self._close(session, None)
        return None

    async def _claim_in(self, session: InnerSession, free: Choice) -> InnerJob | None:
        earlier = self.attempt
        self.attempt = NO_ATTEMPT
        await anyio.lowlevel.checkpoint_if_cancelled()
        if earlier.error:  # a thread's own request has failed, and gets the same clean-up as one from here
            raise earlier.error
        while True:
            job = self._job
            if job is None:
                if not free.jobs or session.is_lost or left_s() <= GRACE_S:
                    return None
                if await self._claim(session, self.client.backend, free) is None:
                    return None
            elif job.state is State.HELD:
                if self._before_start:
                    await self._before_start()
                self._life.check_not_closing(cast(Doer, self._doer))  # the drain may be over
                return job
            elif job.state is State.WAITING:  # an earlier delivery has abandoned it
                if await job.prepare():
                    job.move_to(State.HELD)
                elif not job.left:
                    await job.leave()
            elif job.moved_to:
                self._job = None
                free = Choice([job.moved_to])
            else:  # it must wait, has become a dead letter, or another consumer has it
                front = await self._front(self.client.backend)
                self._job = None
                free = front.free
                if not job.create_revision:
                    free = self._after_lost_race(free)

    def _after_lost_race(self, free: Choice) -> Choice:
        # A kept job may have gone long before, which is no reason to leave the queue's order.
        was_stale = self._choice.was_kept and not self._choice.is_shuffled
        if was_stale:
            self._source.candidates.distrust()
            return free
        self._pause_s = min(2 * self._pause_s or _PAUSE_S, _PAUSE_S_MAX)
        return free.shuffled()

    def _start_giving_back(self, session: InnerSession, error: BaseException) -> None:
        self.session = None  # first, so that a thread in `_claim` either sees this, or has its job found
        job = self._job
        self._job = None
        was_refused = isinstance(error, ApiError) and error.retry_safe
        if job and job.state is State.CREATING and was_refused:  # no attempt was counted
            job.end()
        start_clean_up(self.client.backend, partial(self._give_back, session, job))

    async def _give_back(self, session: InnerSession, job: InnerJob | None) -> None:
        """Give back a job whose attempt must not count. Closing the session ends even a claim that is applied late."""
        in_progress().work.pop(job, None)
        self._source.candidates.drop()
        session.retire_lease()
        try:
            if job is not None and not job.left:
                # Leave a closing client time for the revocation, unless the cluster is known to be slow.
                patience_s = session.lease.ttl_s if job.state is State.CREATING else CLEAN_UP_S / 2
                with anyio.move_on_after(patience_s):
                    await until_known(self.client.backend, job.uncount_attempt, lambda _: True)
        finally:
            try:
                await self._close(session, None)
            finally:
                in_progress().work.pop(job, None)  # a thread may have reached `_deliver` meanwhile

    # -- exiting

    def note_success(self) -> None:
        """Its block has ended without an exception. Only the first call counts."""
        job = cast(InnerJob, self._job)
        if self._has_succeeded or job.state not in (State.HELD, State.DONE):
            return
        self._has_succeeded = True
        self.has_passed_jobs_on = self._source.candidates.keep_rest(self._choice)
        # After the last job that it knows of, no receipt must stay on a spare lease.
        may_leave_receipt = len(self._choice.jobs) > 1 or not job.session.can_pass_lease_on
        if may_leave_receipt and job.state is State.HELD and not job.session.orphaned:
            job.end_claim_with_ack()

    async def exit_directly(self, backend: Backend) -> bool:
        job = cast(InnerJob, self._job)
        self.note_success()
        await job.ack_directly(backend)
        if not job.is_finished:
            return False
        has_left = await self._leave_finished(job, backend)
        if has_left:
            in_progress().work.pop(job, None)
        return has_left

    async def _leave_finished(self, job: InnerJob, backend: Backend) -> bool:
        return await job.leave_finished(backend, may_have_receipt=self._source.candidates.has_met_backlog)

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._lifetime.close()
        job = cast(InnerJob, self._job)
        backend = self.client.backend
        if isinstance(error, Missed) or _was_stopped(job, error):
            give_back = partial(self._give_back, job.session, job)
            await clean_up(backend, f"giving job {job.id} back", give_back, error=error)
            return
        with shared_deadline(backend, self.attempt.spent_s):
            try:
                await self._settle(job, error)
            finally:
                if not job.is_finished:  # it may be ahead of the kept jobs
                    self._source.candidates.drop()
                if not job.left:  # the revocation of its lease ends the claim
                    job.session.retire_lease()
                job.end()
                self.cancel_watch()
                try:
                    await self._close(job.session, error)
                finally:
                    in_progress().work.pop(job, None)

    async def _settle(self, job: InnerJob, error: BaseException | None) -> None:
        """Acknowledge the job or have it retried. Only the lease of one that went well can be used again."""
        if error is None:
            self.note_success()
        if error is None and job.state is State.HELD:
            await job.ack_at_end(self.attempt.spent_s)
        else:
            await job.end_block(error)
        if error is None and job.is_finished:
            await try_in_place(partial(self._leave_finished, job, self.client.backend))
        else:
            job.session.retire_lease()

    async def _close(self, session: InnerSession, error: BaseException | None) -> None:
        try:
            await session.close(error)
        except ApiError as failed:
            if not is_outage(self.client.backend, failed):  # otherwise the lease expires, which has the same effect
                raise


def _is_stopping(doer: Doer, life: Life, closes_before: int) -> bool:
    if life.is_closing or life.closes_begun != closes_before or doer.is_paused:
        return True
    return isinstance(doer.identity, BaseWorker) and doer.identity.is_stopping


def _was_stopped(job: InnerJob, error: BaseException | None) -> bool:
    """Whether a stop has interrupted the job, which is no failure of its own."""
    if job.is_settled:
        return False
    if isinstance(error, KeyboardInterrupt) or (isinstance(error, SystemExit) and is_from_signal_handler(error)):
        return True
    if not job.is_stopping():
        return False
    if error is None:  # it has returned early if it has seen that the stop took it away
        return job.is_loss_known
    return job.lost or isinstance(error, ClientClosed) or not isinstance(error, Exception)
