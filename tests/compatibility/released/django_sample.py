"""The task of django_project.py, what a release stores with it, and what this build must find."""

import json
from contextlib import suppress
from datetime import UTC, datetime
from importlib import import_module
from pathlib import Path
from unittest.mock import Mock, patch

import django
from django.db import transaction

import trimaran_django
from tests.apps.django.scenarios.rig import sql, until
from trimaran.errors import NoSpace
from trimaran_django import outbox, store

tasks = import_module("django.tasks" if django.VERSION >= (6,) else "django_tasks")
EXPECTED = Path("expected.json")
MARKS = "tasks/default/default/.once/"
RUN_AFTER = datetime(2050, 1, 1, tzinfo=UTC)


@tasks.task(takes_context=True)
def echo(context, name, fails=0):
    if context.attempt <= fails:
        raise KeyError(context.attempt)
    return [name, store.increment(f"runs/{name}")]


def finished(result_id):
    until(lambda: echo.get_result(result_id).is_finished)
    return echo.get_result(result_id)


@patch("socket.gethostname", Mock(return_value="worker"))
@patch.object(outbox.Outbox, "start_sweeper", Mock())
@patch.object(outbox, "_HOOK_S", 60)
def write():
    ids = {"finished": echo.enqueue("finished", fails=1).id}
    with patch.object(outbox, "_delete", side_effect=OSError), transaction.atomic():
        ids["undeleted"] = echo.enqueue("undeleted").id
    trimaran_django.start()
    finished(ids["finished"])
    finished(ids["undeleted"])  # if its row became a job again, it would run twice
    trimaran_django.stop()
    trimaran_django.start(queues=[])
    ids["ready"] = echo.enqueue("ready").id
    ids["later"] = echo.using(run_after=RUN_AFTER).enqueue("later").id
    with suppress(ZeroDivisionError), transaction.atomic():
        transaction.on_commit(lambda: 1 / 0)  # Django then skips the outbox's hook
        ids["unsent"] = echo.enqueue("unsent").id
    with patch.object(outbox, "write_expiring", side_effect=NoSpace), transaction.atomic():
        ids["unleased"] = echo.enqueue("unleased").id
    assert_outbox_is_as_written(ids)
    trimaran_django.stop()
    EXPECTED.write_text(json.dumps(ids))


def assert_outbox_is_as_written(ids):
    rows = [(ids["undeleted"], False), (ids["unsent"], False), (ids["unleased"], True)]
    assert sql("SELECT id, is_sent FROM trimaran_outbox ORDER BY id") == rows
    marks = [(kv.value.decode(), kv.lease) for kv in store.get_prefix(MARKS)]
    assert sorted(marks) == [(ids["undeleted"], 0), (ids["unleased"], 0)]  # their keys are hashes, in no fixed order


def check():
    ids = json.loads(EXPECTED.read_text())
    assert_outbox_is_as_written(ids)
    result = echo.get_result(ids["finished"])
    assert (result.return_value, result.attempts) == (["finished", 1], 2)
    assert [each.exception_class for each in result.errors] == [KeyError]

    trimaran_django.start()
    until(lambda: not sql("SELECT id FROM trimaran_outbox"))
    until(lambda: store.work_queue("tasks/default/default").count() == 1)
    for name in ("ready", "unsent", "unleased", "undeleted"):
        assert finished(ids[name]).return_value == [name, 1]
    later = echo.get_result(ids["later"])
    assert (later.status, later.task.run_after) == (tasks.TaskResultStatus.READY, RUN_AFTER)
    until(lambda: [bool(kv.lease) for kv in store.get_prefix(MARKS)] == [True] * 3)
