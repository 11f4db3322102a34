"""Waits for the next job of a work queue, and claims it.

A new job wakes all idle consumers, and each failed claim is a write. So a consumer that has lost a race pauses briefly
whenever it wakes, until it gets a job.

Invariants: a take reads the claims and a fixed number of other keys, however many jobs wait or have failed. New jobs
and retries that are due take turns by revision, so no clock can make one kind starve the other.
"""

from __future__ import annotations

import heapq
import math
from contextlib import suppress
from functools import partial
from types import TracebackType
from typing import Final, NamedTuple, cast

import anyio
import anyio.lowlevel

from trimaran.api.errors import ApiError, LeaseNotFound
from trimaran_client.detached import Missed, check_not_abandoned, clean_up, detached, start_clean_up
from trimaran_client.lifetime import Lifetime
from trimaran_client.locks.deadline import responding_within
from trimaran_client.locks.session import BaseSession, SessionClient
from trimaran_client.outage import is_outage, retry_during_outage
from trimaran_client.queues.job import Job, claim_job, uncount_attempt
from trimaran_client.queues.job_keys import QueueKeys, RetryPolicy, Waiting
from trimaran_client.queues.queue import QueueEmpty
from trimaran_client.requests import Get, prefix_bounds
from trimaran_client.system import SYSTEM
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


async def read_together(client: SessionClient, requests: list[Get]) -> tuple[RangePage, ...]:
    """At one revision, so that a job that moves is seen once."""
    return cast(tuple[RangePage, ...], (await client.txn(success=requests)).results)


class _Front(NamedTuple):
    """The next jobs to take. Others may become available after `revision`, or in `wait_s`."""

    free: list[Waiting]
    revision: int
    wait_s: float


class Delivery:
    """The result of `take`; can be entered once."""

    _job: Job

    def __init__(
        self,
        client: SessionClient,
        keys: QueueKeys,
        policy: RetryPolicy,
        ttl_s: int,
        timeout_s: float | None,
        pauses_s: list[float] | None = None,
    ) -> None:
        self._client = client
        self._keys = keys
        self._name = keys.all[:-1].decode(errors="backslashreplace")
        self._policy = policy
        self._ttl_s = ttl_s
        self._timeout_s = math.inf if timeout_s is None else timeout_s
        #: A take that gets no job leaves its pause here for the next.
        self._pauses_s = [] if pauses_s is None else pauses_s
        self._pause_s = self._pauses_s.pop() if self._pauses_s else 0.0
        self._claims_max = _CLAIMS_MARGIN
        self._lifetime = Lifetime("delivery", "queue.take()")

    async def __aenter__(self) -> Job:
        deadline = anyio.current_time() + self._timeout_s
        with self._lifetime.opening(), responding_within(self._timeout_s, f"no job was taken from {self._name}"):
            try:
                self._job = await retry_during_outage(self._client.backend, partial(self._take, deadline), deadline)
            except BaseException:
                if self._pause_s:
                    self._pauses_s.append(self._pause_s)
                raise
        return self._job

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._lifetime.close()
        job = self._job
        if isinstance(error, Missed):
            await clean_up(self._client.backend, f"giving job {job.id} back", partial(self._undo, job), error=error)
            return
        with shared_deadline(self._client.backend):
            try:
                await job.end_block(error)
                if job._is_done and error is None and job.session._can_offer_lease:
                    with suppress(ApiError):  # revoking the lease ends the claim too
                        await job.leave()
                        job.session._offer_lease()
            finally:
                job.is_settled = job.left = True
                job.session.forget(job.key)
                await self._close(job.session, error)

    async def _take(self, deadline: float) -> Job:
        while True:
            front = await self._front()
            if front.free:
                await anyio.lowlevel.checkpoint_if_cancelled()
                if job := await detached(self._client.backend, partial(self._claim_one, front.free), self._undo):
                    return job
                if left_s() <= GRACE_S:  # all so far were dead letters, or went to other consumers
                    break
                continue
            due_at = anyio.current_time() + front.wait_s
            with anyio.CancelScope(deadline=min(deadline, due_at)) as scope:
                await self._until_changed(front.revision)
            if scope.cancelled_caught and deadline <= due_at:
                break
            if self._pause_s:
                await self._pause(deadline)
        raise QueueEmpty(f"no job was available in {self._name} within {self._timeout_s:g} s")

    async def _pause(self, deadline: float) -> None:
        await anyio.sleep_until(min(deadline, anyio.current_time() + self._pause_s * SYSTEM.random.uniform(0.2, 1)))

    async def _front(self) -> _Front:
        keys, delay_max_s = self._keys, self._policy.delay_max_s
        (first, end), too_late = keys.retry_range, keys.due_from(SYSTEM.unix_time() + delay_max_s + CLOCK_SKEW_S)
        ranges = prefix_bounds(keys.jobs), (first, too_late), (too_late, end), keys.delayed_range
        while True:  # the pages must reach beyond the claimed jobs
            reads = [Get(*each, self._claims_max + _CANDIDATES, keys_only=True) for each in ranges]
            claims, *pages = await read_together(
                self._client, [Get(*prefix_bounds(keys.claims), keys_only=True), *reads]
            )
            if len(claims) <= self._claims_max or not any(page.more for page in pages):
                break
            self._claims_max = len(claims) + _CLAIMS_MARGIN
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
            async with outlasting(self._client.watch_prefix(keys.all, start_revision=revision + 1)) as watch:
                async for event in watch:
                    if event.kv.key.startswith(keys.places if event.kind is EventKind.PUT else keys.claims):
                        return

    async def _claim_one(self, free: list[Waiting]) -> Job | None:
        """None if other consumers have taken them all."""
        session, job_id = self._client.session(ttl_s=self._ttl_s), None
        session._borrow_lease()
        with suppress(LeaseNotFound):  # it has expired already: the caller starts over
            await session.__aenter__()
            try:
                while free and not session.lost and left_s() > GRACE_S:
                    check_not_abandoned()
                    job_id = free[0].id
                    job = await claim_job(session, self._keys, self._policy, free[0].key, job_id)
                    if job is not None and not job.is_settled:
                        return job
                    job_id, free = None, (await self._front()).free
                    if job is None:  # it has lost the race
                        SYSTEM.random.shuffle(free)
                        self._pause_s = min(2 * self._pause_s or _PAUSE_S, _PAUSE_S_MAX)
            except BaseException:
                start_clean_up(self._client.backend, partial(self._give_back, session, job_id))
                raise
            session._offer_lease()
            await self._close(session, None)
        return None

    async def _undo(self, job: Job | None) -> None:
        if job is not None:
            await self._give_back(job.session, job.key.removeprefix(self._keys.claims))

    async def _give_back(self, session: BaseSession, job_id: bytes | None) -> None:
        """The consumer has not seen the job. Closing the session ends its claim, even one that is applied late."""
        try:
            if job_id is not None:
                with anyio.move_on_after(CLEAN_UP_S / 2):  # a closing client must have time for the revocation
                    await uncount_attempt(session, self._keys, job_id)
        finally:
            await self._close(session, None)

    async def _close(self, session: BaseSession, error: BaseException | None) -> None:
        try:
            await session.__aexit__(type(error) if error else None, error, None)
        except ApiError as failed:
            if not is_outage(self._client.backend, failed):  # otherwise the lease expires, which has the same effect
                raise
