"""Prints a response in the format of `--write-out`. The modules printer_*.py have the formats.

The command itself produces `simple` and `table`, because they depend on the request; the others need only the message.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any, NamedTuple, TypeAlias

import click
from google.protobuf.message import Message

from trimaran_cli.ctl.exits import EXIT_BAD_FEATURE, Failed
from trimaran_cli.ctl.flags import Settings

#: Lines without line ends; keys and values are bytes.
Lines: TypeAlias = Iterable[str | bytes]


class Table(NamedTuple):
    headings: Sequence[str]
    rows: Sequence[Sequence[str]]


def show(
    settings: Settings,
    message: Message,
    simple: Callable[[], Lines],
    *,
    table: Callable[[], Table] | None = None,
    json: Callable[[], Any] | None = None,
) -> None:
    """Print `message`. `json` is the value for JSON output, if not the message.

    Raises Failed for an unsupported format.
    """
    form = settings.write_out
    if form == "simple":
        emit(simple())
    elif form == "table" and table is not None:
        show_table(table())
    elif form == "json":
        show_json(json() if json is not None else message)
    elif form == "fields":
        from trimaran_cli.ctl.printer_fields import fields_of

        lines = fields_of(message, hexadecimal=settings.hex)
        if lines is None:
            raise unsupported(form)
        emit(lines)
    elif form == "protobuf":
        click.echo(message.SerializeToString(), nl=False)
    else:
        raise unsupported(form)


def unsupported(form: str) -> Failed:
    return Failed(f"{form} not supported as output format", EXIT_BAD_FEATURE)


def emit(lines: Lines) -> None:
    """Print all lines in one write and flush, so that the reader of a pipe gets them immediately."""
    encoded = [line if isinstance(line, bytes) else line.encode(errors="surrogateescape") for line in lines]
    if encoded:
        click.echo(b"\n".join(encoded) + b"\n", nl=False)


def show_json(value: Any) -> None:
    from trimaran_cli.ctl.printer_json import json_text

    emit([json_text(value)])


def show_table(table: Table) -> None:
    from trimaran_cli.ctl.printer_table import table_text

    click.echo(table_text(table), nl=False)
