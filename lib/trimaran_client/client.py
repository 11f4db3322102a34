"""The client and the session that programs use. To their bases, they add the methods that return views and recipes.

They share a module because each refers to the other.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta
from types import EllipsisType
from typing import TypeVar, Unpack

from trimaran_client.codecs.codec import Codec
from trimaran_client.data.requests import KeyLike
from trimaran_client.keys.namespace import NamespaceBackend
from trimaran_client.locks.election import Election
from trimaran_client.locks.lock import Lock
from trimaran_client.locks.mutex import Mutex
from trimaran_client.locks.permits import checked_limit
from trimaran_client.locks.session import TTL_S, BaseSession, SessionClient
from trimaran_client.periodic.job import PeriodicJob
from trimaran_client.periodic.schedule import NextTime
from trimaran_client.queues.priority_queue import PriorityQueue
from trimaran_client.queues.queue import Queue
from trimaran_client.queues.work_queue import WorkQueue, WorkQueueOptions
from trimaran_client.typed import CodecView

V = TypeVar("V")


class Client(SessionClient):
    # -- views
    """The methods of every store: a directory, a cluster or an embedded node.

    `trimaran.open_store` gives one whose calls you `await`, and `trimaran.open_store_blocking` one for plain code. They have the
    same methods, whose examples show the blocking form.

    Keys are text or bytes, and values are bytes. Every duration can be a number of seconds or a `timedelta`. Any call can raise
    an error from `trimaran.errors`, such as DeadlineExceeded after the store's timeout. If its `retry_safe` is false, a write
    may have been applied.
    """

    def using(
        self, *, timeout_s: float | timedelta | EllipsisType | None = ..., require_leader: bool | None = None
    ) -> Client:
        """Return a view of the store whose calls have other options. It works until the store is closed.

        >>> patient = store.using(timeout_s=120)
        >>> patient.get("greeting") is None
        True

        Args:
            timeout_s: the time limit for each call, including its retries; None for no limit.
            require_leader: fail with NoLeader, instead of waiting, if the member has no leader.

        Options that you omit stay as they are. Raises ValueError if `timeout_s` is not positive.
        """
        return Client(self.backend.using(self.backend.call_options.changed(timeout_s, require_leader)))

    def namespace(self, prefix: KeyLike) -> Client:
        """Return a view of the store that puts `prefix` before every key, and before the names of locks, queues and jobs.

        >>> shop = store.namespace("shop/")
        >>> _ = shop.put("colour", b"blue")
        >>> shop.get("colour").name, store.get("shop/colour").value
        ('colour', b'blue')

        It works until the store is closed. Leases, revisions and raw calls are not limited to the prefix.
        """
        return Client(NamespaceBackend(self.backend, prefix))

    def typed(self, codec: Codec[V] | type[V]) -> CodecView[V]:
        """Return a view of the store that reads and writes objects instead of bytes.

        >>> users = store.typed(dict)
        >>> _ = users.put("users/ada", {"city": "London"})
        >>> users.get("users/ada")
        {'city': 'London'}

        Args:
            codec: the type of the values: `str`, `int`, `dict`, `list[str]` or the like, a dataclass, a
                TypedDict or a pydantic model. Most are stored as JSON. It can also be any object with
                `encode` and `decode`, such as `trimaran.client.JSON`.

        The view's methods raise ValueError for a value that does not fit the type, or TypeError for the
        wrong class.
        """
        return CodecView(self, codec)

    # -- recipes

    def session(self, *, ttl_s: int | timedelta = TTL_S, lease_id: int = 0) -> Session:
        """Hold a lease during a block, for several locks and keys that should all end with this process.

        >>> with store.session(ttl_s=10) as session:
        ...     _ = store.put("workers/ada", b"here", lease=session.lease_id)
        ...     session.lock("locks/report").try_acquire()
        True
        >>> store.get("workers/ada") is None
        True

        With an async store, use `async with`. For a single lock, `lock` is simpler.

        Args:
            ttl_s: the session is lost if it cannot be renewed for this many seconds, 60 by default.
            lease_id: use this existing lease, with its TTL. Entering raises LeaseNotFound if it has ended.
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
        """Return a lock, which lets one process, thread or task at a time run a block.

        >>> with store.lock("locks/report"):  # waits for its turn
        ...     print("writing the report")
        writing the report

        With an async store, use `async with`. The lock is released when the block ends or the process dies.
        You can use one lock object many times, from any thread or task, and also as a decorator.

        A process that freezes for `ttl_s` loses the lock without noticing. To make a write depend on still
        holding it:

        >>> with store.lock("locks/report", timeout_s=5) as lock:
        ...     store.txn(compare=[lock.held], success=[trimaran.Put("report", b"monday")]).succeeded
        True

        Args:
            name: those who use the same name exclude each other. Every key under `{name}/` counts as a
                waiter, so give locks a prefix of their own, such as "locks/".
            ttl_s: how long the lock lasts if its holder stops renewing it, 60 s by default. The block may
                take longer.
            timeout_s: how long to wait for the lock. By default, there is no limit; 0 tries once.
            label: what others see of the holder. By default, the machine's name and the process ID.

        Entering raises TimeoutError after `timeout_s`, and RuntimeError if this thread or task would wait
        for itself: it is already inside this lock object's block, or there is no timeout and an enclosing
        `with` has the same name. It raises SessionLost or LockLost if an outage or a deletion has cost it
        its place among the waiters. Exiting raises LockLost if the lock was lost, and the program has not
        seen that through `lost`, `check`, `wait_lost` or `cancel_on_loss`.
        """
        return Lock(self, name, ttl_s=ttl_s, timeout_s=timeout_s, label=label)

    def semaphore(
        self,
        name: KeyLike,
        limit: int,
        *,
        ttl_s: int | timedelta = TTL_S,
        timeout_s: float | timedelta | None = None,
        label: str | None = None,
    ) -> Lock:
        """Return a lock that up to `limit` processes, threads or tasks can hold at a time.

        >>> exports = store.semaphore("locks/exports", 2)
        >>> with exports, exports:
        ...     print("two exports are running")
        two exports are running

        All users of a name must pass the same limit. Its other options, its methods and its errors are
        those of `lock`.
        """
        return Lock(self, name, ttl_s=ttl_s, timeout_s=timeout_s, label=label, limit=checked_limit(limit))

    def election(self, name: KeyLike) -> Election:
        """Return an election, which makes one of several processes the leader, and tells the others which one it is.

        >>> election = store.election("locks/primary")
        >>> with election.campaign(b"ada"):  # waits until it leads
        ...     election.leader().value
        b'ada'

        With an async store, use `async with`. Choose `name` as for a lock.
        """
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
        """Run `function` once in each period, in the background, on one of the processes that make this call.

        >>> import queue
        >>> sent = queue.Queue()
        >>> job = store.periodic("jobs/digest", 3600, lambda: sent.put("the digest"))
        >>> sent.get()  # a new job with an interval runs immediately
        'the digest'
        >>> job.stop()

        The store records the last run, so a restart does not repeat a period. If no process was running for
        several periods, the missed ones are merged into one run. A run that fails, or whose process dies,
        is not repeated. The job does not keep its program running: end a script with `job.wait()`. With an
        async store, do not `await` this call.

        Args:
            name: identifies the job across processes and deployments. It replaces this client's earlier job
                with that name.
            every: an interval in seconds, or a function that takes a time in UTC and returns the next
                scheduled time after it.
            function: ordinary or async. It takes no argument, or its `Run`. Its errors are logged. If you
                omit it, the result is a decorator.
            ttl_s: the TTL of each run's lock, 60 s by default.
            label: as for a lock.
            stop_timeout_s: how long a stop waits for the current run. By default, closing waits 5 s, and
                `stop` has no limit.

        Raises ValueError or TypeError for an invalid schedule.
        """
        job = PeriodicJob(self, name, every, ttl_s=ttl_s, label=label, stop_timeout_s=stop_timeout_s)
        if function is not None:
            job.start(function)
        return job

    def queue(self, name: KeyLike) -> Queue:
        """Return a first-in, first-out queue of values. A value is lost if its consumer dies: for jobs, use `work_queue`.

        >>> numbers = store.queue("numbers")
        >>> _ = numbers.enqueue(b"1"), numbers.enqueue(b"2")
        >>> numbers.dequeue()  # waits for a value
        b'1'

        The queue owns every key under `{name}/`.
        """
        return Queue(self, name)

    def priority_queue(self, name: KeyLike) -> PriorityQueue:
        """Return a queue that delivers the value with the lowest priority number first. Otherwise it is like `queue`.

        >>> alerts = store.priority_queue("alerts")
        >>> _ = alerts.enqueue(b"later", priority=9), alerts.enqueue(b"urgent", priority=1)
        >>> alerts.dequeue()
        b'urgent'
        """
        return PriorityQueue(self, name)

    def work_queue(self, name: KeyLike, **options: Unpack[WorkQueueOptions]) -> WorkQueue:
        """Return a queue that keeps each job until some process has finished it.

        >>> emails = store.work_queue("emails", attempts_max=10)
        >>> _ = emails.enqueue(b"ada@example.org")
        >>> with emails.take() as job:  # waits for a job; usually in another process
        ...     print("sending to", job.value.decode())
        sending to ada@example.org

        With an async store, use `await` and `async with`. `emails.consume(function)` runs the jobs in the
        background. A job that fails, or whose process dies, is delivered again, so make jobs safe to
        repeat.

        To record a result exactly once, pass its `Put` to `job.ack`. End a worker's script with the
        consumer's `wait()`, which lets the current job finish on SIGTERM.

        Args:
            name: the queue owns every key under `{name}/`. Give all of its consumers the same options.
            ttl_s: how long a dead consumer can keep its job, 10 s by default. A job may take longer.
            retry_delay_s: the delay after a job's first failure, 1 s by default. It doubles with each
                attempt.
            retry_delay_max_s: the longest delay. By default, `ttl_s`, or 64 times a given `retry_delay_s`.
            attempts_max: after this many deliveries, a job becomes a dead letter. By default, it is retried
                for ever.
            stop_timeout_s: how long a stop waits for a job in progress. By default, closing waits 5 s, and
                a consumer's `stop` has no limit. A job that a stop interrupts loses no attempt.
            time_limit_s: a job that takes longer fails, and becomes `lost`. By default, there is no limit.

        Raises ValueError for an invalid option.
        """
        return WorkQueue(self, name, **options)


