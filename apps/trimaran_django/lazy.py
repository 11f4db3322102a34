"""Blocking objects that open nothing when they are made, and that follow the project's current client.

Each is a subclass of the real class, and borrows the attributes of a real object. A proxy with `__getattr__` would open
the store whenever a tool inspects a module, and would hide a `with` statement from its lock.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from datetime import timedelta
from functools import partial, wraps
from types import EllipsisType
from typing import TYPE_CHECKING, Any, Final, Self, Unpack, cast

from django.db import transaction

from trimaran_client.background.calling import JobFunction, check_consumer
from trimaran_client.blocking.client import BlockingClient
from trimaran_client.blocking.handles import BlockingConsumer, BlockingHandle, BlockingPeriodicJob
from trimaran_client.blocking.lock import BlockingLock
from trimaran_client.blocking.queues import BlockingJob, BlockingPriorityQueue, BlockingQueue, BlockingWorkQueue
from trimaran_client.blocking.sessions import BlockingElection
from trimaran_client.blocking.typed import BlockingCodecView, BlockingLive
from trimaran_client.client import Client
from trimaran_client.data.requests import KeyLike
from trimaran_client.keys.namespace import unwrapped
from trimaran_client.periodic.job import F, settings_of
from trimaran_client.process.forking import Process
from trimaran_client.queues.work_queue import WorkQueueOptions
from trimaran_django.project import PROJECT

#: Checks the arguments of a declaration, so that tests find a mistake although they start no job. It sends nothing.
_CHECKING: Final = Client(cast(Any, None))


class _Lazy:
    """A proxy that is resolved on use. `make` returns the real object for the current client."""

    #: The instance attributes of the real classes.
    _BORROWED = frozenset(
        ("_binding", "_client", "_codec", "_is_thread_safe", "_counting", "_uncontended", "_items", "_pulls")
    )

    def __init__(self, make: Callable[[], object] = PROJECT.client, name: object = None) -> None:
        self._make = make
        self._name = name if isinstance(name, str | bytes) else None
        self._made: dict[object, object] = {}

    def _shown_name(self) -> str | bytes | None:
        """The name that it was declared with, because asking the real object would open the store."""
        return self._name

    def __deepcopy__(self, _memo: object) -> Self:
        """Return itself. Django copies the attributes that `setUpTestData` has set."""
        return self

    def _real(self) -> Any:
        if (found := self._made.get(client := PROJECT.client())) is None:
            found = self._made.setdefault(client, self._make())
            for earlier in self._made.copy().keys() - {client}:
                self._made.pop(earlier, None)
        return found

    def _later(self, method: str, /, *args: object, **kwargs: object) -> Callable[[], Any]:
        return lambda: getattr(self._real(), method)(*args, **kwargs)

    if not TYPE_CHECKING:  # a type checker would accept any name

        def __getattr__(self, name: str) -> object:
            if name in self._BORROWED:
                return getattr(self._real(), name)
            return getattr(super(), "__getattr__", self.__getattribute__)(name)


def _deriving(method: Callable[..., object], real: type) -> Callable[..., _Lazy]:
    """Make a method that returns a lazy object of the class `real`."""
    kind, signature = (
        real if issubclass(real, _Lazy) else type(real.__name__, (_Lazy, real), {}),
        inspect.signature(method),
    )

    def derive(self: _Lazy, /, *args: object, **kwargs: object) -> Any:
        given = signature.bind(self, *args, **kwargs).arguments
        return kind(self._later(method.__name__, *args, **kwargs), given.get("name", given.get("key")))

    derive.__name__, derive.__doc__ = method.__name__, method.__doc__
    return derive


class _Declared(_Lazy, BlockingHandle[Any]):
    """A handle whose job runs once the project has started."""

    def stop(self) -> None:
        if PROJECT.jobs.pop(self, None) and PROJECT.started_in is Process.current:
            super().stop()

    def wait(self) -> None:
        if PROJECT.started_in is not Process.current:
            raise RuntimeError("no job is running in this process: call trimaran_django.start() first")
        super().wait()


class _PeriodicJob(_Declared, BlockingPeriodicJob):
    def start(self, function: F) -> F:
        JobFunction(function, has_own_loop=True)  # checks it
        PROJECT.declare(self, self._later("start", function), self._full_key)
        return function

    __call__ = start

    def _full_key(self) -> bytes:
        settings = settings_of(self._inner)
        return unwrapped(settings.client.backend, settings.key)[1]


class DeclaredConsumer(_Declared, BlockingConsumer):
    def __init__(
        self, queue: WorkQueue, function: Callable[[BlockingJob], object], idle_timeout_s: float | timedelta | None
    ) -> None:
        check_consumer(function)
        self.queue, self.function, self._name = queue, function, queue._name
        self._idle_timeout_s = idle_timeout_s
        self._running: BlockingConsumer | None = None
        PROJECT.declare(self, self._start)

    def _start(self) -> None:
        self._running = self.queue._real().consume(self.function, idle_timeout_s=self._idle_timeout_s)

    def _real(self) -> BlockingConsumer | None:
        return self._running


class WorkQueue(_Lazy, BlockingWorkQueue):
    """The result of `store.work_queue`: a blocking work queue that also has `enqueue_on_commit`."""

    def consume(
        self, function: Callable[[BlockingJob], object], *, idle_timeout_s: float | timedelta | None = None
    ) -> BlockingConsumer:
        """Declare a consumer, which calls `function` with one job at a time, in the processes that call `start`.

        >>> from trimaran_django import store
        >>> orders = store.work_queue("orders", attempts_max=10)
        >>> _ = orders.consume(lambda job: print("shipping", job.value))

        Do this in a module that your `AppConfig.ready()` imports. A job is finished when the function
        returns, and is retried if it raises an exception.
        """
        return DeclaredConsumer(self, function, idle_timeout_s)

    def enqueue_on_commit(self, value: bytes, *, delay_s: float | timedelta = 0, using: str | None = None) -> None:
        """Add a job when the database's transaction commits; outside a transaction, immediately. A rollback adds none.

        >>> from django.db import transaction
        >>> from trimaran_django import store
        >>> orders = store.work_queue("orders")
        >>> with transaction.atomic():
        ...     orders.enqueue_on_commit(b"7")
        ...     orders.count()
        0
        >>> orders.count()
        1

        Args:
            value: what the consumer gets as `job.value`, such as a row's primary key.
            delay_s: how long the job waits after the commit. By default, it is available immediately.
            using: the alias of the database. By default, Django's default one.

        Raises TypeError if `value` is not bytes. If the process dies after the commit, or the store is
        unreachable, the rows are committed without their job.
        """
        if not isinstance(value, bytes):  # now, while the transaction can still roll back
            raise TypeError(f"a job's value must be bytes, not {type(value).__name__}")
        transaction.on_commit(partial(self.enqueue, value, delay_s=delay_s), using=using)


class _CodecView(_Lazy, BlockingCodecView[Any]):
    if not TYPE_CHECKING:
        live = _deriving(BlockingCodecView.live, BlockingLive)


class Store(_Lazy, BlockingClient):
    """The class of `trimaran_django.store`, which has the methods of a blocking store.

    >>> from trimaran_django import store
    >>> with store.lock("locks/report"):
    ...     store.increment("reports")
    1

    It opens at its first call, with the arguments in `settings.TRIMARAN`. Making a view, lock, semaphore,
    queue, election, live value or periodic job opens nothing, so you can do that when a module is imported.
    """

    def work_queue(self, name: KeyLike, **options: Unpack[WorkQueueOptions]) -> WorkQueue:
        _CHECKING.work_queue(name, **options)
        return WorkQueue(self._later("work_queue", name, **options), name)

    def namespace(self, prefix: KeyLike) -> Store:
        return Store(self._later("namespace", prefix), prefix)

    def using(
        self, *, timeout_s: float | timedelta | EllipsisType | None = ..., require_leader: bool | None = None
    ) -> Store:
        return Store(self._later("using", timeout_s=timeout_s, require_leader=require_leader))

    if not TYPE_CHECKING:  # they have the signatures of the base class
        typed = _deriving(BlockingClient.typed, _CodecView)
        lock = _deriving(BlockingClient.lock, BlockingLock)
        semaphore = wraps(BlockingClient.semaphore)(_deriving(BlockingClient.semaphore, BlockingLock))
        election = _deriving(BlockingClient.election, BlockingElection)
        queue = _deriving(BlockingClient.queue, BlockingQueue)
        priority_queue = _deriving(BlockingClient.priority_queue, BlockingPriorityQueue)

        def periodic(self, name: KeyLike, every: Any, function: Any = None, **options: Any) -> BlockingPeriodicJob:
            _CHECKING.periodic(name, every, **options)
            job = _PeriodicJob(self._later("periodic", name, every, **options), name)
            if function is not None:
                job.start(function)
            return job
