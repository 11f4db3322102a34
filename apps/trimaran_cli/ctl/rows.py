"""Prints rows of named fields as columns, a table or JSON."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Final, TypeAlias

import click

from trimaran_cli.ctl.columns import Column, lay_out
from trimaran_cli.ctl.export_format import bytes_field, json_line
from trimaran_cli.ctl.flags import Settings
from trimaran_cli.ctl.pinned import run_pinned
from trimaran_cli.ctl.printer import Table, emit, show_table, unsupported
from trimaran_cli.ctl.printer_keys import short_text
from trimaran_client.client import Client

#: Names, labels, errors and values from the store must be bytes: only those are escaped and truncated.
Row: TypeAlias = Mapping[str, bytes | str | int | None]

_CELL_BYTES_MAX: Final = 120

limit_option = click.option(
    "--limit", type=click.IntRange(1, 100_000), default=100, show_default=True, help="Number of rows to list."
)


def list_rows(
    settings: Settings,
    noun: str,
    fields: Sequence[str],
    limit: int,
    read: Callable[[Client, int], Awaitable[list[Row]]],
) -> None:
    """`read` gets the number of rows to return at most."""
    if settings.write_out not in ("simple", "table", "json"):
        raise unsupported(settings.write_out)
    found = run_pinned(settings, None, None, lambda client, _: read(client, limit + 1))
    rows, more = found[:limit], len(found) > limit
    if settings.write_out == "json":
        emit([json_line({noun.replace(" ", "_"): [_json(fields, row) for row in rows], "more": more})])
    elif settings.write_out == "table":
        show_table(Table(fields, [[_cell(settings, field, row) for field in fields] for row in rows]))
    elif rows:
        columns = [
            Column(each.upper(), partial(_cell, settings, each), not isinstance(rows[0].get(each), int))
            for each in fields
        ]
        emit(lay_out(columns, rows))
    else:
        emit([f"No {noun} found."])
    if more:
        click.echo(f"There are more than {limit:,} rows: raise --limit.", err=True)


def _cell(settings: Settings, field: str, row: Row) -> str:
    value = row.get(field)
    if isinstance(value, bytes):
        return short_text(settings, value, _CELL_BYTES_MAX)
    return "-" if value is None else str(value)


def _json(fields: Sequence[str], row: Row) -> Row:
    record: dict[str, str | int | None] = {}
    for field in fields:
        value = row.get(field)
        record.update(bytes_field(field, value) if isinstance(value, bytes) else {field: value})
    return record
