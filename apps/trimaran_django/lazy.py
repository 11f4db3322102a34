"""Blocking objects that open nothing when they are made, and that follow the project's current client.

Each is a subclass of the real class, and borrows the attributes of a real object. A proxy with `__getattr__` would open
the store whenever a tool inspects a module, and would hide a `with` statement from its lock.
"""

from __future__ import annotations

import inspect
from abc import ABC, abstractmethod
from collections.abc import Callable
from datetime import timedelta
from functools import cache, partial, wraps
from types import EllipsisType
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Self, Unpack, cast

from django.conf import settings
from django.db import transaction
from django.utils.module_loading import import_string

from trimaran_client.background.calling import JobFunction, check_consumer
from trimaran_client.blocking.client import BlockingClient
from trimaran_client.blocking.handles import BlockingConsumer, BlockingHandle, BlockingPeriodicJob
from trimaran_client.blocking.lock import BlockingLock
from trimaran_client.blocking.queues import (
    BlockingJob,
    BlockingPriorityQueue,
    BlockingQueue,
    BlockingWorkQueue,
    complete_enqueuing,
)
from trimaran_client.blocking.sessions import BlockingElection
from trimaran_client.blocking.typed import BlockingCodecView, BlockingLive
from trimaran_client.client import Client
from trimaran_client.data.durations import seconds
from trimaran_client.data.requests import KeyLike, encode_key
from trimaran_client.keys.namespace import unwrapped
from trimaran_client.periodic.job import F, settings_of
from trimaran_client.process.django_transactions import is_in_transaction
from trimaran_client.process.forking import Process
from trimaran_client.process.log_relay import LOG
from trimaran_client.queues.enqueuing import Enqueuing, check_value, producer_of
from trimaran_client.queues.work_queue import WorkQueueOptions, source_of
from trimaran_django import outbox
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

    @property
    def _is_started(self) -> bool:
        declared = PROJECT.jobs.get(self)
        return PROJECT.started_in is Process.current and (declared is None or PROJECT.runs(declared.queue))

    def stop(self) -> None:
        is_started = self._is_started
        if PROJECT.jobs.pop(self, None) and is_started:
            super().stop()

    def wait(self) -> None:
        if not self._is_started:
            raise RuntimeError("this job is not running in this process: call trimaran_django.start() first")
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
        PROJECT.declare(self, self._start, queue=encode_key(self._name or "").decode(errors="backslashreplace"))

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

    def enqueue_on_commit(self, value: bytes, *, delay_s: float | timedelta = 0, using: str | None = None) -> str:
        """Add a job if and only if the database's transaction commits, and return its ID.

        >>> from django.db import transaction
        >>> from trimaran_django import store
        >>> orders = store.work_queue("orders")
        >>> with transaction.atomic():
        ...     job_id = orders.enqueue_on_commit(b"7")
        ...     orders.count()
        0
        >>> orders.count()
        1

        Args:
            value: what the consumer gets as `job.value`, such as a row's primary key.
            delay_s: how long the job waits, counted from this call. By default, it is available at the commit.
            using: the alias of the database. By default, Django's default one.

        The job is a row of that database until it is in the store. So it survives a crash or an outage
        after the commit, and a process that has called `start` adds it then. Outside a transaction, this is
        `enqueue`. Raises TypeError if `value` is not bytes.
        """
        check_value(value)  # now, while the transaction can still roll back
        connection = transaction.get_connection(using)
        # Unlike a lock, a job follows a TestCase's transaction too, which can capture its hook.
        if not (connection.in_atomic_block or is_in_transaction(connection)):
            return self.enqueue(value, delay_s=delay_s)
        source = source_of(self._inner)
        job_id = producer_of(source.client).new_id(seconds(delay_s))
        if not outbox.is_installed():
            warn_of_missing_app()
        if outbox.is_installed() and not outbox.is_yet_to_be_created(connection.alias):
            project_outbox().add(connection.alias, outbox.Row(job_id.decode(), self._full_name(), value))
        else:
            enqueuing = partial(Enqueuing, source.client, source.keys, job_id, value, None)
            transaction.on_commit(lambda: complete_enqueuing(self._client, enqueuing()), using=using)
        return job_id.decode()

    def cancel(self, job_id: str, *, using: str | None = None) -> bool:
        """Like a work queue's `cancel`, also for a job that is still a row of the database `using`."""
        if super().cancel(job_id):
            return True
        row = outbox.find(transaction.get_connection(using).alias, encode_key(job_id).decode())
        if row is not None and row.queue == self._full_name() and project_outbox().withdraw(row):
            return True
        return super().cancel(job_id)  # it may have been sent meanwhile

    def _full_name(self) -> bytes:
        """With the prefixes of its namespaces."""
        source = source_of(self._inner)
        _, name = unwrapped(source.client.backend, source.keys.all[:-1])
        return name


def project_outbox() -> outbox.Outbox:
    return outbox.outbox_of(PROJECT.client(), is_strict=PROJECT.is_isolated)


@cache
def warn_of_missing_app() -> None:
    LOG.warning("a job is lost if its process dies just after the commit: %s", outbox.INSTALL_STEP)


class TaskConsumer(NamedTuple):
    """The consumers of one queue of a task backend. `name` is the queue's name in Django."""

    name: str
    queue: WorkQueue
    function: Callable[[BlockingJob], object]
    number: int

    def start(self) -> None:
        self.queue._real().consume(self.function)


class HasConsumers(ABC):
    """Marks the task backend, whose module can be imported only where `django.tasks` or its backport exists."""

    @abstractmethod
    def consumers(self) -> list[TaskConsumer]: ...


def task_consumers() -> list[TaskConsumer]:
    """Those of the backends in `settings.TASKS`. Before Django 6, a project may use that name for something else."""
    given = getattr(settings, "TASKS", None)
    found = []
    for alias, params in given.items() if isinstance(given, dict) else ():
        if isinstance(params, dict) and "BACKEND" in params:
            kind = import_string(params["BACKEND"])
            if issubclass(kind, HasConsumers):
                found += kind(alias, params).consumers()
    return found


class _CodecView(_Lazy, BlockingCodecView[Any]):
    if not TYPE_CHECKING:
        _live = _deriving(BlockingCodecView.live, BlockingLive)

        @wraps(BlockingCodecView.live)
        def live(self, /, *args: object, **kwargs: object) -> BlockingLive[Any]:
            value = self._live(*args, **kwargs)
            PROJECT.live_values.add(value)  # for `start`
            return value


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
