"""`trimaran del`: deletes one key, or a range of keys."""

from __future__ import annotations

import sys
import time
from typing import Any

import click

from trimaran.api import messages as pb
from trimaran_cli.ctl.calls import ask
from trimaran_cli.ctl.exits import bad_args
from trimaran_cli.ctl.flags import Settings, command
from trimaran_cli.ctl.gotext import quote
from trimaran_cli.ctl.grammar import flag
from trimaran_cli.ctl.printer import show
from trimaran_cli.ctl.printer_keys import delete_lines
from trimaran_cli.ctl.ranges import key_range

_WARNING_DELAY_S = 2


@command("del", words="KEY [RANGE_END]")
@flag("--prefix", help="Match all keys that begin with KEY.")
@flag("--prev-kv", help="Print the deleted keys and values.")
@flag("--from-key", help="Match all keys greater than or equal to KEY.")
@flag("--range", help="Delete a range without the warning and delay.")
def delete(settings: Settings, words: tuple[str, ...], **flags: Any) -> None:
    """Delete KEY, or the keys in [KEY, RANGE_END)."""
    request = delete_request(words, flags)
    if len(words) > 1 and not flags["range"] and sys.stdin.isatty():
        click.echo(
            f"Warning: Keys between {quote(words[0])} and {quote(words[1])} will be deleted. Please interrupt the command "
            f"within next {_WARNING_DELAY_S} seconds to cancel. You can provide `--range` flag to avoid the delay.",
            err=True,
        )
        time.sleep(_WARNING_DELAY_S)
    response = ask(settings, "KV/DeleteRange", request, pb.DeleteRangeResponse)
    show(settings, response, lambda: delete_lines(settings, response))


def delete_request(words: tuple[str, ...], flags: dict[str, Any]) -> pb.DeleteRangeRequest:
    if not 1 <= len(words) <= 2:
        bad_args("del command needs one argument as key and an optional argument as range_end")
    key, end = key_range(words, prefix=flags["prefix"], from_key=flags["from_key"])
    return pb.DeleteRangeRequest(key=key, range_end=end, prev_kv=flags["prev_kv"])
