"""What `revert` and `import` show and ask: the steps, the confirmation, and the skipped keys."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from itertools import islice
from typing import Final

import click

from trimaran_cli.ctl.exits import EXIT_ERROR, Failed
from trimaran_cli.ctl.flags import Settings
from trimaran_cli.ctl.printer import emit
from trimaran_cli.ctl.printer_keys import key_text, short_text
from trimaran_cli.ctl.terminal import read_line
from trimaran_client.undo.steps import RevertAction, RevertStep
from trimaran_client.undo.writer import RevertResult

_STEPS_SHOWN: Final = 20


def show_steps(settings: Settings, steps: Iterator[RevertStep], missing_verb: str, *, show_all: bool) -> None:
    """`missing_verb` names the put of a key that does not exist."""
    while lines := [_line(settings, step, missing_verb) for step in islice(steps, _STEPS_SHOWN)]:
        emit(lines)
        if not show_all:
            break
    if next(steps, None) is not None:
        emit(["  ... and more: --dry-run lists all"])


def _line(settings: Settings, step: RevertStep, missing_verb: str) -> str:
    verb = missing_verb if step.action is RevertAction.RESTORE else step.action.value
    line = f"  {verb:<9}  {key_text(settings, step.key)}"
    if step.action in (RevertAction.RESTORE, RevertAction.OVERWRITE):
        line += f" = {short_text(settings, step.value)}"
    if step.is_lock:
        return f"{line}  (a lock or claim)"
    return line + ("  (had a lease)" if step.lease_ended else "")


def lease_line(subject: str, *, without_lease: bool) -> str:
    if without_lease:
        return f"{subject}, and will be put without one: such keys never expire."
    return f"{subject}, and will be skipped. --without-lease puts such keys without a lease."


async def confirm(what: str) -> None:
    """Raises Failed unless the user agrees."""
    if not sys.stdin.isatty():
        raise Failed("nothing was changed: there is no terminal to ask for confirmation", EXIT_ERROR, "add --yes")
    click.echo("Apply these changes? [y/N] ", nl=False, err=True)
    if (await read_line()).strip().lower() not in (b"y", b"yes"):
        raise Failed(f"nothing was changed: the {what} was not confirmed")


def skipped_lines(settings: Settings, result: RevertResult) -> Iterator[str]:
    rejections = dict(result.rejections)
    for key, reason in result.skipped_keys:
        if key not in rejections:
            yield f"Skipped {key_text(settings, key)}: {reason.value}."
    for key, text in rejections.items():  # the text may quote a value
        yield f"Skipped {key_text(settings, key)}: {text if text.isprintable() else repr(text)}"
