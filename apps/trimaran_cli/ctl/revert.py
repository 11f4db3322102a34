"""`trimaran revert`: shows what undoing the changes of a key or prefix would write, asks, and writes it."""

from __future__ import annotations

import errno
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final

import click

from trimaran.api.errors import ApiError, NoSpace
from trimaran.api.keyrange import KeyRange, prefix_range
from trimaran_cli.ctl.exits import EXIT_ERROR, EXIT_INTERRUPTED, Failed, bad_args
from trimaran_cli.ctl.failures import next_step, text_of
from trimaran_cli.ctl.flags import Settings, command, credentials
from trimaran_cli.ctl.grammar import flag
from trimaran_cli.ctl.preview import confirm, lease_line, show_steps, skipped_lines
from trimaran_cli.ctl.printer import emit, unsupported
from trimaran_cli.ctl.printer_keys import counted
from trimaran_cli.ctl.progress import counting
from trimaran_cli.ctl.ranges import one_key
from trimaran_cli.ctl.revert_source import Backup, read_backup, second_of
from trimaran_cli.ctl.session import for_stored_values, run, until_signal
from trimaran_cli.values import TIME_HELP, TimeType, UserPath
from trimaran_client.client import Client
from trimaran_client.undo.revert import Revert, RevertPreview
from trimaran_client.undo.times import known_times
from trimaran_client.undo.writer import RevertResult
from trimaran_support.times import format_time

#: The usual advice, to compact everything, would destroy the keys that are still to be restored.
_NO_SPACE: Final = (
    "raise the quota or free up space, but do not compact beyond revision {}, and run trimaran alarm disarm"
)


@dataclass(frozen=True, slots=True)
class Job:
    """One run of the command."""

    settings: Settings
    key: bytes
    prefix: bool
    to: str | None
    to_rev: int | None
    seen_rev: int | None
    deleted_only: bool
    without_lease: bool
    yes: bool
    dry_run: bool

    async def run(self, client: Client, backup: Backup | None = None) -> None:
        with ExitStack() as bar:
            async with self._plan(client, backup, bar.enter_context(counting("keys compared"))) as plan:
                bar.close()
                revision = plan.preview.revision if backup is None else backup.revision
                emit([await _heading(client, revision, backup)])
                self._show(plan, is_foreign=backup is not None)
                again = self._again(plan, revision)
                if self.dry_run:
                    if plan.preview.writes:
                        click.echo(f"To apply only these changes, {again}, and without --dry-run.", err=True)
                    return
                if plan.preview.writes:
                    if not self.yes:
                        await confirm("revert")
                    # Before the first write, because a process that is killed prints nothing.
                    click.echo(f"If this is interrupted, {again} to finish it.", err=True)
                if plan.preview.writes or plan.preview.changed:
                    await self._apply(plan, revision, is_foreign=backup is not None)

    def _again(self, plan: Revert, revision: int) -> str:
        instead = " instead of --to" if self.to else ""
        return f"run the command again with --to-rev {revision} --seen-rev {plan.seen_revision}{instead}"

    def _plan(self, client: Client, backup: Backup | None, progress: Callable[[int], None]) -> Revert:
        return client.revert(
            self.key,
            prefix=self.prefix,
            to=None if backup else self.to,
            to_revision=0 if backup else self.to_rev or 0,
            source=backup.keys if backup else None,
            deleted_only=self.deleted_only,
            without_lease=self.without_lease,
            seen_revision=self.seen_rev or 0,
            on_progress=progress,
        )

    def _show(self, plan: Revert, *, is_foreign: bool) -> None:
        show_steps(self.settings, plan.steps(), "restore", show_all=self.dry_run)
        emit(self._summary(plan.preview, is_foreign=is_foreign))

    def _summary(self, preview: RevertPreview, *, is_foreign: bool) -> Iterator[str]:
        if preview.writes:
            yield f"{counted(preview.restore)} to restore, {preview.overwrite:,} to overwrite, {preview.delete:,} to delete."
        else:
            yield "Nothing to change."
            if self.to:
                click.echo("The mistake may be older than that: `trimaran history` shows when keys changed.", err=True)
            if not self.prefix:
                click.echo("Only this exact key was compared: --prefix includes the keys that begin with it.", err=True)
        if preview.changed:
            yield f"{counted(preview.changed)} may have newer writes, and will be skipped."
        if preview.locks:
            yield f"{counted(preview.locks)} of locks or claims will be skipped."
        if preview.lease_ended:
            had = f"{counted(preview.lease_ended)} had a lease{'' if is_foreign else ' that has ended'}"
            yield lease_line(had, without_lease=self.without_lease)

    async def _apply(self, plan: Revert, revision: int, *, is_foreign: bool) -> None:
        again = self._again(plan, revision)

        async def write() -> None:
            try:
                with counting("keys written", plan.preview.writes + plan.preview.changed) as progress:
                    await plan.apply(lambda result: progress(result.written + result.skipped))
            except ApiError as error:
                needs_history = isinstance(error, NoSpace) and not is_foreign
                remedy = _NO_SPACE.format(revision) if needs_history else next_step(error)
                steps = "; then ".join(filter(None, (remedy, f"to finish, {again}")))
                raise Failed(text_of(error), EXIT_ERROR, steps) from error
            finally:
                emit(self._outcome(plan.result, plan.preview, is_foreign=is_foreign))

        if await until_signal(write):
            raise Failed(
                "interrupted; the last transaction may have been applied", EXIT_INTERRUPTED, f"to finish, {again}"
            )
        if plan.result.skipped:
            retry = f"after fixing the cause of the rejections, {again}"
            review = f"to review what still differs, use --to-rev {revision} --dry-run"
            review += ", without --seen-rev" if self.seen_rev else ""
            raise Failed(
                f"skipped {counted(plan.result.skipped)}", EXIT_ERROR, retry if plan.result.rejections else review
            )

    def _outcome(self, result: RevertResult, preview: RevertPreview, *, is_foreign: bool) -> Iterator[str]:
        yield from skipped_lines(self.settings, result)
        # With --from, the revision would be taken for one of the backup.
        omitted = " and ".join(["--from"] * is_foreign + ["--deleted-only"] * self.deleted_only)
        without = f", without {omitted}" if omitted else ""
        what = "this run, but no earlier one" if self.seen_rev else "this"
        undo = f" To undo {what}, revert with --to-rev {result.undo_revision}{without}." if result.written else ""
        part = "" if result.written == preview.writes else f"{result.written:,} of "
        yield f"Reverted {part}{counted(preview.writes)}.{undo}"


