"""A work queue: a job stays in the store until a consumer acknowledges it, so it is delivered at least once.

Chooses the next job. job_keys.py has the layout, and job.py ends a delivery.

Invariants: a take reads the claims and a fixed number of other keys, however many jobs wait or have failed. New jobs
and retries that are due take turns by revision, so no clock can make one kind starve the other.
"""

from __future__ import annotations

import heapq
import math
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from types import TracebackType
from typing import Final, NamedTuple, TypedDict, cast

import anyio
import anyio.lowlevel

from trimaran.api.errors import ApiError, LeaseNotFound
from trimaran_client.detached import Missed, check_not_abandoned, clean_up, detached, start_clean_up
from trimaran_client.durations import seconds, whole_seconds
from trimaran_client.kinds import check_async
from trimaran_client.lifetime import Lifetime
from trimaran_client.locks.deadline import responding_within
from trimaran_client.locks.session import BaseSession, SessionClient
from trimaran_client.outage import is_outage, retry_during_outage
from trimaran_client.queues.job import Job, claim_job, uncount_attempt
from trimaran_client.queues.job_keys import QueueKeys, RetryPolicy, Waiting
from trimaran_client.queues.queue import QueueEmpty
from trimaran_client.requests import Delete, Get, Key, KeyLike, Put, encode_key, prefix_bounds
from trimaran_client.system import SYSTEM
from trimaran_client.timeouts import CLEAN_UP_S, GRACE_S, left_s, one_call, shared_deadline
from trimaran_client.values import EventKind, RangePage, WatchCompacted
from trimaran_client.wall_clock import CLOCK_POLL_S, CLOCK_SKEW_S
from trimaran_client.watching import outlasting

#: How long a dead consumer keeps its job.
JOB_TTL_S: Final = 10
#: A consumer that has lost the race for the oldest job chooses among this many, so that the losers rarely collide again.
_CANDIDATES: Final = 32


@dataclass(frozen=True, slots=True)
class DeadLetter:
    """A job that has used up its attempts."""

    id: str
    value: bytes


class WorkQueueOptions(TypedDict, total=False):
    ttl_s: int | timedelta
    retry_delay_s: float | timedelta | None
    retry_delay_max_s: float | timedelta | None
    attempts_max: int | None


class WorkQueue:
    """`await queue.enqueue(b"job")`, and `async with queue.take() as job:` in any number of consumers.

    A job is available again at the latest `ttl_s` after its consumer dies. A job that fails waits for `retry_delay_s`,
    which doubles with each attempt up to `retry_delay_max_s`. By default, the delay grows from 1 s to `ttl_s`, or to 64
    times a given `retry_delay_s`. After `attempts_max` deliveries, a job becomes a dead letter.
    """

    def __init__(
        self,
        client: SessionClient,
        name: KeyLike,
        *,
        ttl_s: int | timedelta = JOB_TTL_S,
        retry_delay_s: float | timedelta | None = None,
        retry_delay_max_s: float | timedelta | None = None,
        attempts_max: int | None = None,
    ) -> None:
        check_async(client)
        ttl_s = whole_seconds(ttl_s)
        if ttl_s <= 0:
            raise ValueError(f"ttl_s must be positive, got {ttl_s}")
        self._client = client
        self._keys = QueueKeys(encode_key(name))
        self._ttl_s = ttl_s
        self._policy = RetryPolicy.of(ttl_s, seconds(retry_delay_s), seconds(retry_delay_max_s), attempts_max)

    async def enqueue(self, value: bytes, *, delay_s: float | timedelta = 0) -> str:
        """Add a job that is available after `delay_s`; returns its ID.

        If the call fails or is cancelled, the job may or may not have been added.
        """
        job_id = _new_id()
        await self._client.put(self._keys.new(job_id.encode(), SYSTEM.unix_time(), seconds(delay_s)), value)
        return job_id

    def enqueue_op(self, value: bytes, *, delay_s: float | timedelta = 0) -> Put:
        """The operation that adds a job, for a transaction that makes other changes or has conditions."""
        return Put(self._keys.new(_new_id().encode(), SYSTEM.unix_time(), seconds(delay_s)), value)

    async def count(self) -> int:
        """The number of jobs that are waiting, delayed or in progress. Dead letters do not count."""
        keys = self._keys
        counts = [
            Get(*each, count_only=True) for each in (prefix_bounds(keys.jobs), keys.retry_range, keys.delayed_range)
        ]
        *pages, claims = await _read(self._client, [*counts, Get(*prefix_bounds(keys.claims))])
        return max(0, sum(page.count for page in pages) - sum(map(keys.is_parked, claims)))

    def take(self, *, timeout_s: float | timedelta | None = None) -> Delivery:
        """Wait for a job, and hold it during a block. If the block ends normally, the job is acknowledged.

        If the block raises an exception or its own `ack` has failed, the job is retried after a delay; if it is
        cancelled, without one. Entering waits out an outage. After `timeout_s` it raises QueueEmpty, or the outage's
        error; with 0 it tries once. Exiting raises JobLost if it is too late for the acknowledgement.
        """
        return Delivery(self._client, self._keys, self._policy, self._ttl_s, seconds(timeout_s))

    async def dead_letters(self, *, limit: int = 0, after: str = "") -> list[DeadLetter]:
        """The dead letters in order of their IDs. To read them in pages, pass a `limit`, and the last ID as `after`."""
        prefix, end = prefix_bounds(self._keys.dead)
        claims, claims_end = prefix_bounds(self._keys.claims)
        first = after.encode() + b"\0"
        with one_call(self._client.backend, "dead_letters"):
            moved, claimed = await _read(
                self._client, [Get(prefix + first, end, limit), Get(claims + first, claims_end)]
            )
            values = {kv.key.removeprefix(prefix): kv.value for kv in moved}
            for claim in list(filter(self._keys.is_parked, claimed))[: limit or None]:
                job = await self._client.get(self._keys.all + claim.value)
                values[claim.key.removeprefix(claims)] = b"" if job is None else job.value
        return [
            DeadLetter(name.decode(errors="backslashreplace"), values[name]) for name in sorted(values)[: limit or None]
        ]

    async def requeue(self, job_id: str) -> bool:
        """Move a dead letter to the back of the queue, to start again at attempt 1. False if there is no such letter."""
        name = job_id.encode()
        with one_call(self._client.backend, "requeue"):
            kv = await self._client.get(self._keys.dead + name)
            if kv is None:
                return await self._unpark(name, discards=False)
            move = Delete(kv.key), Put(self._keys.retry(name, SYSTEM.unix_time(), 0), kv.value, kv.lease)
            return bool(await self._client.txn(compare=[Key(kv.key).mod_revision == kv.mod_revision], success=move))

    async def discard(self, job_id: str) -> bool:
        """Delete a dead letter. False if there is no such letter."""
        name = job_id.encode()
        with one_call(self._client.backend, "discard"):
            return bool((await self._client.delete(self._keys.dead + name)).deleted) or await self._unpark(
                name, discards=True
            )

    async def _unpark(self, name: bytes, *, discards: bool) -> bool:
        claim = await self._client.get(self._keys.claims + name)
        if claim is None or not self._keys.is_parked(claim):
            return False
        deletes = [Delete(claim.key), Delete(self._keys.attempts + name)]
        if discards:
            deletes.append(Delete(self._keys.all + claim.value))
        return bool(
            await self._client.txn(compare=[Key(claim.key).mod_revision == claim.mod_revision], success=deletes)
        )


