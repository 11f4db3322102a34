"""Adds a job exactly once, even if a response is lost.

Repeating the write would not do: the first may have been applied, and its job finished since, or it may still be on its way.
So each write has the condition that a *fence*, a key of the queue, has not changed since a revision that the producer has
seen. After an error that leaves the outcome open, the producer

1. writes the fence, after which the earlier request can no longer be applied,
2. looks for the job's key in the history between that revision and the fence,
3. and repeats the write only if it is not there.

In the usual case, that is one request, which needs no event loop (`try_here`).
"""

from __future__ import annotations

from dataclasses import dataclass, field
from functools import partial
from math import inf
from typing import Final, NamedTuple, cast
from weakref import WeakKeyDictionary

from trimaran.api.errors import ApiError, LeaseNotFound, PermissionDenied
from trimaran_client.base_client import BaseClient
from trimaran_client.calls.backend import Backend
from trimaran_client.calls.outage import is_inconclusive, retry_during_outage
from trimaran_client.calls.watching import outlasting
from trimaran_client.data.requests import Get, Key, Op, Put, Txn, fresh
from trimaran_client.data.values import RangePage, StoreReplaced, TxnResult
from trimaran_client.leases import lease_expiry
from trimaran_client.leases.shared import SharedLeases
from trimaran_client.life.timeouts import left_s, one_call, shared_deadline
from trimaran_client.process.system import SYSTEM
from trimaran_client.queues.job_keys import QueueKeys, new_job_id

#: The history after an older revision may have been compacted, so the producer reads a new one.
_REVISION_AGE_S_MAX: Final = 10.0


@dataclass(slots=True)
class Producer:
    """What the enqueues of one client share. Threads use it without a lock: a lost update costs only a request."""

    #: Its clock's reading at the last ID, and how often that has repeated.
    last_reading: tuple[int, int] = (0, 0)
    #: A revision of the store, and until when it counts as recent.
    seen: tuple[int, float] = (0, -inf)
    leases: SharedLeases = field(default_factory=SharedLeases)

    def new_id(self, delay_s: float) -> bytes:
        """Make an ID that sorts after the client's earlier ones, even if its clock is coarse or frozen."""
        now_ns = SYSTEM.unix_time_ns()
        last_ns, repeats = self.last_reading
        repeats = repeats + 1 if now_ns == last_ns else 0
        self.last_reading = now_ns, repeats
        return new_job_id(now_ns + repeats, SYSTEM.random.getrandbits(32), delay_s)


_PRODUCERS: Final[WeakKeyDictionary[object, Producer]] = WeakKeyDictionary()


def producer_of(client: BaseClient) -> Producer:
    owner = client.backend.lives or client.backend
    return _PRODUCERS.get(owner) or _PRODUCERS.setdefault(owner, Producer())


def check_value(value: object) -> None:
    if not isinstance(value, bytes):
        raise TypeError(f"a job's value must be bytes, not {type(value).__name__}: encode it first")


class Once(NamedTuple):
    """The arguments of `enqueue_once`. `key` is the store's key for the program's, which stays if `within_s` is 0."""

    key: bytes
    within_s: int