async def _heading(client: Client, revision: int, backup: Backup | None) -> str:
    if backup is None:
        (made,) = await known_times(client.backend, [revision])
        second, whose = None if made is None else int(made.timestamp()), ""
    else:
        second, whose = backup.second, " of the backup"
    return f"Revert to revision {revision}{whose}" + (f" (made at {format_time(second)}):" if second else ":")


@command("revert", words="KEY")
@flag("--prefix", help="Match all keys that begin with KEY.")
@click.option("--to", type=TimeType(as_text=True), help=f"Undo the changes from this time on: {TIME_HELP}")
@click.option("--to-rev", type=click.IntRange(1, 2**63 - 1), metavar="N", help="Undo the changes after this revision.")
@click.option(
    "--seen-rev",
    type=click.IntRange(1, 2**63 - 1),
    metavar="N",
    help="Skip keys that have changed after this revision of the cluster. A revert prints it, for finishing it later.",
)
@flag("--deleted-only", help="Only restore missing keys; leave all existing keys as they are.")
@flag("--without-lease", help="Put keys whose lease has ended without a lease, instead of skipping them.")
@flag("-y", "--yes", help="Do not ask for confirmation.")
@flag("--dry-run", help="List all changes, and write nothing.")
@click.option(
    "--from",
    "url",
    metavar="URL",
    help="Read the old keys from this continuous backup. Without --to or --to-rev, its latest point is used.",
)
@click.option(
    "--encryption-key-file",
    "key_file",
    type=UserPath(dir_okay=False, path_type=Path),
    help="Key file with which the backup is encrypted.",
)
def revert(settings: Settings, words: tuple[str, ...], url: str | None, key_file: Path | None, **flags: Any) -> None:
    """Undo the changes of KEY since a time or revision.

    It restores deleted keys, overwrites changed ones and deletes newer ones, after showing a preview. These are ordinary
    writes, in several transactions. A key that changes after the preview, or that the server rejects, is skipped, and the
    exit code is then 1.
    """
    settings = for_stored_values(settings)
    job = Job(settings, one_key("revert", words, prefix=flags["prefix"]), **flags)
    if job.to is not None and job.to_rev is not None:
        bad_args("`--to` and `--to-rev` cannot be set at the same time, choose one")
    if settings.write_out != "simple":
        raise unsupported(settings.write_out)
    if url is None and key_file is not None:
        bad_args("`--encryption-key-file` is only for `--from`")
    if url is None and job.to is None and job.to_rev is None:
        bad_args("revert needs --to TIME or --to-rev N; trimaran history KEY lists both")
    try:
        if url is None:
            run(settings, job.run)
        else:
            _run_from_backup(job, url, key_file)
    except OSError as error:
        if error.errno not in (errno.ENOSPC, errno.EDQUOT):
            raise
        raise Failed(str(error), EXIT_ERROR, "a large preview is kept in a temporary file: set TMPDIR") from error


def _run_from_backup(job: Job, url: str, key_file: Path | None) -> None:
    if not url:
        bad_args("`--from` is empty: pass the cluster's --backup-url")
    # There are two connections, but only one prompt for the password.
    user, password = credentials(job.settings.user, job.settings.password, "Password")
    settings = replace(job.settings, user=user, password=password) if password else job.settings
    to = job.to
    second = None if to is None else run(settings, lambda client: second_of(client, to))
    keys = prefix_range(job.key) if job.prefix else KeyRange(job.key)
    with read_backup(url, keys, job.to_rev, second, key_file) as backup:
        run(settings, lambda client: job.run(client, backup))
