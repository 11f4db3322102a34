"""`trimaran plugins`: lists the installed plugins, their distributions and options, and whether they can be loaded."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Set
from dataclasses import MISSING
from importlib.metadata import EntryPoint
from typing import Any

import click

from trimaran.hooks.discovery import COMMANDS
from trimaran.hooks.loader import KINDS, PluginKind, Plugins, installed
from trimaran.hooks.option_fields import OptionField, option_fields
from trimaran_cli.catalog import declared_commands
from trimaran_cli.wrapping import terminal_width, wrapped
from trimaran_support.secrets import HIDDEN, without_secrets

_HEADINGS = ("KIND", "NAME", "DISTRIBUTION", "MODULE", "DESCRIPTION")
#: With less space beside the other columns, the description goes below them.
_DESCRIPTION_WIDTH_MIN = 50


@click.command()
@click.option(
    "-w",
    "--write-out",
    "form",
    type=click.Choice(["simple", "json"]),
    default="simple",
    show_default=True,
    help="Output format.",
)
def plugins(form: str) -> None:
    """List the installed plugins.

    Select one with a flag of `trimaran serve`, such as --storage, --wrappers or --authorization; a transport is
    selected by the scheme of the peer URLs. A member loads only the selected plugins. This command loads all of them,
    to list their options and to show which cannot be used.
    """
    found = [_described(kind, point) for kind in KINDS for point in installed(kind)]
    click.echo(json.dumps(found, indent=2) if form == "json" else "\n".join(_table(found)))


def _table(found: list[dict[str, Any]]) -> Iterator[str]:
    rows = [_HEADINGS, *map(_row, found)]
    widths = [max(len(row[column]) for row in rows) for column in range(len(_HEADINGS) - 1)]
    columns = terminal_width()
    for *cells, description in rows:
        start = "".join(f"{cell:{width}}  " for cell, width in zip(cells, widths, strict=True))
        if columns is None or columns - len(start) >= _DESCRIPTION_WIDTH_MIN:
            yield from wrapped(start + description, columns, len(start))
        else:
            yield start.rstrip()
            yield from wrapped(f"    {description}", columns)


def _row(plugin: dict[str, Any]) -> tuple[str, ...]:
    text = f"cannot be used: {plugin['error']}" if plugin["error"] else plugin["summary"]
    text += f". Options: {', '.join(map(_option_text, plugin['options']))}" if plugin["options"] else ""
    return plugin["kind"], plugin["name"], f"{plugin['distribution']} {plugin['version']}", plugin["module"], text


def _option_text(option: dict[str, Any]) -> str:
    notes = ", ".join(note for note in ("required", "secret") if option[note])
    default = option["default"]
    shown = f"={json.dumps(default)}" if default or isinstance(default, int | float) else ""
    return f"{option['name']} ({notes})" if notes else option["name"] + shown


def _described(kind: PluginKind, point: EntryPoint) -> dict[str, Any]:
    package, version = (point.dist.name, point.dist.version) if point.dist is not None else ("?", "?")
    found: dict[str, Any] = {"kind": kind.name, "name": point.name, "distribution": package, "version": version}
    found |= {"module": point.value, "summary": "", "options": [], "error": None}
    try:
        plugin = Plugins().load(kind, point.name)
        if kind is COMMANDS:
            declared_commands(point.name)
        fields = option_fields(getattr(plugin, "options_type", None)).values()
        return found | {"summary": plugin.summary, "options": [_option(each) for each in fields if each.field.init]}
    except Exception as error:  # a plugin's code can raise anything
        return found | {"error": str(error)}


def _option(option: OptionField) -> dict[str, Any]:
    field, is_secret = option.field, option.is_secret
    is_secret = without_secrets(field.name, "value") == HIDDEN if is_secret is None else is_secret
    default = field.default if field.default_factory is MISSING else field.default_factory()
    default = None if option.is_required or is_secret else _json_value(default)
    hint = field.type.__name__ if isinstance(field.type, type) else re.sub(r"\b(\w+\.)+(?=\w)", "", str(field.type))
    return {"name": field.name, "type": hint, "required": option.is_required, "secret": is_secret, "default": default}


def _json_value(default: Any) -> Any:
    """An option's default without secrets, converted for JSON, which has no sets, objects or infinity."""
    text = json.dumps(
        default, default=lambda each: sorted(each, key=str) if isinstance(each, Set) else str(each), skipkeys=True
    )
    return without_secrets("", json.loads(text, parse_constant=str))
