"""`trimaran import`: validates a file of keys, shows what it would write, asks, and writes it."""

from __future__ import annotations

import errno
import sqlite3
from contextlib import closing
from itertools import chain
from typing import Final

from trimaran.api.errors import ApiError
from trimaran_cli.ctl.exits import EXIT_ERROR, EXIT_INTERRUPTED, Failed, bad_args
from trimaran_cli.ctl.failures import next_step, text_of
from trimaran_cli.ctl.flags import Settings, command
from trimaran_cli.ctl.grammar import flag
from trimaran_cli.ctl.import_plan import ImportPlan
from trimaran_cli.ctl.import_source import Rows, copy_file
from trimaran_cli.ctl.preview import confirm, lease_line, show_steps, skipped_lines
from trimaran_cli.ctl.printer import emit, unsupported
from trimaran_cli.ctl.printer_keys import counted
from trimaran_cli.ctl.progress import counting
from trimaran_cli.ctl.session import for_stored_values, run, until_signal
from trimaran_client.client import Client
from trimaran_client.undo.steps import RevertAction
from trimaran_client.undo.writer import ImportWriter, RevertResult

_AGAIN: Final = "to finish, run the command again"


@command("import", words="FILE")
@flag("--missing-only", help="Only create missing keys; leave all existing keys as they are.")
@flag("--without-lease", help="Put keys that had a lease without one, instead of skipping them.")
@flag("-y", "--yes", help="Do not ask for confirmation.")
@flag("--dry-run", help="List all changes, and write nothing.")
def import_(
    settings: Settings, words: tuple[str, ...], missing_only: bool, without_lease: bool, yes: bool, dry_run: bool
) -> None:
    """Put the keys of an exported FILE, after a preview.

    FILE comes from `trimaran export`, the console or `get -w json`; - is standard input. An invalid or truncated file
    changes nothing. Only the keys that differ are written, in several transactions, and none is deleted. A key that
    changes after the preview, or that the server rejects, is skipped, and the exit code is then 1.
    """
    if len(words) != 1 or not words[0]:
        bad_args("import needs one argument: a file, or - for standard input")
    if settings.write_out != "simple":
        raise unsupported(settings.write_out)

    async def work(client: Client, source: Rows, total: int, steps: Rows) -> None:
        plan = ImportPlan(client.backend, steps, missing_only=missing_only, without_lease=without_lease)
        with counting("keys compared", total) as progress:
            await plan.compare(source, progress)
        show_steps(settings, chain.from_iterable(plan.pages()), "create", show_all=dry_run)
        emit([_summary(plan)])
        if plan.leased:
            emit([lease_line(f"{counted(plan.leased)} had a lease", without_lease=without_lease)])
        if plan.writes and not dry_run:
            if not yes:
                await confirm("import")
            if await until_signal(lambda: _write(settings, client, plan)):
                raise Failed("interrupted; the last transaction may have been applied", EXIT_INTERRUPTED, _AGAIN)

    try:
        with closing(Rows()) as source, closing(Rows()) as steps:
            total = copy_file(words[0], source)
            run(for_stored_values(settings), lambda client: work(client, source, total, steps))
    except (OSError, sqlite3.OperationalError) as error:
        if isinstance(error, OSError) and error.errno not in (errno.ENOSPC, errno.EDQUOT):
            raise
        raise Failed(str(error), EXIT_ERROR, "a large import is kept in temporary files: set TMPDIR") from error


def _summary(plan: ImportPlan) -> str:
    if not plan.writes:
        return f"Nothing to change; the file has {counted(plan.compared)}."
    create, overwrite = plan.counts[RevertAction.RESTORE], plan.counts[RevertAction.OVERWRITE]
    return (
        f"{counted(create)} to create, {overwrite:,} to overwrite, {plan.compared - plan.counts.total():,} unchanged."
    )


async def _write(settings: Settings, client: Client, plan: ImportPlan) -> None:
    result = RevertResult()

    def report(latest: RevertResult) -> None:
        nonlocal result
        result = latest
        progress(result.written + result.skipped)

    writer = ImportWriter(client.backend, report, None, without_lease=False)
    try:
        with counting("keys written", plan.writes) as progress:
            for page in plan.pages():
                await writer.write([step for step in page if step.action is not RevertAction.SKIP])
        if writer.first_rejection is not None and not result.written:
            raise writer.first_rejection
    except ApiError as error:
        raise Failed(text_of(error), EXIT_ERROR, "; then ".join(filter(None, (next_step(error), _AGAIN)))) from error
    finally:
        part = "" if result.written == plan.writes else f"{result.written:,} of "
        before = f" The revision before the first write was {result.undo_revision}." if result.written else ""
        emit([*skipped_lines(settings, result), f"Imported {part}{counted(plan.writes)}.{before}"])
    if result.skipped:
        raise Failed(f"skipped {counted(result.skipped)}", EXIT_ERROR, "to review what still differs, use --dry-run")
