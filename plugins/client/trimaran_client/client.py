"""The client and the session that programs use. To their bases, they add the methods that return views and recipes.

They share a module because each refers to the other.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import nullcontext
from datetime import timedelta
from types import EllipsisType
from typing import TypeVar, Unpack

from trimaran_client.codec import Codec
from trimaran_client.locks.election import Election
from trimaran_client.locks.lock import Lock
from trimaran_client.locks.mutex import Mutex
from trimaran_client.locks.semaphore import Permit
from trimaran_client.locks.session import TTL_S, BaseSession, SessionClient
from trimaran_client.namespace import NamespaceBackend
from trimaran_client.periodic.job import PeriodicJob
from trimaran_client.periodic.schedule import NextTime
from trimaran_client.queues.priority_queue import PriorityQueue
from trimaran_client.queues.queue import Queue
from trimaran_client.queues.work_queue import WorkQueue, WorkQueueOptions
from trimaran_client.requests import KeyLike
from trimaran_client.typed import CodecView

V = TypeVar("V")


class Client(SessionClient):
    # -- views

    def using(
        self, *, timeout_s: float | timedelta | EllipsisType | None = ..., require_leader: bool | None = None
    ) -> Client:
        """Return a client that uses these options for all its calls. Those that are omitted stay as they are.

        `timeout_s=None` removes the timeout; ValueError is raised if it is not positive. The new client works until this one
        is closed.
        """
        return Client(self.backend.using(self.backend.call_options.changed(timeout_s, require_leader)))

    def namespace(self, prefix: KeyLike) -> Client:
        """Return a client that puts `prefix` before every key: `client.namespace("app/").get("k")` reads "app/k".

        It works until this client is closed. Leases, revisions and raw calls are not limited to the prefix.
        """
        return Client(NamespaceBackend(self.backend, prefix))

    def typed(self, codec: Codec[V] | type[V]) -> CodecView[V]:
        """Return a view that converts values: `client.typed(JSON)`, or with a built-in type, a dataclass or a pydantic model."""
        return CodecView(self, codec)

    # -- recipes

    def session(self, *, ttl_s: int | timedelta = TTL_S, lease_id: int = 0) -> Session:
        """Hold a lease for locks and elections: `async with client.session() as session:`, then `session.lock("jobs")`.

        With `lease_id`, the session uses this existing lease.
        """
        return Session(self, ttl_s=ttl_s, lease_id=lease_id)

    def lock(
        self,
        name: KeyLike,
        *,
        ttl_s: int | timedelta = TTL_S,
        timeout_s: float | timedelta | None = None,
        label: str | None = None,
    ) -> Lock:
        """Return a reusable lock: `async with client.lock("jobs") as lock:`, or as a decorator.

        Entering raises TimeoutError after `timeout_s`; with 0, it tries once. Others see the holder's `label`, which
        defaults to "{host}:{process ID}".
        """
        return Lock(self, name, ttl_s=ttl_s, timeout_s=timeout_s, label=label)

    def semaphore(
        self, name: KeyLike, limit: int, *, ttl_s: int | timedelta = TTL_S, timeout_s: float | timedelta | None = None
    ) -> Permit:
        """Hold one of `limit` permits, with its own session: `async with client.semaphore("exports", 3) as permit:`.

        Raises TimeoutError after `timeout_s`; with 0, it tries once.
        """
        return Permit(Session(self, ttl_s=ttl_s), name, limit, timeout_s)

    def election(self, name: KeyLike) -> Election:
        """Return an election, to campaign or observe: `async with client.election("db").campaign(b"me") as leadership:`."""
        return Election(self, name)

    def periodic(
        self,
        name: KeyLike,
        every: float | timedelta | NextTime,
        function: Callable[..., object] | None = None,
        *,
        ttl_s: int | timedelta = TTL_S,
        label: str | None = None,
        stop_timeout_s: float | timedelta | None = None,
    ) -> PeriodicJob:
        """Run `function` once in each period, on one of the workers that make this call. Without it, returns a decorator.

        Args:
            name: identifies the job across processes and deployments. It replaces this client's earlier job with that name.
            every: an interval, or a function that takes a time in UTC and returns the next scheduled time after it.
            function: ordinary or async. It takes no argument, or its `Run`.
            ttl_s: the TTL of each run's lock.
            label: as for a lock.
            stop_timeout_s: how long a stop waits for the current run. By default, closing waits 5 s, and `stop` has no limit.
        """
        job = PeriodicJob(self, name, every, ttl_s=ttl_s, label=label, stop_timeout_s=stop_timeout_s)
        if function is not None:
            job.start(function)
        return job

    def queue(self, name: KeyLike) -> Queue:
        """Return a first-in, first-out queue. A value is lost if its consumer dies: for jobs, use `work_queue`."""
        return Queue(self, name)

    def priority_queue(self, name: KeyLike) -> PriorityQueue:
        """Return a queue that delivers its values in order of priority."""
        return PriorityQueue(self, name)

    def work_queue(self, name: KeyLike, **options: Unpack[WorkQueueOptions]) -> WorkQueue:
        """Return a queue that delivers each job at least once. The options are those of `WorkQueue`."""
        return WorkQueue(self, name, **options)


class Session(BaseSession):
    """`async with client.session(ttl_s=60) as session:`, then `session.lock(...)` or puts with `session.lease_id`.

    With `lease_id`, the session uses an existing lease, for example from the program's last run, with that lease's TTL.
    Raises LeaseNotFound if it no longer exists. Exiting the block revokes the lease, which deletes all its keys.

    If another client revokes the lease, the session notices at the next renewal, within a third of the TTL; its locks
    and leaderships notice immediately. A lost session stays lost, even after the cluster recovers: see `restart`.
    """

    #: Raises ForkedClient in a forked child, so that the child cannot release its parent's locks.
    client: Client

    def lock(self, name: KeyLike, *, label: str | None = None) -> Mutex:
        """A lock for this session: `async with session.lock("jobs"):`, or `acquire` and `release`."""
        return Mutex(self, name, label=label)

    def semaphore(self, name: KeyLike, limit: int, *, timeout_s: float | timedelta | None = None) -> Permit:
        """One of `limit` permits, for a block: `async with session.semaphore("exports", 3):`. A session may hold several."""
        return Permit(nullcontext(self), name, limit, timeout_s)

    def election(self, name: KeyLike) -> Election:
        """An election in which this session can campaign."""
        return Election(self.client, name, session=self)
