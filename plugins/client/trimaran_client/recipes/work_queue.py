"""A work queue: a job stays in the store until a consumer acknowledges it, so it is delivered at least once.

    {name}/jobs/{id}        the job. Its ID begins with the producer's time, so the keys are in order of arrival.
    {name}/claims/{id}      exists while a consumer has the job, on a lease that is only for this delivery.
    {name}/attempts/{id}    put with each claim, so its version counts the deliveries.

Invariants: only the holder of the claim can acknowledge a job, so at most one acknowledgement succeeds. Whatever
fails, a claim ends with its lease, and the job is then delivered again.
"""

from __future__ import annotations

import math
import secrets
import time
from contextlib import suppress
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Final, NamedTuple, cast

import anyio

from trimaran.api.errors import ApiError, LeaseNotFound
from trimaran_client.lifetime import Lifetime, NotOpen
from trimaran_client.recipes.claim import Claim
from trimaran_client.recipes.outage import is_outage, retry_during_outage
from trimaran_client.recipes.queue import QueueEmpty
from trimaran_client.recipes.session import Session
from trimaran_client.requests import Delete, Get, Key, KeyLike, Op, Put, encode_key
from trimaran_client.values import EventKind, RangePage, WatchCompacted

if TYPE_CHECKING:
    from trimaran_client.client import Client


#: How long a dead consumer keeps its job.
JOB_TTL_S: Final = 10
#: A consumer that has lost the race for the oldest job chooses among this many, so that the losers rarely collide again.
_CANDIDATES: Final = 32
#: The value of a claim after the acknowledgement. A consumer that has missed the response finds out from this.
_DONE: Final = b"done"


class JobLost(ApiError):
    """The consumer no longer has the job, because its lease has ended. Another consumer may be working on it."""


class _Keys(NamedTuple):
    """The keys of one job, or with an empty ID their prefixes."""

    job: bytes
    claim: bytes
    attempts: bytes

    @classmethod
    def of(cls, name: bytes, job_id: bytes = b"") -> _Keys:
        return cls(name + b"/jobs/" + job_id, name + b"/claims/" + job_id, name + b"/attempts/" + job_id)


class WorkQueue:
    """`await queue.enqueue(b"job")`, and `async with queue.take() as job:` in any number of consumers.

    A job is delivered again if its consumer dies, at the latest after `ttl_s`.
    """

    def __init__(self, client: Client, name: KeyLike, *, ttl_s: int = JOB_TTL_S) -> None:
        if ttl_s <= 0:
            raise ValueError(f"ttl_s must be positive, got {ttl_s}")
        self._client = client
        self._name = encode_key(name)
        self._ttl_s = ttl_s

    async def enqueue(self, value: bytes) -> str:
        """Add a job; returns its ID. If the call fails or is cancelled, the job may or may not have been added."""
        job_id = _new_id()
        await self._client.put(_Keys.of(self._name, job_id.encode()).job, value)
        return job_id

    def enqueue_op(self, value: bytes) -> Put:
        """The operation that adds a job, for a transaction that makes other changes or has conditions."""
        return Put(_Keys.of(self._name, _new_id().encode()).job, value)

    async def count(self) -> int:
        """The number of jobs that have not been acknowledged, including those in progress."""
        return (await self._client.get_prefix(_Keys.of(self._name).job, count_only=True)).count

    def take(self, *, timeout_s: float | None = None) -> Delivery:
        """Wait for a job, and hold it during a block. If the block ends normally, the job is acknowledged.

        If the block raises an exception or its own `ack` has failed, the job is delivered again within `ttl_s`; if it is
        cancelled, immediately. Entering waits out an outage. After `timeout_s` it raises QueueEmpty, or the outage's
        error once the current call has failed; with 0 it tries once. Exiting raises JobLost if it is too late for the
        acknowledgement.
        """
        return Delivery(self._client, self._name, self._ttl_s, timeout_s)


def _new_id() -> str:
    return f"{time.time_ns():020}-{secrets.token_hex(4)}"


