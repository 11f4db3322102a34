"""`manage.py trimaran_worker`: runs jobs and tasks in a process of their own."""

from __future__ import annotations

import threading
from contextlib import suppress
from typing import Any, Final

from django.core.management.base import BaseCommand, CommandError, CommandParser

from trimaran_client.background.terminating import catching_sigterm
from trimaran_client.blocking.adapters import portal_of
from trimaran_django.lazy import task_consumers
from trimaran_django.project import PROJECT, stop
from trimaran_django.starting import start

_SIGNAL_POLL_S: Final = 0.1


class Command(BaseCommand):  # type: ignore[misc]
    help = (
        "Run the tasks and jobs of these queues; without any, of all queues, and the periodic jobs too. "
        "SIGTERM or Ctrl-C lets the current ones finish."
    )

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("queues", nargs="*", metavar="QUEUE", help="A queue of TASKS, or a work queue's name.")

    def handle(self, *, queues: list[str], **_: Any) -> None:
        known = {each.queue for each in PROJECT.jobs.values() if each.queue} | {each.name for each in task_consumers()}
        if unknown := sorted(set(queues) - known):
            raise CommandError(f"no consumer is declared for {unknown}; the queues are {sorted(known)}")
        if PROJECT.started_in is not None:
            raise CommandError("a module has called trimaran_django.start(), which belongs in wsgi.py or asgi.py")
        with catching_sigterm() as sigterm:
            try:
                start(queues or None)
                self.stdout.write(f"Running the queues {sorted(queues or known)}.")
                self.stdout.flush()
                portal = portal_of(PROJECT.client())
                with suppress(KeyboardInterrupt):
                    while not (sigterm.was_caught or portal.is_closing):
                        threading.Event().wait(_SIGNAL_POLL_S)
                self.stdout.write("Stopping: the current jobs get their queue's stop_timeout_s.")
                self.stdout.flush()
            finally:
                stop()
