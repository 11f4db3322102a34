"""Parses flag values as Go does. Durations are in trimaran_cli.values."""

from __future__ import annotations

import re
from typing import Any

import click

from trimaran_cli.ctl.exits import bad_args
from trimaran_cli.values import FALSE, TRUE, ParamType

_INTEGER = re.compile(r"[+-]?[0-9]+")


class GoBool(ParamType):
    """A boolean flag. If it has no value, the command adds one (grammar.to_click_syntax)."""

    name = "boolean"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> bool:
        if isinstance(value, bool):
            return value
        if value not in TRUE + FALSE:
            self.fail(f"{value!r} is not a valid boolean: use true or false", param, ctx)
        return value in TRUE


class Int64(ParamType):
    """A number that fits into a request."""

    name = "integer"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        try:
            return value if isinstance(value, int) else parse_int64(value)
        except ValueError as error:
            self.fail(str(error), param, ctx)


def parse_int64(text: str) -> int:
    """Raises ValueError with Go's text."""
    if not _INTEGER.fullmatch(text):
        raise ValueError(f'strconv.ParseInt: parsing "{text}": invalid syntax')
    number = int(text)
    if not -(1 << 63) <= number < 1 << 63:
        raise ValueError(f'strconv.ParseInt: parsing "{text}": value out of range')
    return number


def parse_lease(text: str, prefix: str = "bad lease ID arg") -> int:
    return _number(text, 16, prefix, "expecting ID in Hex")


def parse_member(text: str) -> int:
    return _number(text, 16, "bad member ID arg", "expecting ID in Hex", bits=64)


def _number(text: str, base: int, prefix: str, expecting: str, bits: int = 63) -> int:
    """Go's ParseInt, or ParseUint with 64 bits. An invalid number ends the command with etcdctl's error."""
    call = "ParseUint" if bits == 64 else "ParseInt"
    try:
        number = int(text, base) if text.isascii() and not set(text) & set(" _xX") else None
    except ValueError:
        number = None
    if number is None:
        bad_args(f'{prefix} (strconv.{call}: parsing "{text}": invalid syntax), {expecting}')
    if number >= 1 << bits or number < (0 if bits == 64 else -(1 << 63)):
        bad_args(f'{prefix} (strconv.{call}: parsing "{text}": value out of range), {expecting}')
    return number
