"""`queue.consume`: takes one job after another, and passes each to a function.

Invariant: a job starts only when the previous one is acknowledged. In a backlog of short jobs, its claim is sent together with
that acknowledgement, so that the store syncs both at once. They are separate requests, on separate leases.
"""

from __future__ import annotations

import asyncio
import inspect
import re
import threading
from collections.abc import Callable
from functools import partial
from math import inf
from typing import Any, Final, cast

import anyio.from_thread
import anyio.lowlevel

from trimaran.api.errors import ApiError
from trimaran_client.background.calling import JobFunction, until_shared_loop_is_free
from trimaran_client.background.handle import Handle
from trimaran_client.background.worker import BaseWorker
from trimaran_client.calls.outage import RETRY_S, is_closed, is_outage
from trimaran_client.data.named import Named
from trimaran_client.life.detached import Missed
from trimaran_client.life.tasks import Tasks
from trimaran_client.life.timeouts import GRACE_S
from trimaran_client.process.forking import Process
from trimaran_client.process.log_relay import LOG
from trimaran_client.queues.delivery import Delivery, Source
from trimaran_client.queues.inner_job import InnerJob, JobLost
from trimaran_client.queues.job import Job, inner_job
from trimaran_client.queues.queue import QueueEmpty
from trimaran_client.queues.stats import read_stats

#: A job that takes longer is logged.
_SLOW_S: Final = 600


class _AckFailed(Exception):
    """Carries the error of the previous job's acknowledgement through a take, which must not treat it as its own."""


class Consumer(Named, Handle):
    """The result of `queue.consume`."""

    def __init__(self, worker: BaseWorker) -> None:
        self._workers = {Process.current: worker}
        self._queue_name = worker.prefix[:-1]

    def _shown_name(self) -> bytes:
        return self._queue_name


