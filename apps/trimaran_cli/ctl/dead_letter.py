"""`trimaran dead-letter`: the jobs of a work queue that have used up their attempts."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import click

from trimaran_cli.ctl.exits import Failed, bad_args
from trimaran_cli.ctl.export_format import json_line
from trimaran_cli.ctl.flags import Settings, command
from trimaran_cli.ctl.grammar import CtlGroup
from trimaran_cli.ctl.printer import emit, unsupported
from trimaran_cli.ctl.printer_keys import printable
from trimaran_cli.ctl.ranges import key_bytes
from trimaran_cli.ctl.rows import Row, limit_option, list_rows
from trimaran_cli.ctl.session import for_stored_values, run
from trimaran_client.client import Client
from trimaran_client.queues.work_queue import DeadLetter, WorkQueue


@command("list", words="QUEUE")
@limit_option
def list_(settings: Settings, words: tuple[str, ...], limit: int) -> None:
    """List the dead letters of QUEUE, with their IDs, values, numbers of attempts and last errors."""
    if len(words) != 1:
        bad_args("dead-letter list needs one argument: the name of a queue")

    async def read(client: Client, most: int) -> list[Row]:
        letters = await WorkQueue(client, key_bytes(words[0])).dead_letters(limit=most)
        return list(map(_row, letters))

    list_rows(settings, "dead letters", ("id", "value", "attempts", "error"), limit, read)


def _row(letter: DeadLetter) -> Row:
    error = None if letter.error is None else letter.error.encode(errors="backslashreplace")
    return {"id": letter.id.encode(), "value": letter.value, "attempts": letter.attempts, "error": error}


@command("requeue", words="QUEUE ID")
def requeue(settings: Settings, words: tuple[str, ...]) -> None:
    """Return the dead letter ID to QUEUE, to start again at attempt 1."""
    _change_letter(settings, words, WorkQueue.requeue, "requeued")


@command("discard", words="QUEUE ID")
def discard(settings: Settings, words: tuple[str, ...]) -> None:
    """Delete the dead letter ID of QUEUE."""
    _change_letter(settings, words, WorkQueue.discard, "discarded")


def _change_letter(
    settings: Settings, words: tuple[str, ...], change: Callable[[WorkQueue, str], Awaitable[bool]], done: str
) -> None:
    if len(words) != 2:
        bad_args(f"dead-letter {change.__name__} needs two arguments: the name of a queue, and the ID of a dead letter")
    if settings.write_out not in ("simple", "json"):
        raise unsupported(settings.write_out)
    name, job_id = words
    if not run(for_stored_values(settings), lambda client: change(WorkQueue(client, key_bytes(name)), job_id)):
        message = f"queue {printable(name)} has no dead letter {printable(job_id)}"
        raise Failed(message, next_step="list the IDs: trimaran dead-letter list QUEUE")
    emit([json_line({done: job_id}) if settings.write_out == "json" else f"job {printable(job_id)} {done}"])


@click.group("dead-letter", cls=CtlGroup, commands=[list_, requeue, discard])
def dead_letter() -> None:
    """List, requeue and discard the dead letters of a work queue."""
