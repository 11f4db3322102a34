"""Queues and work queues for threads."""

from __future__ import annotations

import threading
from collections.abc import Callable
from datetime import timedelta
from functools import partial
from math import inf

from trimaran.api.errors import ApiError
from trimaran.clock import monotonic
from trimaran_client.background.calling import JobFunction
from trimaran_client.blocking.acquisitions import acquiring, releasing
from trimaran_client.blocking.adapters import (
    Adapter,
    Forwarded,
    binding_of,
    blocking,
    on_thread,
    run_on_thread,
    same_as,
)
from trimaran_client.blocking.blocks import Entering
from trimaran_client.blocking.direct_locks import EnteredClaim
from trimaran_client.blocking.handles import BlockingConsumer, drain_before_closing
from trimaran_client.blocking.routes import until
from trimaran_client.blocking.sessions import ClaimAdapter
from trimaran_client.blocking.waiting import call_in, may_be_lost
from trimaran_client.client import Client
from trimaran_client.data.durations import seconds
from trimaran_client.data.kinds import check_blocking
from trimaran_client.data.requests import KeyLike, Op
from trimaran_client.life.closing import lives_of
from trimaran_client.life.in_progress import POLL_S, Doer
from trimaran_client.process.django_connections import check_no_django_transaction
from trimaran_client.process.without_loop import complete_here
from trimaran_client.queues.delivery import Delivery
from trimaran_client.queues.enqueuing import Enqueuing
from trimaran_client.queues.job import Job
from trimaran_client.queues.priority_queue import PriorityQueue
from trimaran_client.queues.queue import Queue
from trimaran_client.queues.work_queue import (
    JOB_TTL_S,
    WorkQueue,
    checked_once,
    source_of,
    start_consumer,
    start_enqueuing,
)


class BlockingQueue(Adapter[Queue]):
    """A first-in, first-out queue of values. `store.queue` has an example."""

    def __init__(self, client: Adapter[Client], name: KeyLike) -> None:
        check_blocking(client)
        self._binding = binding_of(client).view(lambda inner: Queue(inner, name))

    enqueue = blocking(Queue.enqueue)
    dequeue = acquiring(Queue.dequeue)


class BlockingPriorityQueue(Adapter[PriorityQueue]):
    """A queue that delivers the value with the lowest priority number first. `store.priority_queue` has an example."""

    def __init__(self, client: Adapter[Client], name: KeyLike) -> None:
        check_blocking(client)
        self._binding = binding_of(client).view(lambda inner: PriorityQueue(inner, name))

    enqueue = blocking(PriorityQueue.enqueue)
    dequeue = acquiring(PriorityQueue.dequeue)


class BlockingJob(ClaimAdapter[Job]):
    """A job that you have taken from a work queue.

    Like a lock, it has `held`, `fencing_token`, `lost`, `check` and `cancel_on_loss`.

    Attributes:
        value: the bytes that were passed to `enqueue`.
        id: the same for each delivery, so that a consumer can detect a repeated one.
        attempt: 1 for the first delivery.
    """

    @same_as(Job.ack)
    def ack(self, *ops: Op) -> None:
        check_no_django_transaction("a job cannot be acknowledged", also_manual=True)
        self._run(Job.ack, *ops)

    release = releasing(Job.release)
    defer = releasing(Job.defer)
    wait_lost = blocking(Job.wait_lost)
    check = on_thread(Job.check)

    id = Forwarded[str]()
    value = Forwarded[bytes]()
    attempt = Forwarded[int]()
    is_settled = Forwarded[bool]()
    is_stopping = Forwarded[bool]()


class BlockingWorkQueue(Adapter[WorkQueue]):
    """A queue that keeps each job until some process has finished it. `store.work_queue` has an example, and the options."""

    def __init__(
        self,
        client: Adapter[Client],
        name: KeyLike,
        *,
        ttl_s: int | timedelta = JOB_TTL_S,
        retry_delay_s: float | timedelta | None = None,
        retry_delay_max_s: float | timedelta | None = None,
        attempts_max: int | None = None,
        stop_timeout_s: float | timedelta | None = None,
        time_limit_s: float | timedelta | None = None,
    ) -> None:
        check_blocking(client)
        make = partial(
            WorkQueue,
            name=name,
            ttl_s=ttl_s,
            retry_delay_s=retry_delay_s,
            retry_delay_max_s=retry_delay_max_s,
            attempts_max=attempts_max,
            stop_timeout_s=stop_timeout_s,
            time_limit_s=time_limit_s,
        )
        self._binding = binding_of(client).view(make)
        self._client = client

    @same_as(WorkQueue.enqueue)
    def enqueue(self, value: bytes, *, delay_s: float | timedelta = 0) -> str:
        return complete_enqueuing(self._client, start_enqueuing(self._inner, value, delay_s))

    @same_as(WorkQueue.enqueue_once)
    def enqueue_once(
        self, key: KeyLike, value: bytes, *, within_s: float | timedelta, delay_s: float | timedelta = 0
    ) -> str:
        queue = self._inner
        return complete_enqueuing(
            self._client, start_enqueuing(queue, value, delay_s, checked_once(queue, key, within_s))
        )

    @same_as(WorkQueue.take)
    def take(self, *, timeout_s: float | timedelta | None = None) -> Entering[BlockingJob]:
        portal = self._portal
        source = source_of(self._inner)

        def make() -> Delivery:
            check_no_django_transaction("a job cannot be taken")  # the end of its block acknowledges it
            thread = threading.current_thread()
            doer = Doer(thread, portal.thread_id, thread.daemon)
            delivery = Delivery(source, seconds(timeout_s), doer)
            life = lives_of(source.client.backend).at(portal.thread_id)
            while not life.may_take(doer):  # wait outside the timeout, which implies an empty queue
                threading.Event().wait(POLL_S)
            return delivery

        drain_before_closing(portal, source.client.backend)
        here = binding_of(self._client).current().here
        return Entering(portal, make, BlockingJob, partial(EnteredClaim, here=here))

    def consume(
        self, function: Callable[[BlockingJob], object], *, idle_timeout_s: float | timedelta | None = None
    ) -> BlockingConsumer:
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

        An ordinary function runs in a worker thread. All async ones share one lasting asyncio loop.
        """
        called = JobFunction(function, has_own_loop=True, is_consumer=True)
        portal = self._portal
        source = source_of(self._inner)
        drain_before_closing(portal, source.client.backend)
        portal.keep_open()
        adapt = partial(BlockingJob, portal)
        consumer = run_on_thread(portal, partial(start_consumer, source, called, adapt, idle_timeout_s))
        return BlockingConsumer(portal, consumer)

    enqueue_op = on_thread(WorkQueue.enqueue_op)
    count = blocking(WorkQueue.count)
    stats = blocking(WorkQueue.stats)
    cancel = blocking(WorkQueue.cancel)
    dead_letters = blocking(WorkQueue.dead_letters)
    requeue = blocking(WorkQueue.requeue)
    discard = blocking(WorkQueue.discard)


def complete_enqueuing(client: Adapter[Client], enqueuing: Enqueuing) -> str:
    """Run the call, in the usual case without the client's thread. Returns the job's ID."""
    bound = binding_of(client).current()
    is_complete = False
    if bound.here is not None and not may_be_lost():
        failures: list[ApiError] = []
        ends_at = monotonic() + (bound.inner.backend.call_timeout_s or inf)
        backend = until(bound.here.backend, ends_at, failures)
        is_complete = complete_here(enqueuing.try_here(backend, failures))
    if not is_complete:
        call_in(bound.portal, enqueuing.finish)
    return enqueuing.job_id.decode()