class Enqueuing:
    """One call. A thread may `try_here` first, and needs `finish` only if that returns False. Then `job_id` is the result."""

    def __init__(self, client: BaseClient, keys: QueueKeys, job_id: bytes, value: bytes, once: Once | None) -> None:
        check_value(value)
        self._client = client
        self._producer = producer_of(client)
        self.job_id = job_id
        self._key = keys.first_place(self.job_id)
        self._value = value
        self._fence = keys.fence(self.job_id)
        self._once = once
        self._lasting_s = once.within_s if once else 0
        self._began = SYSTEM.monotonic()
        revision, recent_until = self._producer.seen
        #: The next write requires that the fence is no newer than this. 0 until one has been read.
        self._revision = revision if lease_expiry.now() < recent_until else 0
        #: The error of a write that may have been applied.
        self._doubt: ApiError | None = None
        self._denial: PermissionDenied | None = None

    async def try_here(self, backend: Backend, failures: list[ApiError]) -> bool:
        """Try once on the calling thread. An error that is not among the backend's `failures` is a signal handler's."""
        lease_id = self._usable_lease()
        if self._lasting_s and not lease_id:
            return False
        is_complete = await self._attempt(backend, lease_id)
        error = self._doubt or self._denial
        if error and error not in failures:
            raise error
        return is_complete

    async def finish(self) -> None:
        with shared_deadline(self._client.backend, self._spent_s):
            while not await self._next_step():
                pass

    @property
    def _spent_s(self) -> float:
        return SYSTEM.monotonic() - self._began

    def _usable_lease(self) -> int:
        return self._producer.leases.usable(self._lasting_s) if self._lasting_s else 0

    async def _next_step(self) -> bool:
        """Returns whether the call is complete."""
        backend = self._client.backend
        if self._doubt:
            return await self._resolve(self._doubt)
        if self._denial:
            if self._once:
                raise self._denial
            await self._client.put(self._key, self._value)  # a producer that may only write gets no retry
            return True
        lease_id = self._usable_lease()
        if self._lasting_s and not lease_id:
            lease_id = await self._producer.leases.grant(backend, self._lasting_s)
        return await self._attempt(backend, lease_id)

    async def _attempt(self, backend: Backend, lease_id: int) -> bool:
        try:
            if not self._revision:
                page = await backend.range(fresh(Get(self._fence, count_only=True)))
                self._revision = page.revision
            return await self._write(backend, lease_id)
        except PermissionDenied as error:
            self._denial = error
            return False

    async def _write(self, backend: Backend, lease_id: int) -> bool:
        add: Op = Put(self._key, self._value)
        if self._once:
            key = self._once.key
            add = Txn((Key(key).missing,), (Put(key, self.job_id, lease_id), add), (Get(key),))
        is_not_fenced = Key(self._fence).mod_revision < self._revision + 1
        try:
            result = await backend.txn(Txn((is_not_fenced,), (add,)))
        except LeaseNotFound:  # the shared lease was revoked, or has expired during an outage
            self._producer.leases.forget()
            return False
        except ApiError as error:
            if error.retry_safe or not is_inconclusive(backend, error):
                raise
            self._doubt = error
            return False
        self._revision = result.revision
        self._producer.seen = result.revision, lease_expiry.now() + _REVISION_AGE_S_MAX
        if self._once and result.succeeded:
            added = cast(TxnResult, result.results[0])
            if not added.succeeded:
                self.job_id = cast(RangePage, added.results[0]).kvs[0].value
        return result.succeeded

    # -- after a write with an unknown outcome

    async def _resolve(self, doubt: ApiError) -> bool:
        """Returns whether that write was applied. Raises `doubt` if that stays unknown."""
        if left_s() <= 0:
            raise doubt
        try:
            with one_call(self._client.backend, "enqueue", self._spent_s):
                was_applied = await self._fence_off()
        except ApiError as error:  # its `retry_safe` would be about another request
            raise doubt from error
        self._doubt = None
        return was_applied

    async def _fence_off(self) -> bool:
        client = self._client
        send = partial(client.txn, success=[Put(self._fence), Get(self._key, count_only=True)])
        fenced = await retry_during_outage(client.backend, send, is_transient=is_inconclusive)
        if cast(RangePage, fenced.results[1]).count:
            return True
        if fenced.revision <= self._revision:
            raise StoreReplaced(0)
        # One range has both keys, so the fence's event shows that the history is complete.
        changes = client.watch_range(self._fence, self._key + b"\0", start_revision=self._revision + 1, deletes=False)
        async with outlasting(changes):
            async for event in changes:
                if event.kv.key == self._key:
                    return True
                if event.revision >= fenced.revision:
                    break
        self._revision = fenced.revision
        return False
