"""`trimaran top`: calls Top once or in a loop, and prints or redraws the view that top_view.py makes."""

from __future__ import annotations

import os
import shutil
import sys
import time
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

import click
import trio
from rich.console import detect_legacy_windows

from trimaran.api import messages as pb
from trimaran.api.errors import ApiError, StatusCode
from trimaran_cli.ctl.columns import cut
from trimaran_cli.ctl.diagnostics import diagnose
from trimaran_cli.ctl.exits import Failed, bad_args
from trimaran_cli.ctl.failures import text_of
from trimaran_cli.ctl.flags import Settings, command
from trimaran_cli.ctl.grammar import flag
from trimaran_cli.ctl.printer import emit, show_json, unsupported
from trimaran_cli.ctl.printer_keys import printable
from trimaran_cli.ctl.session import run, until_signal
from trimaran_cli.ctl.terminal import until_quit_key
from trimaran_cli.ctl.top_view import MEASURES, TABLES, Report, Screen, View
from trimaran_cli.values import Duration
from trimaran_client.client import Client

_INTERVAL_S_MIN: Final = 0.1
#: The longest window of a Top request.
_INTERVAL_S_MAX: Final = 5.0
_TABLE_ROWS: Final = 20
_OVERVIEW_ROWS: Final = 5
#: The errors of a member that restarts or is overloaded.
_TEMPORARY: Final = (
    StatusCode.UNAVAILABLE,
    StatusCode.DEADLINE_EXCEEDED,
    StatusCode.RESOURCE_EXHAUSTED,
    StatusCode.CANCELLED,
)
_HOME: Final = "\x1b[H"
_ERASE_LINE: Final = "\x1b[2K"
_ERASE_BELOW: Final = "\x1b[J"


@command("top")
@click.option("--by", type=click.Choice(list(TABLES)), help="Show this one table instead of the overview.")
@click.option(
    "--sort",
    type=click.Choice(list(MEASURES)),
    show_default="work",
    help="Sort by this measure. Without --by, it shows the clients.",
)
@click.option("--depth", type=click.IntRange(1, 64), default=2, show_default=True, help="Path elements in a prefix.")
@click.option(
    "--limit",
    type=click.IntRange(1, 100),
    show_default=f"{_TABLE_ROWS}, or {_OVERVIEW_ROWS} in the overview",
    help="Number of rows in each table.",
)
@click.option(
    "--interval", type=Duration(), default="2s", show_default=True, help="How long to count for each view; at most 5s."
)
@flag("--once", help="Print one view and exit.")
def top(
    settings: Settings,
    words: tuple[str, ...],
    by: str | None,
    sort: str | None,
    depth: int,
    limit: int | None,
    interval: float,
    once: bool,
) -> None:
    """Show which clients, keys and plugins keep the cluster busy.

    The view covers all members, is updated until q or Ctrl-C, and needs admin permission. WORK/S is the time per second that
    members spent working on the requests; TIME/S also includes waiting for the quorum, the disk and plugins. With
    `-w json`, each view is one line with all tables, and has counts instead of rates.
    """
    if words:
        bad_args("top takes no arguments: choose a table with --by")
    if not _INTERVAL_S_MIN <= interval <= _INTERVAL_S_MAX:
        bad_args(f"--interval must be between {_INTERVAL_S_MIN:g}s and {_INTERVAL_S_MAX:g}s, got {interval:g}s")
    if settings.write_out not in ("simple", "json"):
        raise unsupported(settings.write_out)
    by = by or ("client" if sort else None)
    view = View(by, sort or "work", limit or (_TABLE_ROWS if by else _OVERVIEW_ROWS))
    request = pb.TopRequest(milliseconds=round(interval * 1000), depth=depth, limit=limit or _TABLE_ROWS)
    display = _Display(settings, view, redraws=not once and settings.write_out == "simple" and _is_terminal())
    patient = replace(settings, command_timeout=settings.command_timeout + interval)
    if once:
        display.show(run(patient, lambda client: diagnose(client, "Top", request, pb.TopResponse)))
    elif sys.stdout.isatty():  # in a pipeline, the keyboard may belong to a pager
        run(patient, lambda client: until_signal(lambda: until_quit_key(lambda: _follow(client, request, display))))
    else:
        run(patient, lambda client: until_signal(lambda: _follow(client, request, display)))


def _is_terminal() -> bool:
    return sys.stdout.isatty() and os.environ.get("TERM") != "dumb" and not detect_legacy_windows()


async def _follow(client: Client, request: pb.TopRequest, display: _Display) -> None:
    """An error of the first call ends the command, because it is more likely a wrong endpoint than a restart."""
    display.show(await diagnose(client, "Top", request, pb.TopResponse))
    while True:
        try:
            display.show(await diagnose(client, "Top", request, pb.TopResponse))
        except (ApiError, Failed) as failure:
            error = failure if isinstance(failure, ApiError) else failure.__cause__
            if not isinstance(error, ApiError) or error.code not in _TEMPORARY:
                raise
            display.show_error(f"{_now()}  Retrying: {printable(text_of(error))}")
            await trio.sleep(request.milliseconds / 1000)


class _Display:
    """Redraws in the main screen, so that the last view is still there after Ctrl-C."""

    def __init__(self, settings: Settings, view: View, *, redraws: bool) -> None:
        self._settings = settings
        self._view = view
        self._redraws = redraws
        self._is_first = True

    def show(self, response: pb.TopResponse) -> None:
        report = Report(self._settings, response)
        if self._settings.write_out == "json":
            show_json(report.document(self._view.sort))
        elif self._redraws:
            self._draw(report.lines(self._view, _now(), _screen()))
        else:
            emit(([] if self._is_first else [""]) + report.lines(self._view, _now()))
        self._is_first = False

    def show_error(self, line: str) -> None:
        if self._redraws:
            self._draw([cut(line, _screen().width)])
        else:
            click.echo(line, err=True)

    def _draw(self, lines: Sequence[str]) -> None:
        scroll = "\n" * _screen().height if self._is_first else ""  # keeps the earlier output in the scrollback
        drawn = "".join(f"{_ERASE_LINE}{line}\n" for line in lines)
        click.echo(f"{scroll}{_HOME}{drawn}{_ERASE_BELOW}".encode(), nl=False)


def _screen() -> Screen:
    """The last line is the cursor's."""
    size = shutil.get_terminal_size()
    return Screen(size.columns, max(1, size.lines - 1))


def _now() -> str:
    return time.strftime("%H:%M:%S")