class Job(Claim):
    """A job that this consumer holds. Like a lock, it has `held`, `fencing_token`, `lost`, `check` and `cancel_on_loss`.

    Attributes:
        id: the same for each delivery, so that a consumer can detect a repeated one.
        attempt: 1 for the first delivery.
        is_settled: whether it has been acknowledged or released.
    """

    def __init__(self, session: Session, keys: _Keys, revision: int, job_id: str, value: bytes, attempt: int) -> None:
        super().__init__(session, keys.claim, revision, JobLost, f"job {job_id}")
        self.id = job_id
        self.value = value
        self.attempt = attempt
        self.is_settled = False
        self._keys = keys
        self._ack_was_called = self._ack_is_running = False

    async def ack(self, *ops: Op) -> None:
        """Delete the job, and run `ops` in the same transaction, so that they take effect exactly once.

        Retries during an outage. Raises JobLost if the job was lost first; if an earlier attempt got no response, that
        one may have been applied.
        """
        self._check_unsettled()
        claim, keys = self.key, self._keys
        acknowledge = partial(
            self.session.client.txn,
            compare=[self.held, Key(claim).value != _DONE],
            success=[Delete(keys.job), Delete(keys.attempts), Put(claim, _DONE, keep_lease=True), *ops],
            failure=[Get(claim)],
        )
        self._ack_was_called = self._ack_is_running = True
        try:
            with self.cancel_on_loss():
                result = await retry_during_outage(self.session.client, acknowledge)
        finally:
            self._ack_is_running = False
        if not result and not any(kv.create_revision == self.create_revision for kv in _page(result.results[0])):
            self.lose("its lease has ended")
            self.check()
        self.is_settled = True

    async def release(self) -> None:
        """Give the job back without acknowledging it. It is delivered again immediately.

        If this fails, the job is given back when the block exits.
        """
        self._check_unsettled()
        self.is_settled = True
        await self.leave()

    async def end_block(self, error: BaseException | None) -> None:
        """Called when the block ends with `error`. The claim then ends with the session's lease."""
        if self.is_settled:
            return
        if error is None and not self._ack_was_called:  # otherwise, the job would be deleted without that call's `ops`
            await self.ack()
        elif error is None or isinstance(error, Exception):
            if error is None:
                self.check()
            await self.session.orphan()  # a job that always fails must not come back in a tight loop

    def _check_unsettled(self) -> None:
        if self.is_settled:
            raise NotOpen(f"job {self.id} has already been acknowledged or released")
        if self._ack_is_running:
            raise NotOpen(f"job {self.id} is already being acknowledged")


class Delivery:
    """The result of `take`; can be entered once."""

    _job: Job

    def __init__(self, client: Client, name: bytes, ttl_s: int, timeout_s: float | None) -> None:
        self._client = client
        self._name = name
        self._prefixes = _Keys.of(name)
        self._ttl_s = ttl_s
        self._timeout_s = math.inf if timeout_s is None else timeout_s
        self._lifetime = Lifetime("delivery", "queue.take()")

    async def __aenter__(self) -> Job:
        deadline = anyio.current_time() + self._timeout_s
        with self._lifetime.opening():
            self._job = await retry_during_outage(self._client, partial(self._take, deadline), deadline)
        return self._job

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._lifetime.close()
        job = self._job
        try:
            await job.end_block(error)
        finally:
            job.is_settled = job.left = True
            job.session.forget(job.key)
            await self._close(job.session)

    async def _take(self, deadline: float) -> Job:
        while True:
            free, revision = await self._free_jobs()
            if free:
                if job := await self._claim_one(free):
                    return job
                continue
            with anyio.CancelScope(deadline=deadline) as scope:
                await self._until_changed(revision)
            if scope.cancelled_caught:
                name = self._name.decode(errors="backslashreplace")
                raise QueueEmpty(f"no job was available in {name} within {self._timeout_s:g} s")

    async def _free_jobs(self) -> tuple[list[bytes], int]:
        """The IDs of the oldest jobs without a claim, and a revision after which others may become free."""
        prefixes = self._prefixes
        claims = await self._client.get_prefix(prefixes.claim, keys_only=True)
        jobs = await self._client.get_prefix(prefixes.job, keys_only=True, limit=len(claims) + _CANDIDATES)
        claimed = {kv.key.removeprefix(prefixes.claim) for kv in claims}
        ids = (kv.key.removeprefix(prefixes.job) for kv in jobs)
        return [each for each in ids if each not in claimed], claims.revision

    async def _until_changed(self, revision: int) -> None:
        """Wait until a job is added or a claim ends."""
        with suppress(WatchCompacted):  # the caller reads the queue again
            async with self._client.watch_prefix(self._name + b"/", start_revision=revision + 1) as watch:
                async for event in watch:
                    prefix = self._prefixes.job if event.kind is EventKind.PUT else self._prefixes.claim
                    if event.kv.key.startswith(prefix):
                        return

    async def _claim_one(self, free: list[bytes]) -> Job | None:
        """None if other consumers have taken them all. Closing the session undoes a claim with an unknown outcome."""
        session, job = await Session(self._client, ttl_s=self._ttl_s).__aenter__(), None
        try:
            with suppress(LeaseNotFound):  # it has expired already: the caller starts over
                while free and (job := await self._claim(session, free[0])) is None:
                    free, _ = await self._free_jobs()
                    secrets.SystemRandom().shuffle(free)
        finally:
            if job is None:
                await self._close(session)
        return job

    async def _claim(self, session: Session, job_id: bytes) -> Job | None:
        keys = _Keys.of(self._name, job_id)
        result = await self._client.txn(
            compare=[Key(keys.job).exists, Key(keys.claim).missing],
            success=[Put(keys.claim, b"", session.lease_id), Put(keys.attempts), Get(keys.job), Get(keys.attempts)],
        )
        if not result:
            return None
        (job,), (attempts,) = map(_page, result.results[2:])
        text = job_id.decode(errors="backslashreplace")
        return Job(session, keys, result.revision, text, job.value, attempts.version)

    async def _close(self, session: Session) -> None:
        try:
            await session.__aexit__(None, None, None)
        except ApiError as error:
            if not is_outage(self._client, error):  # otherwise the lease expires, which has the same effect
                raise


def _page(result: object) -> RangePage:
    return cast(RangePage, result)
