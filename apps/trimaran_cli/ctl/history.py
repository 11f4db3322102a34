"""`trimaran history`: the changes of a key or prefix, one line for each revision."""

from __future__ import annotations

from collections.abc import Sequence
from os.path import commonprefix
from typing import Any

import click

from trimaran_cli.ctl.exits import bad_args
from trimaran_cli.ctl.flags import Settings, command
from trimaran_cli.ctl.grammar import flag
from trimaran_cli.ctl.printer import emit, unsupported
from trimaran_cli.ctl.printer_json import json_text
from trimaran_cli.ctl.printer_keys import counted, key_text, short_text
from trimaran_cli.ctl.ranges import one_key
from trimaran_cli.ctl.session import run
from trimaran_cli.values import TIME_HELP, TimeType
from trimaran_client.client import Client
from trimaran_client.data.values import Event, EventKind
from trimaran_client.undo.history import Change
from trimaran_support.times import format_time


@command("history", words="KEY")
@flag("--prefix", help="Match all keys that begin with KEY.")
@click.option("--since", type=TimeType(as_text=True), help=f"Begin at this time: {TIME_HELP}")
@click.option("--rev", type=click.IntRange(1, 2**63 - 1), metavar="N", help="Begin at this revision.")
def history(settings: Settings, words: tuple[str, ...], prefix: bool, since: str | None, rev: int | None) -> None:
    """Show when and how KEY changed, oldest first.

    Each line has a revision, its time, and the change. `trimaran revert --to` with that time undoes the line and all
    later ones, and earlier ones in the same second. With `-w json`, each line is an object that lists all its keys.
    """
    key = one_key("history", words, prefix=prefix)
    if since is not None and rev is not None:
        bad_args("`--since` and `--rev` cannot be set at the same time, choose one")
    if settings.write_out not in ("simple", "json"):
        raise unsupported(settings.write_out)

    async def work(client: Client) -> None:
        async with client.history(key, prefix=prefix, since=since, start_revision=rev or 0) as changes:
            if since is None and rev is None and changes.first_revision > 1:
                click.echo(f"The history before revision {changes.first_revision} has been compacted.", err=True)
            is_empty = True
            async for change in changes:
                is_empty = False
                emit(
                    [json_text(_fields(settings, change)) if settings.write_out == "json" else _line(settings, change)]
                )
        if is_empty and not prefix:
            click.echo("This exact key has no changes: --prefix includes the keys that begin with it.", err=True)

    run(settings, work)


def _time(change: Change) -> str | None:
    return None if change.time is None else format_time(change.time.timestamp())


def _verb(event: Event) -> str:
    return "delete" if event.kind is EventKind.DELETE else "create" if event.is_create else "put"


def _fields(settings: Settings, change: Change) -> dict[str, Any]:
    events = [{"type": _verb(event), "key": key_text(settings, event.kv.key)} for event in change.events]
    return {"revision": change.revision, "time": _time(change), "events": events}


def _line(settings: Settings, change: Change) -> str:
    by_verb: dict[str, list[Event]] = {}
    for event in change.events:
        by_verb.setdefault(_verb(event), []).append(event)
    what = "; ".join(f"{verb} {_keys(settings, events)}" for verb, events in by_verb.items())
    return f"{change.revision:>8}  {_time(change) or '-'}  {what}"


def _keys(settings: Settings, events: Sequence[Event]) -> str:
    first = events[0]
    if len(events) > 1:
        shared = commonprefix([event.kv.key for event in events])  # noqa: RUF071 - keys are not paths
        return counted(len(events)) + (f" that begin with {key_text(settings, shared)}" if shared else "")
    key = key_text(settings, first.kv.key)
    return key if first.kind is EventKind.DELETE else f"{key} = {short_text(settings, first.kv.value)}"
