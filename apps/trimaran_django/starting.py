"""`start`: what a web worker or the worker's command runs in the background."""

from __future__ import annotations

import threading
from collections.abc import Collection
from typing import Any, Final

from django.core.signals import request_started

from trimaran.api.errors import ApiError
from trimaran_client.blocking.adapters import inner_of, portal_of
from trimaran_client.blocking.client import OpenClient
from trimaran_client.calls.outage import RETRY_S, is_outage
from trimaran_client.process.forking import Process
from trimaran_client.process.log_relay import LOG
from trimaran_django import outbox
from trimaran_django.lazy import project_outbox, task_consumers
from trimaran_django.project import PROJECT, is_pytest

#: How long `start` waits for the live values. A server kills a worker that takes too long to boot.
_LOADING_S: Final = 5.0


def start(queues: Collection[str] | None = None) -> None:
    """Open the store, load its live values, and start its jobs and tasks, including those that are declared later.

    >>> import trimaran_django
    >>> trimaran_django.start()  # at the end of wsgi.py or asgi.py

    Args:
        queues: run only the consumers of these work queues and task queues, and no periodic job. Pass `[]` in
            web workers that leave all jobs to `manage.py trimaran_worker`.

    It does nothing in tests, or if this process has started them already. Raises the errors of
    `trimaran.open_store_blocking`.
    """
    if isinstance(queues, str):
        raise TypeError(f"queues must be a list of names, got {queues!r}")
    if PROJECT.is_isolated or is_pytest() or PROJECT.started_in is Process.current:
        return
    if portal_of(PROJECT.client()).is_closing:
        PROJECT.close()
    client = PROJECT.client()
    PROJECT.started_in = Process.current
    PROJECT.queues = None if queues is None else frozenset(queues)
    request_started.connect(_warn_if_forked)
    chosen = [each for each in list(PROJECT.jobs.values()) if PROJECT.runs(each.queue)]
    latest = {each.identify(): each for each in chosen}
    for job in latest.values():
        job.start()
    for consumer in task_consumers():
        if PROJECT.runs(consumer.name):
            for _ in range(consumer.number):
                consumer.start()
    for alias in outbox.databases():
        project_outbox().start_sweeper(alias)
    if live_values := list(PROJECT.live_values):
        loading = threading.Thread(target=_load, args=(client, live_values), name="trimaran live values", daemon=True)
        loading.start()
        loading.join(_LOADING_S)


def _load(client: OpenClient, live_values: list[Any]) -> None:
    """A value that is not loaded would make its first reader wait, however long an outage lasts."""
    while live_values and not portal_of(client).is_closing:
        value = live_values.pop()
        try:
            inner_of(value)
        except Exception as error:
            if isinstance(error, ApiError) and is_outage(inner_of(client).backend, error):
                live_values.append(value)
                threading.Event().wait(RETRY_S)
            elif not portal_of(client).is_closing:
                LOG.warning("%r cannot be loaded, so reading it will raise: %r", value, error)


def _warn_if_forked(**_: object) -> None:
    request_started.disconnect(_warn_if_forked)
    if not (PROJECT.started_in and PROJECT.started_in.is_ancestor):
        return
    has_jobs = any(PROJECT.runs(each.queue) for each in list(PROJECT.jobs.values()))
    has_tasks = any(PROJECT.runs(each.name) for each in task_consumers())
    if has_jobs or has_tasks:
        LOG.warning(
            "jobs run only in the server's master, where a reload keeps their old code: "
            "call start() in gunicorn's post_worker_init, or give uWSGI --lazy-apps"
        )
