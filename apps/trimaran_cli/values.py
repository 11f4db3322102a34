"""The click types for the syntax of settings (trimaran_settings.syntax), and for times."""

from __future__ import annotations

import os
import time
from typing import TYPE_CHECKING, Any

import click

from trimaran_settings import syntax
from trimaran_settings.syntax import Syntax
from trimaran_support.locations import expand_once, unexpanded_variable
from trimaran_support.times import parse_time

if TYPE_CHECKING:
    ParamType = click.ParamType[Any]  # generic only for the type checker, in newer releases of click
else:
    ParamType = click.ParamType

#: How Go writes booleans.
TRUE = ("1", "t", "T", "TRUE", "true", "True")
FALSE = ("0", "f", "F", "FALSE", "false", "False")
TIME_HELP = "ISO 8601, which is local time without a zone, or an age such as 10m, 1h30m or 2d."


class Parsed(ParamType):
    def __init__(self, form: Syntax) -> None:
        self.name = form.name.lower()
        self._form = form

    def get_metavar(self, param: click.Parameter, ctx: click.Context) -> str:  # noqa: ARG002
        return self._form.name

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        try:
            return self._form.parse([value])[0] if self._form.repeated else self._form.parse(value)
        except ValueError as error:
            self.fail(str(error), param, ctx)

    def split_envvar_value(self, rv: str) -> list[str]:
        """A variable has one value per line, because values may have spaces."""
        return [line for line in rv.splitlines() if line.strip()]


class Duration(Parsed):
    def __init__(self) -> None:
        super().__init__(syntax.DURATION)


class Integer(Parsed):
    def __init__(self) -> None:
        super().__init__(syntax.INTEGER)


class Seconds(Parsed):
    def __init__(self) -> None:
        super().__init__(syntax.SECONDS)


class Urls(Parsed):
    def __init__(self) -> None:
        super().__init__(syntax.URLS)


class PluginOption(Parsed):
    def __init__(self) -> None:
        super().__init__(syntax.OPTIONS)


class UserPath(click.Path):
    """Expands `~`, which a shell leaves alone in `--flag=~/path`."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if mistake := unexpanded_variable(str(value)):
            self.fail(f"{str(value)!r}: {mistake}", param, ctx)
        return super().convert(expand_once(value), param, ctx)


class UserFile(click.File):
    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        return super().convert(os.path.expanduser(value) if isinstance(value, str) else value, param, ctx)


class TimeType(ParamType):
    """Unix seconds, by this machine's clock. With `as_text`, the validated text, to be resolved by a member's clock."""

    name = "time"

    def __init__(self, *, as_text: bool = False) -> None:
        self._as_text = as_text

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if not isinstance(value, str):
            return value
        try:
            second = parse_time(value, time.time())
        except ValueError as error:
            self.fail(str(error), param, ctx)
        return value if self._as_text else second
