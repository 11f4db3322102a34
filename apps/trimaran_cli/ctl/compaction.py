"""`trimaran compaction`, or `compact`: deletes history."""

from __future__ import annotations

import click

from trimaran.api import messages as pb
from trimaran_cli.ctl.calls import ask
from trimaran_cli.ctl.exits import Failed, bad_args
from trimaran_cli.ctl.flags import Settings, command
from trimaran_cli.ctl.grammar import flag
from trimaran_cli.ctl.values import parse_int64


@command("compaction", words="REVISION")
@flag("--physical", help="Wait until the compacted revisions are removed from the disk.")
def compaction(settings: Settings, words: tuple[str, ...], physical: bool) -> None:
    """Compact the history up to REVISION."""
    if len(words) != 1:
        bad_args("compaction command needs 1 argument")
    try:
        revision = parse_int64(words[0])
    except ValueError as error:
        raise Failed(str(error)) from error
    ask(settings, "KV/Compact", pb.CompactionRequest(revision=revision, physical=physical), pb.CompactionResponse)
    click.echo(f"compacted revision {revision}")
