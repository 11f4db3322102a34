"""`trimaran list locks`, `list periodic` and `list queues`."""

from __future__ import annotations

from trimaran_cli.ctl.exits import bad_args
from trimaran_cli.ctl.flags import Settings, command
from trimaran_cli.ctl.ranges import key_bytes
from trimaran_cli.ctl.rows import limit_option, list_rows
from trimaran_client.recipes.scan import RecipeScan


@command("locks", words="[PREFIX]")
@limit_option
def locks(settings: Settings, words: tuple[str, ...], limit: int) -> None:
    """List the locks, semaphores and elections under PREFIX: the holders of each, and then its waiters in order.

    The holder of an election is its leader, and the label is the candidate's value.
    """
    prefix, fields = _prefix(words), ("name", "role", "label", "lease", "token")
    list_rows(settings, "locks", fields, limit, lambda client, most: RecipeScan(client, prefix, most).locks())


@command("periodic", words="[PREFIX]")
@limit_option
def periodic(settings: Settings, words: tuple[str, ...], limit: int) -> None:
    """List the periodic jobs under PREFIX, with their last run and the time of the next."""
    prefix, fields = _prefix(words), ("name", "state", "started", "ended", "next", "label", "error")
    list_rows(
        settings, "periodic jobs", fields, limit, lambda client, most: RecipeScan(client, prefix, most).periodic_jobs()
    )


@command("queues", words="[PREFIX]")
@limit_option
def queues(settings: Settings, words: tuple[str, ...], limit: int) -> None:
    """List the queues under PREFIX, with their jobs by state, and the last error of a failing job.

    The depth is the sum of the ready, the scheduled and the taken (running) jobs. AGE_S is how many seconds the oldest
    ready job has waited. FAILING counts the jobs that have failed, and will be tried again. JOB and ERROR show the
    latest failure.
    """
    prefix = _prefix(words)
    fields = ("name", "kind", "depth", "taken", "dead", "ready", "scheduled", "age_s", "failing", "job", "error")
    list_rows(settings, "queues", fields, limit, lambda client, most: RecipeScan(client, prefix, most).queues())


def _prefix(words: tuple[str, ...]) -> bytes:
    if len(words) > 1:
        bad_args(f"expected at most one prefix, got {len(words)} arguments")
    return key_bytes(words[0] if words else "")
