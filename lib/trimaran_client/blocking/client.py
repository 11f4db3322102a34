"""The client for threads: the methods of trimaran_client.Client without `await`. Any number of threads can use it.

An exception from a signal handler, such as KeyboardInterrupt, cancels a waiting call. After the client is closed, all
calls, including pending ones, raise ClientClosed.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Coroutine
from contextlib import suppress
from datetime import timedelta
from functools import partial
from math import inf
from operator import methodcaller
from types import EllipsisType, TracebackType
from typing import Any, Concatenate, ParamSpec, Self, TypeVar, Unpack, overload

from google.protobuf.message import Message

from trimaran.api.errors import DeadlineExceeded
from trimaran.clock import monotonic
from trimaran_client.blocking.acquisitions import acquiring, give_up_acquisitions, releasing
from trimaran_client.blocking.adapters import Adapter, adapted, blocking, deriving, entering, same_as
from trimaran_client.blocking.binding import Binding
from trimaran_client.blocking.blocks import Entering
from trimaran_client.blocking.calling import BlockingBackend, BlockingResponses
from trimaran_client.blocking.handles import BlockingPeriodicJob
from trimaran_client.blocking.lock import BlockingLock
from trimaran_client.blocking.operating import BlockingAuth, BlockingCluster, BlockingMaintenance
from trimaran_client.blocking.queues import BlockingPriorityQueue, BlockingQueue, BlockingWorkQueue
from trimaran_client.blocking.routes import RunsOn, thread_for, until
from trimaran_client.blocking.sessions import BlockingElection, BlockingSession, block_of_session
from trimaran_client.blocking.typed import BlockingCodecView
from trimaran_client.blocking.undoing import BlockingHistory, BlockingRevert
from trimaran_client.blocking.waiting import call_in, may_be_lost
from trimaran_client.blocking.watching import BlockingHeldLease, BlockingScan, BlockingWatch
from trimaran_client.client import Client
from trimaran_client.codecs.codec import Codec
from trimaran_client.data.requests import Delete, Get, KeyLike, Op, Put, Txn, encode_key
from trimaran_client.data.values import DeleteResult, OpResult, PutResult, RangePage, TxnResult
from trimaran_client.keys.counting import UncontendedCounters
from trimaran_client.life.closing import lives_of
from trimaran_client.life.timeouts import CallTimeout, ending_at
from trimaran_client.locks.session import TTL_S
from trimaran_client.periodic.schedule import NextTime
from trimaran_client.process.without_loop import NeedsLoop, complete_here
from trimaran_client.queues.work_queue import WorkQueueOptions
from trimaran_client.threads.portal import Portal

M = TypeVar("M", bound=Message)
P = ParamSpec("P")
T = TypeVar("T")
V = TypeVar("V")

# Looking them up in their class would slow down a cached read.
_CALLING_THREAD = RunsOn.CALLING_THREAD
_CLIENT_THREAD = RunsOn.CLIENT_THREAD


class BlockingClient(Adapter[Client]):
    """The methods of every store, for plain code and any number of threads. `trimaran.open_store_blocking` opens one.

    Keys are text or bytes, and values are bytes. Every duration can be a number of seconds or a `timedelta`. Any call can raise
    an error from `trimaran.errors`, such as DeadlineExceeded after the store's timeout. If its `retry_safe` is false, a write
    may have been applied.

    Signal handlers may call it. An exception from one, such as KeyboardInterrupt, cancels a waiting call. After the client
    is closed, calls raise ClientClosed. In a forked child, it opens a connection of its own; an embedded node, and the
    parent's locks, leases and watches, raise ForkedClient.
    """

    def __init__(self, portal: Portal[Any], inner: Client, here: Client | None = None) -> None:
        # `inner` is the async client, for use in the portal's thread only. `here` is the same client for the calling thread, if
        # its backend can block it: its coroutines never wait for a loop.
        self._binding = Binding(portal, inner, here=here)
        #: The keys of the running increments.
        self._counting: list[KeyLike] = []
        self._uncontended = UncontendedCounters()

    def _run(
        self, method: Callable[Concatenate[Client, P], Coroutine[Any, Any, T]], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        here = self._binding.current().here
        thread = _CALLING_THREAD
        if kwargs:
            thread = thread_for(kwargs)
        if here is None or may_be_lost() or thread is _CLIENT_THREAD:
            return super()._run(method, *args, **kwargs)
        if thread is _CALLING_THREAD:
            return complete_here(method(here, *args, **kwargs))
        began = monotonic()
        try:
            return complete_here(method(here, *args, **kwargs))
        except NeedsLoop:
            ends_at = began + (self._inner.backend.call_timeout_s or inf)
        result: T = call_in(self._portal, _call_until, partial(method, self._inner, *args, **kwargs), ends_at)
        return result

    @property
    def backend(self) -> BlockingBackend:
        return adapted(BlockingBackend, self._binding.view(lambda client: client.backend))

    @property
    def cluster(self) -> BlockingCluster:
        """The calls that list, add, remove and change the members of the cluster.

        >>> [member.name for member in store.cluster.members()]
        ['default']
        """
        return adapted(BlockingCluster, self._binding.view(lambda client: client.cluster))

    @property
    def maintenance(self) -> BlockingMaintenance:
        """The calls for a member's status, alarms, snapshots and defragmentation.

        >>> store.maintenance.status().errors
        ()
        """
        return adapted(BlockingMaintenance, self._binding.view(lambda client: client.maintenance))

    @property
    def auth(self) -> BlockingAuth:
        """The calls that manage users, roles and permissions.

        >>> store.auth.user_add("ada", "change-me")
        >>> store.auth.user_list()
        ('ada',)
        """
        return adapted(BlockingAuth, self._binding.view(lambda client: client.auth))

    @same_as(Client.using)
    def using(
        self, *, timeout_s: float | timedelta | EllipsisType | None = ..., require_leader: bool | None = None
    ) -> BlockingClient:
        options = self._binding.inner.backend.call_options.changed(timeout_s, require_leader)
        return self._view(lambda client: Client(client.backend.using(options)))

    @same_as(Client.namespace)
    def namespace(self, prefix: KeyLike) -> BlockingClient:
        return self._view(lambda client: client.namespace(prefix))

    def _view(self, make: Callable[[Client], Client]) -> BlockingClient:
        return adapted(BlockingClient, self._binding.view(make, is_direct=True))

    def typed(self, codec: Codec[V] | type[V]) -> BlockingCodecView[V]:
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
        return BlockingCodecView(self, codec)

    # -- reads

    get = blocking(Client.get)
    get_range = blocking(Client.get_range)
    get_prefix = blocking(Client.get_prefix)
    request = blocking(Client.request)
    scan = deriving(Client.scan, BlockingScan)

    # -- writes

    put = blocking(Client.put)
    put_if_missing = blocking(Client.put_if_missing)
    delete = blocking(Client.delete)
    delete_range = blocking(Client.delete_range)
    delete_prefix = blocking(Client.delete_prefix)
    txn = blocking(Client.txn)
    compact = blocking(Client.compact)

    @same_as(Client.increment)
    def increment(self, key: KeyLike, by: int = 1, *, ttl_s: int | timedelta | None = None) -> int:
        try:
            self._counting.append(key)
            return self._increment(key, by, ttl_s)
        finally:
            with suppress(ValueError):  # it was interrupted before the key was added
                self._counting.remove(key)

    def _increment(self, key: KeyLike, by: int, ttl_s: int | timedelta | None) -> int:
        """Increment on the calling thread, or under contention in the client's thread, which combines concurrent calls."""
        bound = self._binding.current()
        in_task = partial(bound.inner.increment, key, by, ttl_s=ttl_s)
        if bound.here is None or may_be_lost() or self._counting.count(key) > 1:
            return call_in(bound.portal, in_task)
        ends_at = monotonic() + (bound.inner.backend.call_timeout_s or inf)
        try:
            backend = partial(until, bound.here.backend, ends_at)
            try:
                value = complete_here(self._uncontended.try_to_increment(backend, encode_key(key), by, ttl_s))
            except NeedsLoop:
                value = None
            if value is not None:
                return value
            # Another call has written the counter, or the server needs a lease for the TTL.
            total: int = call_in(bound.portal, _call_until, in_task, ends_at)
        except DeadlineExceeded as error:
            raise CallTimeout(f"increment has timed out ({error})") from error
        return total

    @overload
    def do(self, op: Put) -> PutResult: ...
    @overload
    def do(self, op: Get) -> RangePage: ...
    @overload
    def do(self, op: Delete) -> DeleteResult: ...
    @overload
    def do(self, op: Txn) -> TxnResult: ...
    def do(self, op: Op) -> OpResult:
        """Run one operation, a Put, Get, Delete or Txn, and return its result.

        >>> store.do(trimaran.Put("greeting", b"hello")).revision
        2
        """
        return self._run(_do, op)

    # -- the past

    revision_at = blocking(Client.revision_at)
    time_of = blocking(Client.time_of)
    history = entering(Client.history, BlockingHistory)
    revert = entering(Client.revert, BlockingRevert)

    # -- watches and leases

    watch = entering(Client.watch, BlockingWatch)
    watch_range = entering(Client.watch_range, BlockingWatch)
    watch_prefix = entering(Client.watch_prefix, BlockingWatch)
    lease = entering(Client.lease, BlockingHeldLease)
    lease_grant = acquiring(Client.lease_grant)
    lease_revoke = releasing(Client.lease_revoke)
    lease_renew = blocking(Client.lease_renew)
    lease_time_to_live = blocking(Client.lease_time_to_live)
    leases = blocking(Client.leases)

    # -- services

    def call(self, path: str, request: Message, response: type[M], *, endpoint: str | None = None) -> M:
        """Call any unary RPC by its path, such as a services plugin's.

        >>> from trimaran.api.messages import StatusRequest, StatusResponse
        >>> store.call("/etcdserverpb.Maintenance/Status", StatusRequest(), StatusResponse).isLearner
        False

        Args:
            path: "/PACKAGE.SERVICE/METHOD".
            request: the protobuf message to send.
            response: the class of the message that comes back.
            endpoint: the member to ask. By default, any.

        Unknown RPCs count as writes, and are not retried if they may have been applied. Raises an ApiError
        with the RPC's status.
        """
        return response.FromString(self.backend.call(path, request.SerializeToString(), endpoint=endpoint))

    def call_stream(
        self, path: str, request: Message, response: type[M], *, endpoint: str | None = None
    ) -> Entering[BlockingResponses[M]]:
        """Call a server-streaming RPC, and read its responses during a block. The arguments are those of `call`.

        >>> from trimaran.api.messages import SnapshotRequest, SnapshotResponse
        >>> with store.call_stream("/etcdserverpb.Maintenance/Snapshot", SnapshotRequest(), SnapshotResponse) as responses:
        ...     sum(len(each.blob) for each in responses) > 0
        True

        With an async store, use `async with` and `async for`.
        """
        make = partial(self._inner.call_stream, path, request, response, endpoint=endpoint)
        return Entering(self._portal, make, BlockingResponses[M])

    # -- recipes; the others are in recipes.py

    session = entering(Client.session, BlockingSession, block_of_session)

    @same_as(Client.election)
    def election(self, name: KeyLike) -> BlockingElection:
        return adapted(BlockingElection, self._binding.view(lambda client: client.election(name)))

    @same_as(Client.lock)
    def lock(
        self,
        name: KeyLike,
        *,
        ttl_s: int | timedelta = TTL_S,
        timeout_s: float | timedelta | None = None,
        label: str | None = None,
    ) -> BlockingLock:
        make = methodcaller("lock", name, ttl_s=ttl_s, timeout_s=timeout_s, label=label)
        return adapted(BlockingLock, self._binding.view(make, is_direct=True))

    @same_as(Client.semaphore)
    def semaphore(
        self,
        name: KeyLike,
        limit: int,
        *,
        ttl_s: int | timedelta = TTL_S,
        timeout_s: float | timedelta | None = None,
        label: str | None = None,
    ) -> BlockingLock:
        make = methodcaller("semaphore", name, limit, ttl_s=ttl_s, timeout_s=timeout_s, label=label)
        return adapted(BlockingLock, self._binding.view(make, is_direct=True))

    @same_as(Client.periodic)
    def periodic(
        self,
        name: KeyLike,
        every: float | timedelta | NextTime,
        function: Callable[..., object] | None = None,
        *,
        ttl_s: int | timedelta = TTL_S,
        label: str | None = None,
        stop_timeout_s: float | timedelta | None = None,
    ) -> BlockingPeriodicJob:
        make = methodcaller("periodic", name, every, ttl_s=ttl_s, label=label, stop_timeout_s=stop_timeout_s)
        job = adapted(BlockingPeriodicJob, self._binding.view(make))
        if function is not None:
            job.start(function)
        return job

    @same_as(Client.queue)
    def queue(self, name: KeyLike) -> BlockingQueue:
        return BlockingQueue(self, name)

    @same_as(Client.priority_queue)
    def priority_queue(self, name: KeyLike) -> BlockingPriorityQueue:
        return BlockingPriorityQueue(self, name)

    @same_as(Client.work_queue)
    def work_queue(self, name: KeyLike, **options: Unpack[WorkQueueOptions]) -> BlockingWorkQueue:
        return BlockingWorkQueue(self, name, **options)


class OpenClient(BlockingClient):
    """A client that is open from creation until its `with` block exits, `close()` is called or the program exits."""

    def close(self) -> None:
        """Close the store, and release its locks and leases. The end of its `with` block, or of the program, does the same.

        >>> other = trimaran.open_store_blocking("data")
        >>> other.close()

        It first waits up to 5 s for other threads to finish their jobs, and to leave the blocks of their locks. A lock
        that is still in use then is not released. Threads that are blocked in a call raise ClientClosed.
        """
        bound = self._binding.latest()  # not `current`, which would open the store in a forked child
        portal = bound.portal
        portal.check_may_wait()
        lives = lives_of(bound.inner.backend)
        lives.begin_closing(threading.current_thread())
        portal.before_close(lives.at(portal.thread_id).drain)
        give_up_acquisitions(portal)
        portal.close_and_wait()
        if not portal.is_forked:
            portal.closed.result()  # raises the error with which a node has failed

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()


async def _call_until(call: Callable[[], Coroutine[Any, Any, T]], ends_at: float) -> T:
    with ending_at(ends_at):
        return await call()


async def _do(client: Client, op: Op) -> OpResult:
    return await client.do(op)