class ConsumingWorker(BaseWorker):
    """Takes a queue's jobs and calls a function with each. `adapt` turns a job into the function's argument."""

    _INTERRUPTED = "Its job is interrupted, and will be delivered again"

    def __init__(
        self, source: Source, function: JobFunction, adapt: Callable[[Job], object], idle_timeout_s: float | None
    ) -> None:
        self._source = source
        self._adapt = adapt
        self._idle_timeout_s = idle_timeout_s
        #: The acknowledgement that runs beside the next take, its job, and its error.
        self._ack_task = Tasks()
        self._acknowledging: InnerJob | None = None
        self._ack_errors: list[ApiError] = []
        #: A death during that acknowledgement costs the next job an attempt too, which must not be its last.
        self._claims_early = source.policy.attempts_max == inf
        what = f"the consumer of {source.keys.name!r}"
        super().__init__(source.client.backend, function, what, source.keys.all, source.stop_timeout_s)

    def interrupt(self) -> None:
        super().interrupt()
        if self._function.is_in_thread:  # it cannot be cancelled, so it is left behind
            self._whole.cancel()

    def time_out(self) -> None:
        super().time_out()
        if self._acknowledging is not None:
            self._interrupt(self._acknowledging)

    async def _finish(self) -> None:
        await self._ack_task.wait()

    async def _run_next(self) -> None:
        try:
            await self._take_and_run()
        except _AckFailed as failed:
            raise cast(ApiError, failed.__cause__) from None

    async def _take_and_run(self) -> None:
        delivery = Delivery(self._source, self._idle_timeout_s, self._doer, self._until_acknowledged)
        is_early = self._acknowledging is not None
        try:
            job = await self._while_idle(delivery.__aenter__)
        except (QueueEmpty, ApiError) as error:
            if is_early and isinstance(error, ApiError) and not is_outage(self.backend, error):
                self._claims_early = False  # a quota may allow only one lease or claim
                await self._while_idle(self._until_acknowledged)
                return
            if self._idle_timeout_s is None:
                raise
            await self._while_idle(partial(self._stop_if_finished, error))
            return
        if job is None:  # it was stopped
            return
        self._running = inner_job(job)
        self._logged = ""
        failure: BaseException | None = None
        try:
            if self._doer.is_paused:  # the program began to exit during the take, so give the job back
                failure = Missed()
            else:
                failure = await self._call(job)
        except BaseException as error:
            failure = error
            raise
        finally:
            try:
                if failure is None:
                    delivery.note_success()
                if delivery.has_passed_jobs_on and self._claims_early and not self.is_stopping:
                    self._acknowledging = self._running
                    self._ack_task.start_soon(self._acknowledge, delivery)
                else:
                    await self._end(delivery, failure)
            finally:
                self._running = None
                failure = None  # its traceback may have this frame, and must not wait for the garbage collector

    async def _end(self, delivery: Delivery, failure: BaseException | None) -> None:
        try:
            await delivery.__aexit__(None, failure, None)
        except ApiError as error:
            LOG.warning(
                "%s could not acknowledge a job, which runs again unless it was cancelled: %s", self._what, error
            )
            if not isinstance(error, JobLost):
                raise  # make the worker pause, because the job is available again immediately
        finally:
            failure = None  # as in `_take_and_run`

    async def _acknowledge(self, delivery: Delivery) -> None:
        try:
            await self._end(delivery, None)
        except ApiError as error:
            self._ack_errors.append(error)
        finally:
            self._acknowledging = None

    async def _until_acknowledged(self) -> None:
        await self._ack_task.wait()
        if self._ack_errors:
            raise _AckFailed from self._ack_errors.pop()

    async def _stop_if_finished(self, ending: QueueEmpty | ApiError) -> None:
        """After a take without a job. Other consumers may have been faster for the whole time, or an outage may be brief.

        An error that lasts ends the consumer, so that scripts under cron do not pile up.
        """
        await self._until_acknowledged()
        try:
            if isinstance(ending, ApiError) and not is_outage(self.backend, ending):
                raise ending
            stats = await read_stats(self.backend, self._source.keys)  # this retries within the client's timeout
        except ApiError as error:
            if not is_closed(self.backend, error):
                LOG.warning("%s stops, because it cannot take jobs: %s", self._what, error)
                self.error = error
            self.request_stop()
            return
        if stats.ready:
            await anyio.sleep(RETRY_S)
        else:
            self.request_stop()

    async def _call(self, job: Job) -> BaseException | None:
        claim = inner_job(job)
        try:
            claim.session.start_soon(partial(self._warn_if_slow, job))
            with anyio.move_on_after(self._patience_s) as waiting:
                await self._function.call(claim, self._adapt(job), may_leave_thread=True)
            if waiting.cancelled_caught:
                LOG.warning("%s continues without the thread that is still running job %s", self._what, job.id)
                await until_shared_loop_is_free(claim)  # further jobs would only use up their attempts there
                return TimeoutError("it took longer than time_limit_s")
        except (Exception, asyncio.CancelledError) as error:  # the function may have awaited a cancelled task
            await anyio.lowlevel.checkpoint_if_cancelled()
            if job.lost and isinstance(error, JobLost):
                LOG.warning("%s was interrupted: %s", self._what, error)
                return error
            LOG.exception("%s failed on job %s, in attempt %d", self._what, job.id, job.attempt)
            if _is_due_to_exit(error):
                LOG.error(
                    "%s stops, because the main thread has ended: call wait() there to keep it running", self._what
                )
                self.request_stop()
                return Missed()  # the attempt does not count
            if not isinstance(error, Exception):
                return RuntimeError("cancelled")  # so that its retry is delayed
            return error
        return None

    @property
    def _patience_s(self) -> float | None:
        """When to leave the function's thread behind. An async function is cancelled instead, and waited for.

        If that one blocks its loop, all further jobs would only use up their attempts there.
        """
        limit_s = self._source.time_limit_s
        if limit_s is None or self._function.is_async:
            return None
        return limit_s + GRACE_S

    async def _warn_if_slow(self, job: Job) -> None:
        await anyio.sleep(_SLOW_S)
        LOG.warning("%s is still running job %s after %d s, and takes no other meanwhile", self._what, job.id, _SLOW_S)


def _is_due_to_exit(error: BaseException) -> bool:
    """Whether every job may fail from now on: exit hooks close resources, and pools end with the main thread."""
    if threading.main_thread().is_alive():
        return False
    is_in_hooks = not any(each.is_alive() and not each.daemon for each in threading.enumerate())
    return is_in_hooks or bool(re.search("after (interpreter )?shutdown", str(error)))


class JobForThread:
    """An async client's job for an ordinary function. Its `ack` blocks, because nothing would await a coroutine."""

    def __init__(self, job: Job) -> None:
        self._job = job
        self._loop_thread = threading.get_ident()

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._job, name)
        if inspect.iscoroutinefunction(found) and threading.get_ident() != self._loop_thread:
            return partial(anyio.from_thread.run, found)
        return found
