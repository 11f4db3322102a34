"""A work queue: a job stays in the store until a consumer acknowledges it, so it is delivered at least once.

job_keys.py has the layout, enqueuing.py adds a job, delivery.py chooses the next one, and inner_job.py ends a delivery.
"""

from __future__ import annotations

import inspect
import math
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Final, TypedDict

from trimaran.api.errors import PermissionDenied
from trimaran_client.background.calling import JobFunction
from trimaran_client.data.durations import seconds, whole_seconds
from trimaran_client.data.kinds import check_async
from trimaran_client.data.named import Named
from trimaran_client.data.requests import Compare, Delete, Get, Key, KeyLike, Op, Put, encode_key, prefix_bounds
from trimaran_client.data.wall_clock import DELAY_S_MAX
from trimaran_client.life.closing import checked_stop_timeout
from trimaran_client.life.timeouts import one_call
from trimaran_client.locks.session import SessionClient
from trimaran_client.process.system import SYSTEM
from trimaran_client.queues.candidates import Candidates
from trimaran_client.queues.consumer import Consumer, ConsumingWorker, JobForThread
from trimaran_client.queues.delivery import Delivery, Source
from trimaran_client.queues.enqueuing import Enqueuing, Once, producer_of
from trimaran_client.queues.finding import cancel_job
from trimaran_client.queues.front import read_together
from trimaran_client.queues.idle_line import IdleLine
from trimaran_client.queues.job import Job
from trimaran_client.queues.job_keys import Failure, QueueKeys, RetryPolicy, is_job_id
from trimaran_client.queues.stats import QueueStats, read_stats

#: How long a dead consumer keeps its job.
JOB_TTL_S: Final = 10


@dataclass(frozen=True, slots=True)
class DeadLetter:
    """A job that has used up its attempts. Two are equal if their `id` and `value` are.

    Attributes:
        attempts: how often it was delivered.
        error: how the last attempt ended, such as "KeyError: 'name'", in up to 500 characters. Both are None if
            the consumer ran release 0.8, or if the server refused to move the job.
    """

    id: str
    value: bytes
    attempts: int | None = field(default=None, compare=False)
    error: str | None = field(default=None, compare=False)


class WorkQueueOptions(TypedDict, total=False):
    ttl_s: int | timedelta
    retry_delay_s: float | timedelta | None
    retry_delay_max_s: float | timedelta | None
    attempts_max: int | None
    stop_timeout_s: float | timedelta | None
    time_limit_s: float | timedelta | None