class Session(BaseSession):
    """A lease that is renewed during a block, with the locks and keys that depend on it. `store.session` has an example.

    Exiting the block revokes the lease, which deletes all its keys. With `lease_id`, the session uses an existing lease, for
    example from the program's last run, with that lease's TTL. Raises LeaseNotFound if it no longer exists.

    If another client revokes the lease, the session notices at the next renewal, within a third of the TTL; its locks
    and leaderships notice immediately. A lost session stays lost, even after the cluster recovers: see `restart`.
    """

    #: Raises ForkedClient in a forked child, so that the child cannot release its parent's locks.
    client: Client

    def lock(self, name: KeyLike, *, label: str | None = None) -> Mutex:
        """Return a lock on this session's lease. Unlike `store.lock`, it has `acquire`, `try_acquire` and `release`.

        >>> with store.session() as ours, store.session() as theirs:
        ...     with ours.lock("locks/report"):
        ...         theirs.lock("locks/report").try_acquire()
        False

        With an async store, use `async with`. Threads or tasks that compete for a lock need a session each.
        `name` and `label` are as for `store.lock`.
        """
        return Mutex(self, name, label=label)

    def semaphore(
        self, name: KeyLike, limit: int, *, timeout_s: float | timedelta | None = None, label: str | None = None
    ) -> Mutex:
        """Return one permit of `store.semaphore`, on this session's lease. A session may hold several."""
        return Mutex(self, name, label=label, limit=checked_limit(limit), timeout_s=timeout_s)

    def election(self, name: KeyLike) -> Election:
        """Like `store.election`, but its campaigns use this session's lease."""
        return Election(self.client, name, session=self)