def _new_id() -> str:
    return f"{SYSTEM.unix_time_ns():020}-{SYSTEM.random.getrandbits(32):08x}"


async def _read(client: SessionClient, requests: list[Get]) -> tuple[RangePage, ...]:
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
        self, client: SessionClient, keys: QueueKeys, policy: RetryPolicy, ttl_s: int, timeout_s: float | None
    ) -> None:
        self._client = client
        self._keys = keys
        self._name = keys.all[:-1].decode(errors="backslashreplace")
        self._policy = policy
        self._ttl_s = ttl_s
        self._timeout_s = math.inf if timeout_s is None else timeout_s
        self._lifetime = Lifetime("delivery", "queue.take()")

    async def __aenter__(self) -> Job:
        deadline = anyio.current_time() + self._timeout_s
        with self._lifetime.opening(), responding_within(self._timeout_s, f"no job was taken from {self._name}"):
            self._job = await retry_during_outage(self._client.backend, partial(self._take, deadline), deadline)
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
        raise QueueEmpty(f"no job was available in {self._name} within {self._timeout_s:g} s")

    async def _front(self) -> _Front:
        keys, delay_max_s = self._keys, self._policy.delay_max_s
        claims = await self._client.get_prefix(keys.claims, keys_only=True)
        claimed = {kv.key.removeprefix(keys.claims) for kv in claims}
        (first, end), too_late = keys.retry_range, keys.due_from(SYSTEM.unix_time() + delay_max_s + CLOCK_SKEW_S)
        ranges = prefix_bounds(keys.jobs), (first, too_late), (too_late, end), keys.delayed_range
        pages = await _read(self._client, [Get(*each, len(claims) + _CANDIDATES, keys_only=True) for each in ranges])
        new, *timed = ([job for job in map(keys.waiting, page) if job and job.id not in claimed] for page in pages)
        now = SYSTEM.unix_time()
        waits_s = {job: min(job.wait_s(now, delay_max_s), CLOCK_POLL_S) for jobs in timed for job in jobs}
        due = sorted(job for job, wait_s in waits_s.items() if not wait_s)
        revision = min(claims.revision, pages[0].revision)  # the store may have been restored between the reads
        return _Front(list(heapq.merge(new, due)), revision, min(waits_s.values(), default=math.inf))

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
            except BaseException:
                start_clean_up(self._client.backend, partial(self._give_back, session, job_id))
                raise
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