class WorkQueue(Named):
    """A queue that keeps each job until some process has finished it. `store.work_queue` has an example, and the options."""

    def __init__(
        self,
        client: SessionClient,
        name: KeyLike,
        *,
        ttl_s: int | timedelta = JOB_TTL_S,
        retry_delay_s: float | timedelta | None = None,
        retry_delay_max_s: float | timedelta | None = None,
        attempts_max: int | None = None,
        stop_timeout_s: float | timedelta | None = None,
        time_limit_s: float | timedelta | None = None,
    ) -> None:
        check_async(client)
        ttl_s = whole_seconds(ttl_s)
        if ttl_s <= 0:
            raise ValueError(f"ttl_s must be positive, got {ttl_s}")
        time_limit_s = seconds(time_limit_s)
        if time_limit_s is not None and not time_limit_s > 0:
            raise ValueError(f"time_limit_s must be positive, or None for no limit, got {time_limit_s}")
        self._client = client
        self._keys = QueueKeys(encode_key(name))
        limit_s = checked_stop_timeout(stop_timeout_s)
        policy = RetryPolicy.of(ttl_s, seconds(retry_delay_s), seconds(retry_delay_max_s), attempts_max)
        idle_line = IdleLine(client, self._keys.idle)
        self._source = Source(client, self._keys, policy, ttl_s, limit_s, time_limit_s, idle_line, Candidates(), [])

    def _shown_name(self) -> bytes:
        return self._keys.all[:-1]

    async def enqueue(self, value: bytes, *, delay_s: float | timedelta = 0) -> str:
        """Add a job, and return its ID. It is on disk when this returns.

        >>> emails = store.work_queue("emails")
        >>> _ = emails.enqueue(b"ada@example.org")
        >>> _ = emails.enqueue(b"a reminder", delay_s=3600)

        Args:
            value: what the consumer gets as `job.value`. It must be bytes, such as
                `json.dumps(order).encode()`.
            delay_s: how long the job waits before it can be taken. By default, it is available immediately.

        It outlasts a failover or a restart within the store's timeout, and adds the job once. Raises the errors
        of `put`. If the call fails or is interrupted, the job may or may not have been added: to repeat it
        safely, use `enqueue_once`.
        """
        return await self._complete(start_enqueuing(self, value, delay_s))

    async def enqueue_once(
        self, key: KeyLike, value: bytes, *, within_s: float | timedelta, delay_s: float | timedelta = 0
    ) -> str:
        """Add a job, unless one was added with this `key` in the last `within_s`. Returns the ID of that one job.

        >>> payments = store.work_queue("payments")
        >>> first = payments.enqueue_once("evt_1042", b"paid", within_s=86400)
        >>> payments.enqueue_once("evt_1042", b"paid", within_s=86400) == first
        True

        The time counts from the first call, whose `value` and `delay_s` apply. The key is kept even if the job
        has been finished or cancelled, and may last a tenth longer. Otherwise this is like `enqueue`.
        """
        return await self._complete(start_enqueuing(self, value, delay_s, checked_once(self, key, within_s)))

    async def _complete(self, enqueuing: Enqueuing) -> str:
        await enqueuing.finish()
        return enqueuing.job_id.decode()

    def enqueue_op(self, value: bytes, *, delay_s: float | timedelta = 0) -> Put:
        """Return the operation that adds a job, for a transaction that makes other changes or has conditions.

        >>> emails = store.work_queue("emails")
        >>> store.txn(success=[trimaran.Put("users/ada", b"new"), emails.enqueue_op(b"welcome ada")]).succeeded
        True
        """
        job_id = producer_of(self._client).new_id(seconds(delay_s))
        return Put(self._keys.first_place(job_id), value)

    async def count(self) -> int:
        """Count the jobs that are waiting, delayed or in progress. Dead letters do not count.

        >>> store.work_queue("emails").count()
        0
        """
        stats = await self.stats()
        return stats.ready + stats.scheduled + stats.running

    async def stats(self) -> QueueStats:
        """Count the jobs by their state, and tell how long the oldest ready one has waited. It reads only a few keys.

        >>> emails = store.work_queue("emails")
        >>> _ = emails.enqueue(b"a reminder", delay_s=3600)
        >>> emails.stats()
        QueueStats(ready=0, scheduled=1, running=0, dead=0, age_s=0.0)
        """
        return await read_stats(self._client.backend, self._keys)

    async def cancel(self, job_id: str) -> bool:
        """Delete a job that is waiting, delayed or running. Returns False if it is finished, a dead letter or unknown.

        >>> emails = store.work_queue("emails")
        >>> emails.cancel(emails.enqueue(b"a reminder", delay_s=3600))
        True

        A running job becomes `lost`, and its `ack` raises JobLost. Raises the errors of `delete`.
        """
        with one_call(self._client.backend, "cancel"):
            return await cancel_job(self._client, self._keys, encode_key(job_id))

    def take(self, *, timeout_s: float | timedelta | None = None) -> Delivery:
        """Wait for a job, and hold it during a block. If the block ends normally, the job is finished, and is deleted.

        >>> emails = store.work_queue("emails")
        >>> _ = emails.enqueue(b"ada@example.org")
        >>> with emails.take(timeout_s=5) as job:
        ...     print(job.value, job.attempt)
        b'ada@example.org' 1

        With an async store, use `async with`. If the block raises an exception or its own `ack` has failed,
        the job is retried after a delay; if it is cancelled, without one.

        Args:
            timeout_s: how long to wait for a job. By default, there is no limit, even in an outage; 0 tries
                once.

        After `timeout_s`, entering raises `trimaran.recipes.QueueEmpty`, or the outage's error. Exiting
        raises JobLost if the job has meanwhile been given up, so that another consumer may have it.
        """
        return Delivery(self._source, seconds(timeout_s), None)

    def consume(
        self, function: Callable[[Job], object], *, idle_timeout_s: float | timedelta | None = None
    ) -> Consumer:
        """Add a consumer, which calls `function` with one job at a time, in the background.

        >>> import queue
        >>> emails, sent = store.work_queue("emails"), queue.Queue()
        >>> consumer = emails.consume(lambda job: sent.put(job.value))
        >>> _ = emails.enqueue(b"ada@example.org")
        >>> sent.get()
        b'ada@example.org'
        >>> consumer.stop()

        Each call is the body of a `take` block: a job is finished when the function returns, and is retried
        if it raises. The consumer logs errors, and continues until `stop` or until the store closes. It
        does not keep its program running: end a script with `consumer.wait()`. With `idle_timeout_s`, it stops
        once no job has been ready for that long: pass 0 to work off a queue, and then end.

        An ordinary function runs in a thread, and calls the job's methods without `await`. With an async
        store, an async function runs in its event loop, and is cancelled if its job is lost. With a
        blocking store, it runs in one asyncio loop that all such functions share. Do not `await` the call of `consume` itself.
        """
        called = JobFunction(function, has_own_loop=False, is_consumer=True)
        if inspect.iscoroutinefunction(function):
            return start_consumer(self._source, called, lambda job: job, idle_timeout_s)
        return start_consumer(self._source, called, JobForThread, idle_timeout_s)

    async def dead_letters(self, *, limit: int = 0, after: str = "") -> list[DeadLetter]:
        """List the jobs that have used up `attempts_max`, in the order of their IDs.

        >>> emails = store.work_queue("emails", attempts_max=1)
        >>> _ = emails.enqueue(b"nobody@invalid")
        >>> with emails.take() as job:
        ...     job.release()
        >>> [letter.value for letter in emails.dead_letters()]
        [b'nobody@invalid']

        By default, it returns all. To read them in pages, pass a `limit`, and the last ID as `after`.
        """
        prefix, end = prefix_bounds(self._keys.dead)
        claims, claims_end = prefix_bounds(self._keys.claims)
        first = after.encode() + b"\0"
        with one_call(self._client.backend, "dead_letters"):
            moved, claimed = await read_together(
                self._client.backend, [Get(prefix + first, end, limit), Get(claims + first, claims_end)]
            )
            values = {kv.key.removeprefix(prefix): kv.value for kv in moved}
            failures = await self._failures(list(values))
            for claim in list(filter(self._keys.is_parked, claimed))[: limit or None]:
                job = await self._client.get(self._keys.all + claim.value)
                name = claim.key.removeprefix(claims)
                values[name] = b"" if job is None else job.value  # an operator may have deleted it
        letters = []
        for name in sorted(values)[: limit or None]:
            failure = failures.get(name, Failure())
            letters.append(
                DeadLetter(name.decode(errors="backslashreplace"), values[name], failure.attempts, failure.error)
            )
        return letters

    async def _failures(self, names: list[bytes]) -> dict[bytes, Failure]:
        """Those of the dead letters with these sorted IDs. A user may be allowed only the letters themselves."""
        if not names:
            return {}
        prefix = self._keys.errors
        try:
            page = await self._client.request(Get(prefix + names[0], prefix + names[-1] + b"\0"))
        except PermissionDenied:
            return {}
        return {kv.key.removeprefix(prefix): Failure.decode(kv.value) for kv in page}

    async def _change_letter(self, condition: Compare, operations: list[Op], notes: list[Op]) -> bool:
        """A user may be allowed only the letters themselves, and not what is recorded about them."""
        try:
            done = await self._client.txn(compare=[condition], success=[*operations, *notes])
        except PermissionDenied:
            done = await self._client.txn(compare=[condition], success=operations)
        return done.succeeded

    async def requeue(self, job_id: str) -> bool:
        """Move a dead letter to the back of the queue, to start again at attempt 1. Returns False if there is no such letter.

        >>> emails = store.work_queue("emails")
        >>> for letter in emails.dead_letters():
        ...     _ = emails.requeue(letter.id)
        """
        keys = self._keys
        name = encode_key(job_id)
        with one_call(self._client.backend, "requeue"):
            kv = await self._client.get(keys.dead + name)
            if kv is None:
                return await self._unpark(name, discards=False)
            new_id = name
            if not is_job_id(name):  # release 0.9 took any key for a job, but no consumer would take this one now
                new_id = producer_of(self._client).new_id(0)
            place = keys.retry(new_id, SYSTEM.unix_time(), 0)
            move: list[Op] = [Delete(kv.key), Put(place, kv.value, kv.lease)]
            notes = [
                Delete(keys.errors + name),
                Delete(keys.failing + name),
                keys.noting_place(new_id, place, kv.lease),
            ]
            return await self._change_letter(Key(kv.key).mod_revision == kv.mod_revision, move, notes)

    async def discard(self, job_id: str) -> bool:
        """Delete a dead letter, given its `id`. Returns False if there is no such letter.

        >>> store.work_queue("emails").discard("no-such-id")
        False
        """
        keys = self._keys
        name = encode_key(job_id)
        notes = [Delete(keys.errors + name), *keys.deleting_notes(name)]
        with one_call(self._client.backend, "discard"):
            if await self._change_letter(Key(keys.dead + name).exists, [Delete(keys.dead + name)], notes):
                return True
            return await self._unpark(name, discards=True)

    async def _unpark(self, name: bytes, *, discards: bool) -> bool:
        keys = self._keys
        claim = await self._client.get(keys.claims + name)
        if claim is None or not keys.is_parked(claim):
            return False
        deletes: list[Op] = [Delete(claim.key), Delete(keys.attempts + name)]
        notes: list[Op] = []
        if discards:
            deletes.append(Delete(keys.all + claim.value))
            notes = keys.deleting_notes(name)
        return await self._change_letter(Key(claim.key).mod_revision == claim.mod_revision, deletes, notes)


