"""`trimaran txn`: runs a transaction, whose comparisons and requests are read from standard input.

Source: etcd etcdctl/ctlv3/command/txn_command.go (the lines' grammar).
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from typing import Any, TypeVar

import click

from trimaran.api import messages as pb
from trimaran_cli.abbreviations import expand_prefix
from trimaran_cli.ctl.calls import ask
from trimaran_cli.ctl.delete import delete, delete_request
from trimaran_cli.ctl.exits import EXIT_INVALID_INPUT, Failed, bad_args
from trimaran_cli.ctl.flags import Settings, command
from trimaran_cli.ctl.get import get, range_request
from trimaran_cli.ctl.gotext import QUOTED, split_line, unquote
from trimaran_cli.ctl.grammar import CtlCommand, flag
from trimaran_cli.ctl.printer import show
from trimaran_cli.ctl.printer_keys import delete_lines, kv_lines, put_lines
from trimaran_cli.ctl.put import put, put_request
from trimaran_cli.ctl.stdin import input_lines

T = TypeVar("T")

_COMPARISON = re.compile(rf"\s*({QUOTED})\)\s*(\S+)\s*({QUOTED})")
_RELATIONS = {
    "=": pb.Compare.EQUAL,
    "!=": pb.Compare.NOT_EQUAL,
    ">": pb.Compare.GREATER,
    "<": pb.Compare.LESS,
}
#: The target's name in the input: (etcd's target, the field for the operand, the base of its number).
_TARGETS = {
    **dict.fromkeys(("ver", "version"), (pb.Compare.VERSION, "version", 10)),
    **dict.fromkeys(("c", "create"), (pb.Compare.CREATE, "create_revision", 10)),
    **dict.fromkeys(("m", "mod"), (pb.Compare.MOD, "mod_revision", 10)),
    **dict.fromkeys(("val", "value"), (pb.Compare.VALUE, "value", 0)),
    "lease": (pb.Compare.LEASE, "lease", 16),
}
_REQUESTS: dict[str, tuple[CtlCommand, Callable[..., Any], str]] = {
    "put": (put, put_request, "request_put"),
    "get": (get, range_request, "request_range"),
    "del": (delete, delete_request, "request_delete_range"),
}


@command("txn")
@flag("-i", "--interactive", help="Print a prompt for each part of the transaction.")
def txn(settings: Settings, words: tuple[str, ...], interactive: bool) -> None:
    """Run a transaction, read from standard input.

    \b
    Comparisons, one per line, then an empty line:      value("a") = "1"
    Requests to run on success, then an empty line:     put a 2
    Requests to run on failure, then an empty line:     get a --prefix
    """  # noqa: D301 - \b is click's mark for a paragraph that keeps its lines
    if words:
        bad_args("txn command does not accept argument")
    say = click.echo if interactive else _silent
    lines = input_lines()
    say("compares:")
    compares = _read(lines, parse_compare)
    say("success requests (get, put, del):")
    success = _read(lines, parse_request)
    say("failure requests (get, put, del):")
    failure = _read(lines, parse_request)
    response = ask(
        settings, "KV/Txn", pb.TxnRequest(compare=compares, success=success, failure=failure), pb.TxnResponse
    )
    show(settings, response, lambda: _lines(settings, response))


def _silent(_: str) -> None:
    return


def _read(lines: Iterator[str], parse: Callable[[str], T]) -> list[T]:
    """Read up to an empty line."""
    found: list[T] = []
    for line in lines:
        if not line.endswith("\n"):
            break
        if not line.strip():
            return found
        found.append(parse(line.strip()))
    raise Failed("EOF", EXIT_INVALID_INPUT, "end each of the three parts with an empty line")


def parse_compare(line: str) -> pb.Compare:
    target, paren, rest = line.partition("(")
    if not paren:
        raise _malformed(line)
    match = _COMPARISON.match(rest)
    if match is None:
        raise _malformed(line)
    if target not in _TARGETS:
        raise Failed(f"malformed comparison: {line} (unknown target {target})", EXIT_INVALID_INPUT, _HOW)
    number, field, base = _TARGETS[target]
    try:
        key, written = unquote(match[1]), unquote(match[3])
        operand: Any = _number(written, base) if base else written
    except ValueError:
        raise Failed(f"invalid txn compare request: {line}", EXIT_INVALID_INPUT, _HOW) from None
    if match[2] not in _RELATIONS:
        raise Failed(f"malformed comparison: {line} (unknown relation {match[2]})", EXIT_INVALID_INPUT, _HOW)
    return pb.Compare(key=key, target=number, result=_RELATIONS[match[2]], **{field: operand})


def _number(written: bytes, base: int) -> int:
    number = int(written, base)
    if not -(1 << 63) <= number < 1 << 63:
        raise ValueError(f"{number} is out of range")
    return number


_HOW = 'for example: mod("key") > "0"; the targets are version, create, mod, value, lease; the operators are = != < >'


def _malformed(line: str) -> Failed:
    return Failed(f"malformed comparison: {line}", EXIT_INVALID_INPUT, _HOW)


def parse_request(line: str) -> pb.RequestOp:
    try:
        words = split_line(line)
    except ValueError as error:
        raise Failed(str(error), EXIT_INVALID_INPUT) from error
    if len(words) < 2:
        raise Failed(f"invalid txn compare request: {line}", EXIT_INVALID_INPUT)
    name = expand_prefix(words[0], list(_REQUESTS))
    if name not in _REQUESTS:
        raise Failed(f"invalid txn request: {line}", EXIT_INVALID_INPUT, "use put, get or del")
    made_by, request, field = _REQUESTS[name]
    try:
        params = made_by.make_context(name, words[1:]).params
    except click.UsageError as error:
        raise Failed(f"invalid txn request: {line}", EXIT_INVALID_INPUT, error.format_message()) from error
    return pb.RequestOp(**{field: request(params.pop("words"), params)})


def _lines(settings: Settings, response: pb.TxnResponse) -> Iterator[bytes]:
    yield b"SUCCESS" if response.succeeded else b"FAILURE"
    for each in response.responses:
        yield b""
        which = each.WhichOneof("response")
        if which == "response_put":
            yield from put_lines(settings, each.response_put)
        elif which == "response_range":
            yield from kv_lines(settings, each.response_range.kvs)
        elif which == "response_delete_range":
            yield from delete_lines(settings, each.response_delete_range)
