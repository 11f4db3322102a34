"""`trimaran put`: writes one key."""

from __future__ import annotations

import sys
from typing import Any

import click

from trimaran.api import messages as pb
from trimaran_cli.ctl.calls import ask
from trimaran_cli.ctl.exits import Failed, bad_args
from trimaran_cli.ctl.flags import Settings, command
from trimaran_cli.ctl.grammar import flag
from trimaran_cli.ctl.printer import show
from trimaran_cli.ctl.printer_keys import put_lines
from trimaran_cli.ctl.ranges import key_bytes
from trimaran_cli.ctl.values import parse_lease

_NEEDS = "put command needs 1 argument and input from stdin or 2 arguments"
#: The client's default limit on a request.
_REQUEST_BYTES_MAX = 2 << 20


@command("put", words="KEY [VALUE]")
@click.option("--lease", default="0", help="ID of the lease to attach to the key, in hexadecimal.")
@flag("--prev-kv", help="Print the previous key and value.")
@flag("--ignore-value", help="Keep the key's current value.")
@flag("--ignore-lease", help="Keep the key's current lease.")
def put(settings: Settings, words: tuple[str, ...], **flags: Any) -> None:
    """Put VALUE under KEY. Without VALUE, it is read from standard input, up to --max-request-bytes.

    If KEY or VALUE begins with a dash, put `--` before it.
    """
    request = put_request(words, flags, settings.max_request_bytes or _REQUEST_BYTES_MAX)
    response = ask(settings, "KV/Put", request, pb.PutResponse)
    show(settings, response, lambda: put_lines(settings, response))


def put_request(words: tuple[str, ...], flags: dict[str, Any], bytes_max: int = _REQUEST_BYTES_MAX) -> pb.PutRequest:
    if not words:
        bad_args(_NEEDS)
    keeps_value = flags["ignore_value"]
    if keeps_value and len(words) > 1:
        bad_args("put command needs only 1 argument when 'ignore-value' is set")
    return pb.PutRequest(
        key=key_bytes(words[0]),
        value=b"" if keeps_value else _value(words, bytes_max),
        lease=parse_lease(flags["lease"], "bad lease ID"),
        prev_kv=flags["prev_kv"],
        ignore_value=keeps_value,
        ignore_lease=flags["ignore_lease"],
    )


def _value(words: tuple[str, ...], bytes_max: int) -> bytes:
    if len(words) > 1:
        return key_bytes(words[1])
    value = sys.stdin.buffer.read(max(bytes_max, 0) + 1)
    if len(value) > bytes_max:
        advice = "if the server accepts larger values, raise --max-request-bytes"
        raise Failed(f"the input is larger than {bytes_max} bytes", next_step=advice)
    if not value:
        bad_args(_NEEDS)
    return value
