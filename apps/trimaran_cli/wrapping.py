"""Fits long lines of help and of reports to the terminal, without cutting anything off."""

from __future__ import annotations

import re
import shutil
import sys
from collections.abc import Iterator

import click

#: A command in backticks is one word, so that it can still be copied.
_WORD = re.compile(r" *(?:`[^`]*`|[^ ])+")


class WrappingGroup(click.Group):
    """Lists its commands with their whole summaries, which click would shorten to one line."""

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        commands = {name: self.get_command(ctx, name) for name in self.list_commands(ctx)}
        if rows := [(name, summary_of(each)) for name, each in commands.items() if each and not each.hidden]:
            with formatter.section("Commands"):
                formatter.write_dl(rows)


def summary_of(command: click.Command) -> str:
    """The first sentence of the command's help."""
    return command.get_short_help_str(sys.maxsize)


def terminal_width() -> int | None:
    """None for a pipe or a file, because a script expects each item on one line."""
    return shutil.get_terminal_size().columns if sys.stdout.isatty() else None


def wrapped(line: str, width: int | None, indent: int = 4) -> Iterator[str]:
    """Break a line between words, and indent its continuations. A word that is too long stays whole."""
    current = ""
    for word in _WORD.findall(line):
        if current and width is not None and len(current + word) > width:
            yield current
            current = " " * indent + word.lstrip()
        else:
            current += word
    yield current
