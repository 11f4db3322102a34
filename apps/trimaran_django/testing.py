"""Gives each test an empty store in memory, and runs its jobs on request.

`manage.py test` needs no setup. For another script, set `TEST_RUNNER = "trimaran_django.testing.Runner"`, and for pytest, add
`-p trimaran_django.fixtures` to its `addopts`.
"""

from __future__ import annotations

import inspect
import unittest
from collections.abc import Awaitable
from contextlib import ExitStack
from typing import Any

from asgiref.sync import async_to_sync
from django.test import runner

from trimaran_client.life.detached import Missed
from trimaran_client.queues.queued_values import QueueEmpty
from trimaran_django.lazy import DeclaredConsumer, TaskConsumer, task_consumers
from trimaran_django.project import PROJECT

__all__ = ["Runner", "run_jobs"]


def run_jobs() -> int:
    """In a test, run the waiting tasks, the jobs of all declared consumers, and those that they add. Returns their number.

    >>> from trimaran_django import store
    >>> from trimaran_django.testing import run_jobs
    >>> orders = store.work_queue("orders")
    >>> _ = orders.consume(lambda job: print("shipping", job.value)), orders.enqueue(b"7")
    >>> run_jobs()
    shipping b'7'
    1

    The jobs run in this thread, and database connections are left alone, so the test's transaction
    continues. Delayed jobs stay. Raises a job's first error, and RuntimeError outside a test.
    """
    if not PROJECT.is_isolated:
        raise RuntimeError(
            "run_jobs needs trimaran_django.testing.Runner, or the pytest plugin trimaran_django.fixtures"
        )
    done: set[str] = set()
    with ExitStack() as released:
        while any(_run_next(each, done, released) for each in _consumers()):
            pass
    return len(done)


def _consumers() -> list[DeclaredConsumer | TaskConsumer]:
    declared = [each for each in list(PROJECT.jobs) if isinstance(each, DeclaredConsumer)]
    return [*declared, *task_consumers()]


def _run_next(consumer: DeclaredConsumer | TaskConsumer, done: set[str], released: ExitStack) -> bool:
    with ExitStack() as stack:
        try:
            job = stack.enter_context(consumer.queue.take(timeout_s=0))
        except QueueEmpty:
            return False
        if job.id in done:  # its function has released it, and might do so forever
            released.callback(stack.pop_all().__exit__, Missed, Missed(), None)  # so this take is not an attempt
        elif inspect.isawaitable(result := consumer.function(job)):
            async_to_sync(_awaited)(result)
        done.add(job.id)
    return True


async def _awaited(call: Awaitable[object]) -> None:
    await call


class _ParallelSuite(runner.ParallelTestSuite):  # type: ignore[misc]
    def process_setup(*_: object) -> None:
        """Isolate a spawned worker. Django calls this without an instance."""
        PROJECT.isolate_test_cases()


class Runner(runner.DiscoverRunner):  # type: ignore[misc]
    """A test runner that isolates the store. For `TEST_RUNNER`, or as the base of your own runner."""

    parallel_test_suite = _ParallelSuite

    def setup_test_environment(self, **kwargs: Any) -> None:
        PROJECT.isolate_test_cases()
        super().setup_test_environment(**kwargs)

    def teardown_test_environment(self, **kwargs: Any) -> None:
        PROJECT.end_tests()
        super().teardown_test_environment(**kwargs)

    def get_resultclass(self) -> type:
        """Unlike Django's method, this never returns None, so a derived runner can extend the class."""
        return super().get_resultclass() or unittest.TextTestResult
