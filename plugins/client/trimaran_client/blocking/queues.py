"""Queues and work queues for threads."""

from __future__ import annotations

from datetime import timedelta
from functools import partial

from trimaran_client.blocking.acquiring import acquiring, releasing
from trimaran_client.blocking.adapters import Adapter, Forwarded, blocking, on_thread
from trimaran_client.blocking.claiming import EnteredClaim
from trimaran_client.blocking.holding import Entering
from trimaran_client.blocking.sessions import ClaimAdapter
from trimaran_client.client import Client
from trimaran_client.kinds import check_blocking
from trimaran_client.queues.job import Job
from trimaran_client.queues.priority_queue import PriorityQueue
from trimaran_client.queues.queue import Queue
from trimaran_client.queues.work_queue import JOB_TTL_S, WorkQueue
from trimaran_client.requests import KeyLike


class BlockingQueue(Adapter[Queue]):
    def __init__(self, client: Adapter[Client], name: KeyLike) -> None:
        check_blocking(client)
        self.binding = client.binding.view(lambda inner: Queue(inner, name))

    enqueue = blocking(Queue.enqueue)
    dequeue = acquiring(Queue.dequeue)


class BlockingPriorityQueue(Adapter[PriorityQueue]):
    def __init__(self, client: Adapter[Client], name: KeyLike) -> None:
        check_blocking(client)
        self.binding = client.binding.view(lambda inner: PriorityQueue(inner, name))

    enqueue = blocking(PriorityQueue.enqueue)
    dequeue = acquiring(PriorityQueue.dequeue)


class BlockingJob(ClaimAdapter[Job]):
    """A job that this consumer holds; see `Job`."""

    ack = blocking(Job.ack)
    release = releasing(Job.release)
    wait_lost = blocking(Job.wait_lost)
    check = on_thread(Job.check)

    id = Forwarded[str]()
    value = Forwarded[bytes]()
    attempt = Forwarded[int]()
    is_settled = Forwarded[bool]()


class BlockingWorkQueue(Adapter[WorkQueue]):
    """`queue.enqueue(b"job")`, and `with queue.take() as job:` in any number of threads and processes."""

    def __init__(
        self,
        client: Adapter[Client],
        name: KeyLike,
        *,
        ttl_s: int | timedelta = JOB_TTL_S,
        retry_delay_s: float | timedelta | None = None,
        retry_delay_max_s: float | timedelta | None = None,
        attempts_max: int | None = None,
    ) -> None:
        check_blocking(client)
        make = partial(
            WorkQueue,
            name=name,
            ttl_s=ttl_s,
            retry_delay_s=retry_delay_s,
            retry_delay_max_s=retry_delay_max_s,
            attempts_max=attempts_max,
        )
        self.binding = client.binding.view(make)
        self._client = client

    def enqueue(self, value: bytes, *, delay_s: float | timedelta = 0) -> str:
        """Add a job that is available after `delay_s`; returns its ID. A failed or interrupted call may have added it."""
        return self._client.run(self.inner._enqueue_with, value, delay_s)

    def take(self, *, timeout_s: float | timedelta | None = None) -> Entering[BlockingJob]:
        """Wait for a job, and hold it during a block. See `WorkQueue.take`."""
        block_type = partial(EnteredClaim, here=self._client.binding.current().here)
        return Entering(self.portal, partial(self.inner.take, timeout_s=timeout_s), BlockingJob, block_type)

    enqueue_op = on_thread(WorkQueue.enqueue_op)
    count = blocking(WorkQueue.count)
    dead_letters = blocking(WorkQueue.dead_letters)
    requeue = blocking(WorkQueue.requeue)
    discard = blocking(WorkQueue.discard)
