"""The flags and the errors of the commands that read a prefix at one revision, in many requests."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TypeVar

import click

from trimaran.api.errors import Compacted
from trimaran_cli.ctl.exits import EXIT_ERROR, Failed, bad_args
from trimaran_cli.ctl.flags import Settings
from trimaran_cli.ctl.session import run
from trimaran_cli.values import TIME_HELP, TimeType
from trimaran_client.client import Client

T = TypeVar("T")

rev_option = click.option("--rev", type=click.IntRange(0, 2**63 - 1), metavar="N", help="Read at this revision.")
at_option = click.option("--at", type=TimeType(as_text=True), help=f"Read at this time: {TIME_HELP}")


def run_pinned(settings: Settings, rev: int | None, at: str | None, read: Callable[[Client, int], Awaitable[T]]) -> T:
    """`read` gets the chosen revision, or 0 for the newest."""
    if at is not None and rev:
        bad_args("`--at` and `--rev` cannot be set at the same time, choose one")

    async def work(client: Client) -> T:
        revision = (rev or 0) if at is None else await client.revision_at(at)
        try:
            return await read(client, revision)
        except Compacted as error:
            if revision:
                raise
            remedy = "run the command again; if this recurs, raise the server's --auto-compaction-retention"
            raise Failed("the store was compacted while it was being read", EXIT_ERROR, remedy) from error

    return run(settings, work)
