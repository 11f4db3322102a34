"""A backend for `django.tasks`. Each of its queues is a work queue, and a task's result has the ID of its job.

This module is not called `tasks`, because Celery and others import a module of that name from every app.
"""

from __future__ import annotations

from collections.abc import Collection
from math import inf
from typing import Any, Final

from django.apps import apps
from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS, connections
from django.utils import timezone

from trimaran_client.blocking.adapters import call_through
from trimaran_client.blocking.queues import BlockingJob
from trimaran_client.data.durations import whole_seconds
from trimaran_client.queues.finding import FoundJob, read_job
from trimaran_client.queues.inner_job import ABANDONED
from trimaran_client.queues.job_keys import QueueKeys, is_job_id
from trimaran_client.queues.work_queue import WorkQueueOptions
from trimaran_django import outbox
from trimaran_django.lazy import HasConsumers, Store, TaskConsumer, warn_of_missing_app
from trimaran_django.project import PROJECT
from trimaran_django.task_api import BaseTaskBackend, TaskResultStatus, exceptions, normalize_json, signals
from trimaran_django.task_attempts import Attempt, Results
from trimaran_django.task_records import Call, Progress, now, task_result

#: The options of its own, and the defaults that differ from a work queue's.
_DEFAULTS: Final = {
    "consumers": 1,
    "database": DEFAULT_DB_ALIAS,
    "result_ttl_s": 3600,
    "attempts_max": 3,
    "retry_delay_s": 10,
}


class TaskBackend(BaseTaskBackend, HasConsumers):  # type: ignore[misc]
    """For `TASKS = {"default": {"BACKEND": "trimaran_django.backend.TaskBackend"}}`. Raises ImproperlyConfigured."""

    supports_defer = True
    supports_async_task = True
    supports_get_result = True
    supports_priority = False

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        super().__init__(alias, params)
        try:
            _check_names(params, ("BACKEND", "QUEUES", "OPTIONS"))
            _check_names(self.options, (*_DEFAULTS, "prefix", *WorkQueueOptions.__annotations__))
            if isinstance(params.get("QUEUES"), str) or not self.queues:
                raise ValueError("QUEUES must list the queues, because no worker would find any other")
            self._configure(_DEFAULTS | {"prefix": f"tasks/{alias}/"} | self.options)
        except (TypeError, ValueError) as error:
            raise ImproperlyConfigured(f"settings.TASKS[{alias!r}] is invalid: {error}") from error
        # `manage.py check` may import this package only with the URLs, which is too late for the package's own check.
        if apps.apps_ready and outbox.real_databases() and not outbox.is_installed():
            warn_of_missing_app()

    def _configure(self, options: dict[str, Any]) -> None:
        self._database = options.pop("database")
        if self._database not in connections:
            raise ValueError(f"database must be one of {list(connections)}, got {self._database!r}")
        self._prefix = options.pop("prefix")
        self._consumers = options.pop("consumers")
        ttl_s = whole_seconds(options.pop("result_ttl_s"))
        for name, number in (("consumers", self._consumers), ("result_ttl_s", ttl_s)):
            if not isinstance(number, int) or number < 1:
                raise ValueError(f"{name} must be a number, and at least 1, got {number!r}")
        self._work_queues = {name: Store().work_queue(self._prefix + name, **options) for name in sorted(self.queues)}
        attempts_max = options["attempts_max"] or inf
        self._results = Results(type(self), self.alias, self._prefix + ".results/", ttl_s, attempts_max)

    def consumers(self) -> list[TaskConsumer]:
        return [TaskConsumer(name, queue, self._run, self._consumers) for name, queue in self._work_queues.items()]

    def _run(self, job: BlockingJob) -> None:
        Attempt(self._results, job).run()

    def enqueue(self, task: Any, args: Any, kwargs: Any) -> Any:
        self.validate_task(task)
        run_after = None
        delay_s = 0.0
        if task.run_after is not None:
            run_after = task.run_after.isoformat()
            delay_s = task.run_after.timestamp() - timezone.now().timestamp()
        call = Call(task.module_path, task.queue_name, normalize_json(args), normalize_json(kwargs), now(), run_after)
        queue = self._work_queues[task.queue_name]
        job_id = queue.enqueue_on_commit(call.encode(), delay_s=delay_s, using=self._database)
        result = task_result(task, job_id, TaskResultStatus.READY, call, Progress())
        signals.task_enqueued.send(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> Any:
        if isinstance(result_id, str) and result_id.isascii() and is_job_id(result_id.encode()):
            # A task may move from the outbox to the store between the first two.
            for look_up in (self._in_store, self._in_outbox, self._in_store):
                if (result := look_up(result_id)) is not None:
                    return result
        raise exceptions.TaskResultDoesNotExist(result_id)

    def _in_outbox(self, result_id: str) -> Any:
        row = outbox.find(self._database, result_id)
        if row is None or row.queue not in [(self._prefix + name).encode() for name in self.queues]:
            return None
        return self._result(result_id, TaskResultStatus.READY, Call.decode(row.value), Progress())

    def _in_store(self, result_id: str) -> Any:
        record_key = (self._results.prefix + result_id).encode()
        for name in self._work_queues:
            keys = QueueKeys((self._prefix + name).encode())
            job, record = call_through(PROJECT.client(), read_job, keys, result_id.encode(), record_key)
            progress = Progress.decode(record)
            if job is not None:
                return self._of_job(result_id, job, progress)
            if progress.call is not None:
                status = TaskResultStatus.SUCCESSFUL if progress.has_succeeded else TaskResultStatus.FAILED
                return self._result(result_id, status, progress.call, progress)
        return None

    def _of_job(self, result_id: str, job: FoundJob, progress: Progress) -> Any:
        progress = progress.after(job.attempts)
        status = TaskResultStatus.RUNNING if job.is_running else TaskResultStatus.READY
        if job.is_dead:
            status = TaskResultStatus.FAILED
            # If the record has expired, the queue still has the error's text.
            if progress.started_at is None and job.error != ABANDONED:
                progress = progress.with_error("builtins.Exception", job.error or "")
            elif not progress.errors or progress.failed_attempt < job.attempts:  # no code was left to record it
                progress = progress.with_error("trimaran.recipes.JobLost", job.error or "")
        return self._result(result_id, status, Call.decode(job.value), progress)

    def _result(self, result_id: str, status: Any, call: Call, progress: Progress) -> Any:
        try:
            task = call.load_task(self.alias)
        except ImportError:  # it was renamed, or only newer workers have it
            task = self.task_class(
                func=unknown_task,
                priority=0,
                backend=self.alias,
                queue_name=call.queue_name,
                run_after=None,
            )
        return task_result(task, result_id, status, call, progress)


def unknown_task(*_args: object, **_kwargs: object) -> None:
    """Stands for the function of a result whose task cannot be imported."""
    raise ImportError("this result's task cannot be imported")


def _check_names(given: Collection[str], known: Collection[str]) -> None:
    for name in sorted(set(given) - set(known)):
        raise ValueError(f"{name!r} is unknown; it may have {', '.join(sorted(set(known)))}")
