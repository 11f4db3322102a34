"""The backend for `django.tasks`."""

import asyncio
import os
import signal
import subprocess
import sys
import threading
from contextlib import suppress
from datetime import timedelta
from importlib import import_module
from pathlib import Path

import django
from django.db import transaction
from django.utils import timezone
from rig import manage, raises, until

import trimaran_django
from trimaran import errors, recipes
from trimaran_django import store
from trimaran_django.task_api import exceptions, signals

tasks = import_module("django.tasks" if django.VERSION >= (6,) else "django_tasks")
Status = tasks.TaskResultStatus
proceed = threading.Event()
loops = set()


@tasks.task
def echo(*args, **kwargs):
    return args, kwargs


@tasks.task
async def in_loop(number):
    loops.add(asyncio.get_running_loop())
    return number


@tasks.task(takes_context=True)
def fails(context, times):
    if context.attempt <= times:
        raise KeyError(context.attempt)
    return context.task_result.id


@tasks.task
def ends(way):
    runs = store.increment("runs")
    if way == "dies" or ("dies after two runs" in way and runs > 2):
        os.kill(os.getpid(), signal.SIGKILL)
    if way.startswith("exits"):
        sys.exit()
    return {"object": object(), "large": "x" * 300_000}[way]


@tasks.task
def large(text):
    store.increment("runs")
    return text


@tasks.task(takes_context=True)
def waits(context):
    if store.increment("deliveries") < 3:
        return context.job.defer()
    proceed.wait()
    return context.attempt


@tasks.task(queue_name="slow", takes_context=True)
def until_stopped(context):
    Path("began").touch()
    until(lambda: context.job.is_stopping)
    return "finished"


def finished(result):
    until(lambda: result.refresh() or result.is_finished)
    return result


def check_task_follows_its_transaction_and_has_a_result():
    events = []
    for each in (signals.task_enqueued, signals.task_started, signals.task_finished):
        each.connect(lambda task_result, **_: events.append(task_result.status), weak=False)
    with suppress(KeyError), transaction.atomic():
        rolled_back = echo.enqueue()
        raise KeyError
    with transaction.atomic():
        result = echo.enqueue(1, ("a",), b="c")
        assert (echo.get_result(result.id).status, len(result.id) < 64) == (Status.READY, True)
    trimaran_django.start()
    assert finished(result).return_value == [[1, ["a"]], {"b": "c"}]
    assert result.enqueued_at <= result.started_at == result.last_attempted_at <= result.finished_at
    assert (result.attempts, result.errors, result.backend, result.task) == (1, [], "default", echo)
    until(lambda: events == [Status.READY, Status.READY, Status.RUNNING, Status.SUCCESSFUL])
    assert asyncio.run(echo.aget_result(result.id)).args == [1, ["a"]]
    with raises(exceptions.TaskResultMismatch, "echo"):
        fails.get_result(result.id)
    assert 600 <= store.lease_time_to_live(store.get(f"tasks/default/.results/{result.id}").lease).granted_ttl_s <= 660
    for lease in store.leases():
        with suppress(errors.LeaseNotFound):
            store.lease_revoke(lease)
    for missing in (rolled_back.id, result.id, "", "../jobs", "\udcff", None):
        with raises(exceptions.TaskResultDoesNotExist, ""):
            echo.get_result(missing)
    assert finished(echo.enqueue()).status == Status.SUCCESSFUL  # although its lease is gone


def check_what_is_not_supported_is_refused():
    backend = tasks.default_task_backend
    supports = (
        backend.supports_defer,
        backend.supports_async_task,
        backend.supports_get_result,
        backend.supports_priority,
    )
    assert supports == (True, True, True, False)
    for changes in ({"priority": 1}, {"queue_name": "unknown"}):
        with raises(exceptions.TaskException, ""):
            echo.using(**changes).enqueue()
    with raises(TypeError, ""):
        echo.enqueue(object())


def check_run_after_and_async_tasks():
    time = timezone.now() + timedelta(hours=1)
    later = echo.using(run_after=time, queue_name="slow").enqueue()
    past = echo.using(run_after=time - timedelta(days=1)).enqueue()
    results = [asyncio.run(in_loop.aenqueue(number)) for number in range(3)]
    trimaran_django.start()
    assert ([finished(each).return_value for each in results], len(loops)) == ([0, 1, 2], 1)
    found = echo.get_result(later.id)
    assert (finished(past).status, found.status) == (Status.SUCCESSFUL, Status.READY)
    assert (found.task.run_after, found.task.queue_name) == (time, "slow")


