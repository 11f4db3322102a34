"""Runs one attempt of a task, and records it. Its result is written by the job's acknowledgement, and so only once."""

from __future__ import annotations

import inspect
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, NamedTuple

from trimaran.api.errors import ApiError, StatusCode
from trimaran_client.background.calling import run_in_shared_loop
from trimaran_client.blocking.adapters import call_through, inner_of
from trimaran_client.blocking.client import BlockingClient
from trimaran_client.blocking.queues import BlockingJob
from trimaran_client.data.requests import Put
from trimaran_client.process.system import SYSTEM
from trimaran_client.queues.job import Job, inner_job
from trimaran_django.leases import write_expiring
from trimaran_django.project import PROJECT
from trimaran_django.task_api import TaskContext, TaskResultStatus, normalize_json, signals
from trimaran_django.task_records import Call, Progress, now, task_result


@dataclass(frozen=True, kw_only=True)
class JobContext(TaskContext):  # type: ignore[misc]
    """The `context` of a task. Its `job` has `defer`, `is_stopping` and `check`."""

    job: BlockingJob


class Results(NamedTuple):
    """Where a backend keeps its results, and for how long. `sender` is its class, for the signals."""

    sender: type
    alias: str
    prefix: str
    ttl_s: int
    attempts_max: float


class Attempt:
    def __init__(self, results: Results, job: BlockingJob) -> None:
        self._results = results
        self._job = job
        self._store: BlockingClient = PROJECT.client()
        self._key = results.prefix + job.id
        self._call = Call.decode(job.value)
        stored = self._store.get(self._key)
        earlier = Progress.decode(stored.value if stored else b"")
        self._progress = earlier.started(job.attempt, SYSTEM.process_label())
        self._task: Any = None

    def run(self) -> None:
        """Raises the task's error, so that its queue retries it."""
        self._record()
        try:
            self._task = self._call.load_task(self._results.alias)
            value = self._call_task(self._signal(signals.task_started, TaskResultStatus.RUNNING))
        except BaseException as error:
            self._fail(error)
            if isinstance(error, SystemExit):  # for a consumer, that would be a success
                raise RuntimeError(f"the task raised {error!r}") from error  # noqa: TRY004
            raise
        if not self._job.is_settled:  # otherwise it has deferred itself, or its time is up
            self._finish(value)

    def _call_task(self, result: Any) -> object:
        task = self._task
        args = list(result.args)
        if task.takes_context:
            args.insert(0, JobContext(task_result=result, job=self._job))
        # In a test, Django's own way keeps the queries in the test's transaction.
        if inspect.iscoroutinefunction(task.func) and not PROJECT.is_isolated:
            return run_in_shared_loop(inner_job(inner_of(self._job)), task.func(*args, **result.kwargs))
        return task.call(*args, **result.kwargs)

    def _fail(self, error: BaseException) -> None:
        job = self._job
        if job.lost:  # it was stopped, cancelled or timed out, and the queue knows which
            return
        self._progress = self._progress.failed(error)
        with suppress(ApiError):  # the queue records the error too, without its traceback
            self._record()
        if self._task is not None and job.attempt >= self._results.attempts_max and not job.is_settled:
            self._signal(signals.task_finished, TaskResultStatus.FAILED)

    def _finish(self, value: object) -> None:
        """A value that cannot be stored fails the task at once, because another attempt would only repeat its effects."""
        finished = self._progress._replace(call=self._call, finished_at=now())
        try:
            self._acknowledge(finished._replace(has_succeeded=True, return_value=normalize_json(value)))
        except (TypeError, ValueError, RecursionError, ApiError) as error:
            if isinstance(error, ApiError) and not _is_refused_value(error):
                raise
            self._acknowledge_failure(finished.failed(error))
            self._signal(signals.task_finished, TaskResultStatus.FAILED)
        else:
            self._signal(signals.task_finished, TaskResultStatus.SUCCESSFUL)

    def _acknowledge_failure(self, final: Progress) -> None:
        try:
            self._acknowledge(final)
        except ApiError as error:
            if not _is_refused_value(error):
                raise
            self._acknowledge(final._replace(call=self._call._replace(args=[], kwargs={})))  # they alone are too large

    def _record(self) -> None:
        """Only while it has the job, so that it cannot replace the result of a later attempt."""
        held = inner_job(inner_of(self._job)).held  # the job's own attribute would rule out a late acknowledgement

        def write(lease_id: int) -> None:
            self._store.txn(compare=[held], success=[Put(self._key, self._progress.encode(), lease_id)])

        write_expiring(self._store, self._results.ttl_s, write)

    def _acknowledge(self, final: Progress) -> None:
        value = final.encode()

        def write(lease_id: int) -> None:  # the task has returned, so its connections no longer matter
            call_through(self._job, Job.ack, Put(self._key, value, lease_id))

        write_expiring(self._store, self._results.ttl_s, write)
        self._progress = final

    def _signal(self, signal: Any, status: Any) -> Any:
        result = task_result(self._task, self._job.id, status, self._call, self._progress)
        signal.send(self._results.sender, task_result=result)
        return result


def _is_refused_value(error: ApiError) -> bool:
    """Whether the result is too large for the server or the client, or a check such as a schema has refused it."""
    return error.code is StatusCode.INVALID_ARGUMENT or "larger than max" in error.text
