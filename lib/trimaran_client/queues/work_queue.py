"""A work queue: a job stays in the store until a consumer acknowledges it, so it is delivered at least once.

job_keys.py has the layout, delivery.py chooses the next job, and inner_job.py ends a delivery.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import timedelta
from functools import partial
from typing import Final, TypedDict
from weakref import WeakKeyDictionary

from trimaran.api.errors import PermissionDenied
from trimaran_client.background.calling import JobFunction
from trimaran_client.data.durations import seconds, whole_seconds
from trimaran_client.data.kinds import check_async
from trimaran_client.data.named import Named
from trimaran_client.data.requests import Compare, Delete, Get, Key, KeyLike, Op, Put, encode_key, prefix_bounds
from trimaran_client.life.closing import checked_stop_timeout
from trimaran_client.life.timeouts import one_call
from trimaran_client.locks.session import SessionClient
from trimaran_client.process.system import SYSTEM
from trimaran_client.queues.consumer import Consumer, ConsumingWorker, JobForThread
from trimaran_client.queues.delivery import Delivery, Source, read_together
from trimaran_client.queues.idle_line import IdleLine
from trimaran_client.queues.job import Job
from trimaran_client.queues.job_keys import Failure, QueueKeys, RetryPolicy

#: How long a dead consumer keeps its job.
JOB_TTL_S: Final = 10
#: For each client: its clock's reading at the last ID, and how often that has repeated.
_LAST_READING: Final[WeakKeyDictionary[object, tuple[int, int]]] = WeakKeyDictionary()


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
    ) -> None:
        check_async(client)
        ttl_s = whole_seconds(ttl_s)
        if ttl_s <= 0:
            raise ValueError(f"ttl_s must be positive, got {ttl_s}")
        self._client = client
        self._keys = QueueKeys(encode_key(name))
        limit_s = checked_stop_timeout(stop_timeout_s)
        policy = RetryPolicy.of(ttl_s, seconds(retry_delay_s), seconds(retry_delay_max_s), attempts_max)
        self._source = Source(client, self._keys, policy, ttl_s, limit_s, IdleLine(client, self._keys.idle), [])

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

        Raises the errors of `put`. If the call fails or is interrupted, the job may or may not have been
        added.
        """
        return await enqueue_with(self._client, self._source, value, delay_s)

    def enqueue_op(self, value: bytes, *, delay_s: float | timedelta = 0) -> Put:
        """Return the operation that adds a job, for a transaction that makes other changes or has conditions.

        >>> emails = store.work_queue("emails")
        >>> store.txn(success=[trimaran.Put("users/ada", b"new"), emails.enqueue_op(b"welcome ada")]).succeeded
        True
        """
        job_id = _new_id(self._source)
        return Put(self._keys.new(job_id.encode(), SYSTEM.unix_time(), seconds(delay_s)), value)

    async def count(self) -> int:
        """Count the jobs that are waiting, delayed or in progress. Dead letters do not count.

        >>> store.work_queue("emails").count()
        0
        """
        keys = self._keys
        counts = [
            Get(*each, count_only=True) for each in (prefix_bounds(keys.jobs), keys.retry_range, keys.delayed_range)
        ]
        *pages, claims = await read_together(self._client.backend, [*counts, Get(*prefix_bounds(keys.claims))])
        return max(0, sum(page.count for page in pages) - sum(map(keys.is_parked, claims)))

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

    def consume(self, function: Callable[[Job], object]) -> Consumer:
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
        does not keep its program running: end a script with `consumer.wait()`.

        An ordinary function runs in a thread, and calls the job's methods without `await`. With an async
        store, an async function runs in its event loop, and is cancelled if its job is lost. With a
        blocking store, it runs under asyncio in a thread. Do not `await` the call of `consume` itself.
        """
        called = JobFunction(function, has_own_loop=False, is_consumer=True)
        if inspect.iscoroutinefunction(function):
            return start_consumer(self._source, called, lambda job: job)
        return start_consumer(self._source, called, JobForThread)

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
        return [
            DeadLetter(name.decode(errors="backslashreplace"), values[name], *failures.get(name, ()))
            for name in sorted(values)[: limit or None]
        ]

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

    async def _remove_letter(self, name: bytes, condition: Compare, *more: Op) -> bool:
        """Delete a dead letter that was moved, and its failure. A user may be allowed only the letters themselves."""
        operations = [Delete(self._keys.dead + name), *more]
        try:
            done = await self._client.txn(compare=[condition], success=[*operations, Delete(self._keys.errors + name)])
        except PermissionDenied:
            done = await self._client.txn(compare=[condition], success=operations)
        return done.succeeded

    async def requeue(self, job_id: str) -> bool:
        """Move a dead letter to the back of the queue, to start again at attempt 1. Returns False if there is no such letter.

        >>> emails = store.work_queue("emails")
        >>> for letter in emails.dead_letters():
        ...     _ = emails.requeue(letter.id)
        """
        name = job_id.encode()
        with one_call(self._client.backend, "requeue"):
            kv = await self._client.get(self._keys.dead + name)
            if kv is None:
                return await self._unpark(name, discards=False)
            retry = Put(self._keys.retry(name, SYSTEM.unix_time(), 0), kv.value, kv.lease)
            return await self._remove_letter(name, Key(kv.key).mod_revision == kv.mod_revision, retry)

    async def discard(self, job_id: str) -> bool:
        """Delete a dead letter, given its `id`. Returns False if there is no such letter.

        >>> store.work_queue("emails").discard("no-such-id")
        False
        """
        name = job_id.encode()
        with one_call(self._client.backend, "discard"):
            if await self._remove_letter(name, Key(self._keys.dead + name).exists):
                return True
            return await self._unpark(name, discards=True)

    async def _unpark(self, name: bytes, *, discards: bool) -> bool:
        claim = await self._client.get(self._keys.claims + name)
        if claim is None or not self._keys.is_parked(claim):
            return False
        deletes = [Delete(claim.key), Delete(self._keys.attempts + name)]
        if discards:
            deletes.append(Delete(self._keys.all + claim.value))
        result = await self._client.txn(compare=[Key(claim.key).mod_revision == claim.mod_revision], success=deletes)
        return result.succeeded


def source_of(queue: WorkQueue) -> Source:
    return queue._source


async def enqueue_with(client: SessionClient, source: Source, value: bytes, delay_s: float | timedelta) -> str:
    """`WorkQueue.enqueue` through another view of its client, such as that of a calling thread."""
    job_id = _new_id(source)
    await client.put(source.keys.new(job_id.encode(), SYSTEM.unix_time(), seconds(delay_s)), value)
    return job_id


def start_consumer(source: Source, function: JobFunction, adapt: Callable[[Job], object]) -> Consumer:
    take = partial(Delivery, source, None)
    worker = ConsumingWorker(source.client.backend, source.keys.all, take, function, adapt, source.stop_timeout_s)
    return Consumer(worker)


def _new_id(source: Source) -> str:
    """Make an ID that sorts after the client's earlier ones, even if its clock is coarse or frozen."""
    owner = source.client.backend.lives or source.idle_line
    now_ns = SYSTEM.unix_time_ns()
    last_ns, repeats = _LAST_READING.get(owner, (0, 0))
    repeats = repeats + 1 if now_ns == last_ns else 0
    _LAST_READING[owner] = now_ns, repeats
    return f"{now_ns + repeats:020}-{SYSTEM.random.getrandbits(32):08x}"