def check_failed_task_is_retried_and_can_be_requeued():
    once, always = fails.enqueue(1), fails.enqueue(2)
    trimaran_django.start()
    assert (finished(once).return_value, once.attempts, len(once.errors)) == (once.id, 2, 1)
    assert (finished(always).status, always.attempts) == (Status.FAILED, 2)
    assert [each.exception_class for each in always.errors] == [KeyError] * 2
    assert "KeyError: 2" in always.errors[1].traceback
    store.delete_prefix("tasks/default/.results/")  # as after result_ttl_s
    always.refresh()
    assert [(each.exception_class, each.traceback) for each in always.errors] == [(Exception, "KeyError: 2")]
    trimaran_django.stop()
    trimaran_django.start([])
    assert store.work_queue("tasks/default/default").requeue(always.id)
    always.refresh()
    assert (always.status, always.finished_at) == (Status.READY, None)


def check_task_that_was_renamed_fails_and_still_has_a_result():
    result = echo.enqueue()
    del globals()["echo"]
    trimaran_django.start()
    assert (finished(result).status, result.errors[0].exception_class) == (Status.FAILED, ImportError)


def check_result_that_cannot_be_stored_fails_its_task_without_another_run():
    trimaran_django.start()
    results = [finished(ends.enqueue(way)) for way in ("object", "large")]
    assert [(each.status, len(each.errors)) for each in results] == [(Status.FAILED, 1)] * 2
    assert store.get("runs").value == b"2"
    assert finished(ends.enqueue("exits")).errors[0].exception_class is SystemExit


def check_task_with_the_largest_arguments_runs_once():
    result = large.enqueue("x" * 199_200)
    trimaran_django.start()
    assert (finished(result).status, store.get("runs").value) == (Status.FAILED, b"1")


def check_deferred_task_keeps_its_attempt_and_a_running_one_says_so():
    result = waits.enqueue()
    trimaran_django.start()
    until(lambda: store.typed(int).get("deliveries") == 3)
    result.refresh()
    assert (result.status, result.attempts, result.finished_at) == (Status.RUNNING, 1, None)
    proceed.set()
    assert finished(result).return_value == 1


def check_task_that_kills_its_workers_is_a_failed_result():
    result = ends.enqueue("dies")
    assert [manage("trimaran_worker").wait() for _ in range(2)] == [-9, -9]
    worker = manage("trimaran_worker")
    try:
        finished(result)
    finally:
        worker.terminate()
    assert (worker.wait(), result.status, result.attempts) == (0, Status.FAILED, 2)
    assert (result.errors[-1].exception_class, "died" in result.errors[-1].traceback) == (recipes.JobLost, True)
    store.delete_prefix("tasks/default/.results/")  # as after result_ttl_s
    result.refresh()
    assert [each.exception_class for each in result.errors] == [recipes.JobLost]


def check_requeued_task_that_dies_does_not_report_its_old_error():
    result = ends.enqueue("exits, and dies after two runs")
    trimaran_django.start()
    assert finished(result).errors[-1].exception_class is SystemExit
    trimaran_django.stop()
    trimaran_django.start([])
    assert store.work_queue("tasks/default/default").requeue(result.id)
    assert [manage("trimaran_worker").wait() for _ in range(2)] == [-9, -9]
    trimaran_django.stop()
    trimaran_django.start()
    assert finished(result).errors[-1].exception_class is recipes.JobLost


def check_command_runs_the_chosen_queues_and_stops_gracefully():
    refused = manage("trimaran_worker", "fast", stderr=subprocess.PIPE)
    assert "the queues are ['default', 'slow']" in refused.communicate()[1]
    other = echo.enqueue()
    for stop in (signal.SIGTERM, signal.SIGINT):
        result = until_stopped.enqueue()
        worker = manage("trimaran_worker", "slow", preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL))
        try:
            until(Path("began").exists)
        finally:
            worker.send_signal(stop)
        assert (worker.wait(), finished(result).return_value) == (0, "finished")
        Path("began").unlink()
    assert echo.get_result(other.id).status == Status.READY


def check_start_leaves_out_other_queues_and_periodic_jobs_also_if_declared_later():
    ran = []
    trimaran_django.start(["chosen"])
    job = store.periodic("report", 3600, lambda: ran.append("report"))
    consumers = [store.work_queue(name).consume(lambda job: ran.append(job.value)) for name in ("other", "chosen")]
    for name in ("other", "chosen"):
        store.work_queue(name).enqueue(name.encode())
    until(lambda: ran)
    for each in (job, consumers[0]):
        with raises(RuntimeError, "not running"):
            each.wait()
        each.stop()
    assert (ran, job.last_run(), store.work_queue("other").count()) == ([b"chosen"], None, 1)
