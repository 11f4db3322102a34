"""`trimaran check`: verifies everything in a data directory.

`trimaran check perf` is a separate command (ctl/check_perf.py). For a directory called perf, write `./perf`.
"""

from __future__ import annotations

import sys
from functools import partial
from pathlib import Path

import click
import trio

from trimaran.hooks.loader import PluginError
from trimaran.hooks.storage import StorageCorruptError, StorageError
from trimaran.node import ConfigError, NodeConfig
from trimaran.platforms import require_posix
from trimaran_cli.ctl.grammar import CtlGroup, behind_the_command
from trimaran_cli.ctl.printer_keys import printable
from trimaran_cli.storage_flags import data_flags, member_name_flag, stopped_member
from trimaran_cli.values import UserPath
from trimaran_settings.plugin_options import PluginOptions
from trimaran_settings.record import read_protections
from trimaran_tools.check import CheckReport, Progress, check_data_dir

_ADVICE = (
    "Before you move or delete anything: a member of a cluster repairs a damaged state when it starts, and must be "
    "replaced if its log is damaged (docs/guarantees.md). For a lone member, restore a backup or run `trimaran salvage`"
)
_DATA_DIR = "DATA_DIR"
_PERF = "perf"


class _CheckGroup(CtlGroup):
    """Accepts a data directory in place of a command's name."""

    def list_commands(self, ctx: click.Context) -> list[str]:  # noqa: ARG002 - click's signature
        return [_DATA_DIR, _PERF]

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:  # noqa: ARG002 - click's signature
        if cmd_name != _PERF:
            return data_directory if cmd_name == _DATA_DIR else None
        from trimaran_cli.ctl.check_perf import perf

        return perf

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        args = behind_the_command(args)
        if args and args[0] not in (_PERF, "-h", "--help"):
            args = [_DATA_DIR, *args]
        return super().parse_args(ctx, args)


@click.group(cls=_CheckGroup, subcommand_metavar="DATA_DIR | perf")
def check() -> None:
    """Verify all data in DATA_DIR, whose member must not be running: `trimaran check DATA_DIR`.

    Or measure the performance of a running cluster: `trimaran check perf`.
    """


class _Unnamed(click.Command):
    def format_usage(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        formatter.write_usage((ctx.parent or ctx).command_path, " ".join(self.collect_usage_pieces(ctx)))


@click.command(_DATA_DIR, cls=_Unnamed, context_settings={"show_default": True})
@click.argument("data_dir", type=UserPath(exists=True, file_okay=False, path_type=Path))
@data_flags
@member_name_flag
def data_directory(
    data_dir: Path, storage: str, log_storage: str, plugin_options: PluginOptions, wrappers: tuple[str, ...]
) -> None:
    """Verify all data in DATA_DIR, whose member must not be running.

    Checks the log and the state, their checksums, the history of every key, leases and membership, and whether the log
    can be applied to the state. Nothing is changed or repaired, although a third party's backend may run its own
    recovery. The exit code is 1 if there is a problem.
    """
    require_posix("a store in a directory")
    try:
        report = _run(stopped_member(data_dir, storage, log_storage, plugin_options, wrappers))
    except StorageCorruptError as error:
        raise click.ClickException(f"{error}. {_ADVICE}") from error
    except (StorageError, PluginError, OSError) as error:
        raise click.ClickException(str(error)) from error
    for line in _lines(data_dir, report):
        click.echo(line)
    _print_protections(data_dir)
    for problem in report.problems:
        click.echo(f"PROBLEM {problem}", err=True)
    if report.problems:
        raise click.ClickException(f"{data_dir} has {len(report.problems)} kind(s) of problem. {_ADVICE}")
    click.echo("no problems found")


def _print_protections(data_dir: Path) -> None:
    """A move to PostgreSQL begins with this command, and its snapshot has only the data."""
    try:
        names = read_protections(data_dir)
    except (ConfigError, OSError) as error:
        click.echo(f"warning: {error}", err=True)
        return
    if names:
        click.echo(
            f"  protections: {printable(', '.join(names))}. A snapshot lacks them: pass them to a restored store"
        )


def _run(config: NodeConfig) -> CheckReport:
    if not sys.stderr.isatty():
        return trio.run(partial(check_data_dir, config))
    with click.progressbar(length=1000, label="reading", file=sys.stderr) as bar:
        return trio.run(partial(check_data_dir, config, progress=_shown(bar)))


def _shown(bar: click._termui_impl.ProgressBar[int]) -> Progress:
    def show(done: int, total: int) -> None:
        bar.update(done * 1000 // total - bar.pos)

    return show


def _lines(data_dir: Path, report: CheckReport) -> list[str]:
    compacted = f", compacted at {report.compact_revision}" if report.compact_revision > 0 else ""
    held = (
        f"entries {report.log_start + 1} to {report.log_last}" if report.log_last > report.log_start else "no entries"
    )
    return [
        f"{data_dir} ({report.stores}): cluster {report.cluster_id:x}, {report.members} member(s)",
        f"  log: {held}; the state has applied up to {report.applied_index}",
        f"  history: {report.records} records of {report.keys} live keys, revision {report.revision}{compacted}",
        f"  leases: {report.leases}",
        *([f"  auth: {report.auth}"] if report.auth else []),
    ]
