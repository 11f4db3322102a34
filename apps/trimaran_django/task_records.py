"""What the store has of a task, as JSON: its `Call`, which is the value of its job, and the `Progress` of its attempts.

A task's status is not stored. It follows from its job, because no code runs when crashes make that a dead letter.
"""

from __future__ import annotations

import json
from datetime import datetime
from traceback import format_exception
from typing import Any, Final, NamedTuple

from django.utils import timezone
from django.utils.module_loading import import_string

from trimaran_django.task_api import Task, TaskError, TaskResult, TaskResultStatus

#: A result keeps this many of its last errors, and the end of each traceback.
_ERRORS_MAX: Final = 10
_TRACEBACK_CHARACTERS_MAX: Final = 10_000


def now() -> str:
    return str(timezone.now().isoformat())


def _time(text: str | None) -> datetime | None:
    return None if text is None else datetime.fromisoformat(text)


class Call(NamedTuple):
    task: str
    queue_name: str
    args: list[Any]
    kwargs: dict[str, Any]
    enqueued_at: str
    run_after: str | None

    def encode(self) -> bytes:
        return json.dumps(self._asdict()).encode()

    @classmethod
    def decode(cls, value: bytes) -> Call:
        return cls(**json.loads(value))

    def load_task(self, alias: str) -> Any:
        """Raises ImportError if the name is unknown, or is not a task's: a job must not call any other function."""
        task = import_string(self.task)
        if not isinstance(task, Task):
            raise ImportError(f"{self.task} is not a task: decorate its function with @task")  # noqa: TRY004
        return task.using(backend=alias, priority=0, queue_name=self.queue_name, run_after=_time(self.run_after))


class Progress(NamedTuple):
    """`call` is set once the job is finished, and `return_value` counts only if it `has_succeeded` then."""

    worker_ids: tuple[str, ...] = ()
    #: The path of each one's class, and its traceback.
    errors: tuple[tuple[str, str], ...] = ()
    #: The last attempt that has recorded its error.
    failed_attempt: int = 0
    started_at: str | None = None
    last_attempted_at: str | None = None
    finished_at: str | None = None
    call: Call | None = None
    has_succeeded: bool = False
    return_value: Any = None

    def encode(self) -> bytes:
        return json.dumps(self._asdict() | {"call": self.call and self.call._asdict()}).encode()

    @classmethod
    def decode(cls, value: bytes) -> Progress:
        """No value means that no attempt has begun, or that its record has expired."""
        fields = json.loads(value or b"{}")
        if fields.get("call"):
            fields["call"] = Call(**fields["call"])
        return cls(**fields)

    def after(self, attempts: int) -> Progress:
        """With that many workers. A deferred delivery is no attempt, and one that has died may have left no record."""
        missing = ("",) * (attempts - len(self.worker_ids))
        return self._replace(worker_ids=(*self.worker_ids[:attempts], *missing))

    def started(self, attempt: int, worker_id: str) -> Progress:
        time = now()
        return self._replace(
            worker_ids=(*self.after(attempt - 1).worker_ids, worker_id),
            failed_attempt=min(self.failed_attempt, attempt - 1),  # a requeued task counts from 1 again
            started_at=self.started_at or time,
            last_attempted_at=time,
            finished_at=None,
        )

    def failed(self, error: BaseException) -> Progress:
        kind = type(error)
        traceback = "".join(format_exception(error))[-_TRACEBACK_CHARACTERS_MAX:]
        return self.with_error(f"{kind.__module__}.{kind.__qualname__}", traceback)._replace(finished_at=now())

    def with_error(self, class_path: str, traceback: str) -> Progress:
        errors = (*self.errors, (class_path, traceback))[-_ERRORS_MAX:]
        return self._replace(errors=errors, failed_attempt=len(self.worker_ids))


def task_result(task: Any, result_id: str, status: Any, call: Call, progress: Progress) -> Any:
    is_finished = status in (TaskResultStatus.SUCCESSFUL, TaskResultStatus.FAILED)
    result = TaskResult(
        task=task,
        id=result_id,
        status=status,
        enqueued_at=_time(call.enqueued_at),
        started_at=_time(progress.started_at),
        last_attempted_at=_time(progress.last_attempted_at),
        finished_at=_time(progress.finished_at or progress.last_attempted_at) if is_finished else None,
        args=call.args,
        kwargs=call.kwargs,
        backend=task.backend,
        errors=[TaskError(exception_class_path=path, traceback=traceback) for path, traceback in progress.errors],
        worker_ids=list(progress.worker_ids),
    )
    object.__setattr__(result, "_return_value", progress.return_value)  # as Django's own backends do
    return result
