"""Says why a member is not ready yet, from its log."""

from __future__ import annotations

import json
from contextlib import suppress
from pathlib import Path
from typing import Final

import click
import trio

from trimaran_cli.deployment.plan import LOG_FILE

#: An ordinary first start takes less.
_QUIET_S: Final = 7.0
_INTERVAL_S: Final = 2.0
_REMINDER_S: Final = 30.0
#: Besides these, all warnings and errors count.
_EVENTS: Final = ("waiting_to_join", "member_not_asked", "peer_unreachable")
_OMITTED: Final = ("event", "level", "timestamp", "member")


async def report_waiting(folder: Path, offset: int) -> None:
    """Until cancelled: the latest line of each kind of event after `offset`, at most once between reminders."""
    await trio.sleep(_QUIET_S)
    while True:
        click.echo(f"{folder} is not ready yet: it is loading its data, or waiting for its cluster.", err=True)
        printed: set[str] = set()
        with trio.move_on_after(_REMINDER_S):
            while True:
                reasons, offset = _reasons(folder / LOG_FILE, offset)
                for event in sorted(reasons.keys() - printed):
                    click.echo(f"  {folder.name}: {event}: {reasons[event]}", err=True)
                    printed.add(event)
                await trio.sleep(_INTERVAL_S)


def _reasons(log: Path, offset: int) -> tuple[dict[str, str], int]:
    reasons = {}
    with suppress(FileNotFoundError), log.open("rb") as file:  # it was rotated, or the member was removed
        file.seek(offset)
        for line in filter(lambda line: line.endswith(b"\n"), file):
            offset += len(line)
            with suppress(ValueError, TypeError, KeyError):  # it is not a log event
                event = json.loads(line)
                if event["level"] in ("warning", "error") or event["event"] in _EVENTS:
                    text = "; ".join(f"{name}={value}" for name, value in event.items() if name not in _OMITTED)
                    advice = ". Renew the certificates with `trimaran cluster renew`" if "expired" in text else ""
                    reasons[event["event"]] = "".join(filter(str.isprintable, text)) + advice
    return reasons, offset
