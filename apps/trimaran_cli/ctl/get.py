"""`trimaran get`: reads one key, or a range of keys."""

from __future__ import annotations

from typing import Any

import click

from trimaran.api import messages as pb
from trimaran.api.errors import ApiError, Compacted
from trimaran_cli.ctl.calls import Caller, call, run_short, whole_client
from trimaran_cli.ctl.exits import EXIT_BAD_FEATURE, Failed, bad_args
from trimaran_cli.ctl.failures import next_step
from trimaran_cli.ctl.flags import Settings, command
from trimaran_cli.ctl.grammar import flag
from trimaran_cli.ctl.printer import show
from trimaran_cli.ctl.printer_keys import kv_lines, kv_table
from trimaran_cli.ctl.ranges import key_range
from trimaran_cli.ctl.values import Int64
from trimaran_cli.values import TIME_HELP, TimeType

_ORDERS = {
    "": pb.RangeRequest.NONE,
    "ASCEND": pb.RangeRequest.ASCEND,
    "DESCEND": pb.RangeRequest.DESCEND,
}
_TARGETS = {
    "": pb.RangeRequest.KEY,
    "KEY": pb.RangeRequest.KEY,
    "CREATE": pb.RangeRequest.CREATE,
    "MODIFY": pb.RangeRequest.MOD,
    "VALUE": pb.RangeRequest.VALUE,
    "VERSION": pb.RangeRequest.VERSION,
}


@command("get", words="KEY [RANGE_END]")
@click.option(
    "--consistency",
    default="l",
    show_default=True,
    help="Read consistency: l (linearizable) or s (serializable).",
)
@click.option("--order", default="", help="Sort order: ASCEND or DESCEND.")
@click.option("--sort-by", default="", help="Sort by CREATE, KEY, MODIFY, VALUE or VERSION.")
@click.option("--limit", type=Int64(), default=0, help="Maximum number of keys to return.")
@flag("--prefix", help="Match all keys that begin with KEY.")
@flag("--from-key", help="Match all keys greater than or equal to KEY.")
@click.option("--rev", type=Int64(), default=0, help="Read at this revision.")
@click.option("--at", type=TimeType(as_text=True), help=f"Read at this time: {TIME_HELP}")
@flag("--keys-only", help="Print only the keys.")
@flag("--count-only", help="Print only the number of keys; requires --write-out=fields.")
@flag("--print-value-only", help="Print only the values; requires --write-out=simple.")
@click.option("--min-create-rev", type=Int64(), default=0, help="Minimum create revision.")
@click.option("--max-create-rev", type=Int64(), default=0, help="Maximum create revision.")
@click.option("--min-mod-rev", type=Int64(), default=0, help="Minimum mod revision.")
@click.option("--max-mod-rev", type=Int64(), default=0, help="Maximum mod revision.")
def get(settings: Settings, words: tuple[str, ...], **flags: Any) -> None:
    """Get KEY, or the keys in [KEY, RANGE_END)."""
    at = flags.pop("at")
    if at is not None and flags["rev"]:
        bad_args("`--at` and `--rev` cannot be set at the same time, choose one")
    request = range_request(words, flags)
    response = run_short(settings, lambda client: _read(client, request, at))
    if flags["count_only"] and settings.write_out != "fields":
        bad_args("--count-only is only for `--write-out=fields`")
    value_only = flags["print_value_only"]
    if value_only and settings.write_out != "simple":
        bad_args("print-value-only is only for `--write-out=simple`")
    show(
        settings,
        response,
        lambda: kv_lines(settings, response.kvs, value_only=value_only),
        table=lambda: kv_table(settings, response.kvs),
    )


async def _read(client: Caller, request: pb.RangeRequest, at: str | None) -> pb.RangeResponse:
    if at is not None:
        request.revision = await whole_client(client).revision_at(at)
    try:
        return await call(client, "KV/Range", request, pb.RangeResponse)
    except Compacted as error:  # etcdctl's message comes first
        from trimaran_client.undo.times import compaction_error

        try:
            details = await compaction_error(whole_client(client).backend, request.key)
        except ApiError:  # a serializable read also works on a learner, and without a leader
            raise error from None
        raise Failed(error.text, next_step=f"{details.text}; {next_step(details)}") from error


def range_request(words: tuple[str, ...], flags: dict[str, Any]) -> pb.RangeRequest:
    if flags.get("at") is not None:
        bad_args("`--at` is not supported in a transaction: use `--rev`")
    if not words:
        bad_args("get command needs one argument as key and an optional argument as range_end")
    if flags["keys_only"] and flags["count_only"]:
        bad_args("`--keys-only` and `--count-only` cannot be set at the same time, choose one")
    key, end = key_range(words, prefix=flags["prefix"], from_key=flags["from_key"])
    order, target = _sorting(flags["order"], flags["sort_by"])
    for least, most in (("min_create_rev", "max_create_rev"), ("min_mod_rev", "max_mod_rev")):
        if flags[least] > flags[most] > 0:
            raise Failed(f"--{least}={flags[least]} > --{most}={flags[most]}".replace("_", "-"), EXIT_BAD_FEATURE)
    return pb.RangeRequest(
        key=key,
        range_end=end,
        limit=flags["limit"],
        revision=max(0, flags["rev"]),
        sort_order=order,
        sort_target=target,
        serializable=is_serializable(flags["consistency"]),
        keys_only=flags["keys_only"],
        count_only=flags["count_only"],
        min_create_revision=max(0, flags["min_create_rev"]),
        max_create_revision=max(0, flags["max_create_rev"]),
        min_mod_revision=max(0, flags["min_mod_rev"]),
        max_mod_revision=max(0, flags["max_mod_rev"]),
    )


def _sorting(order: str, sort_by: str) -> tuple[int, int]:
    if order.upper() not in _ORDERS:
        raise Failed(f"bad sort order {order}", EXIT_BAD_FEATURE, "--order must be ASCEND or DESCEND")
    if sort_by.upper() not in _TARGETS:
        raise Failed(
            f"bad sort target {sort_by}", EXIT_BAD_FEATURE, f"--sort-by must be one of {', '.join(_TARGETS)[2:]}"
        )
    chosen, target = _ORDERS[order.upper()], _TARGETS[sort_by.upper()]
    if target == pb.RangeRequest.KEY and chosen == pb.RangeRequest.ASCEND:
        chosen = pb.RangeRequest.NONE  # keys are always sorted this way
    return chosen, target


def is_serializable(consistency: str) -> bool:
    if consistency not in ("l", "s"):
        raise Failed(f'unknown consistency flag "{consistency}"', EXIT_BAD_FEATURE, "--consistency must be l or s")
    return consistency == "s"