def source_of(queue: WorkQueue) -> Source:
    return queue._source


def start_enqueuing(queue: WorkQueue, value: bytes, delay_s: float | timedelta, once: Once | None = None) -> Enqueuing:
    job_id = producer_of(queue._client).new_id(seconds(delay_s))
    return Enqueuing(queue._client, queue._keys, job_id, value, once)


def checked_once(queue: WorkQueue, key: KeyLike, within_s: float | timedelta) -> Once:
    number = seconds(within_s)
    if not 0 < number <= DELAY_S_MAX:
        raise ValueError(f"within_s must be a positive number of seconds, at most {DELAY_S_MAX}, got {within_s!r}")
    if not key:  # such as a missing header, which would make all requests one
        raise ValueError(f"key must not be empty, got {key!r}")
    return Once(queue._keys.once(encode_key(key)), math.ceil(number))


def start_consumer(
    source: Source, function: JobFunction, adapt: Callable[[Job], object], idle_timeout_s: float | timedelta | None
) -> Consumer:
    idle_s = seconds(idle_timeout_s)
    if idle_s is not None and not idle_s >= 0:
        raise ValueError(f"idle_timeout_s must be 0 or more seconds, got {idle_timeout_s!r}")
    return Consumer(ConsumingWorker(source, function, adapt, idle_s))
