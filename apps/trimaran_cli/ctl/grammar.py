"""The syntax of etcdctl's command line: Go-style flags, and flags before a command's name.

Owns the click classes for the commands here.
Must not import code that calls servers: completion and --help load only this module.
Source: spf13/cobra and spf13/pflag, the libraries of etcdctl (syntax of flags, shortened names).
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Sequence
from typing import Any, TypeVar

import click

from trimaran.platforms import is_broken_pipe
from trimaran_cli.abbreviations import expand_prefix
from trimaran_cli.ctl.exits import EXIT_ERROR, EXIT_SIGINT, EXIT_SIGPIPE, bad_args
from trimaran_cli.ctl.values import GoBool
from trimaran_cli.wrapping import WrappingGroup

F = TypeVar("F", bound=Callable[..., Any])


def flag(*names: str, help: str, default: bool = False) -> Callable[[F], F]:
    """A Go-style boolean flag: `--name`, `--name=true`, `--name=false`."""
    return click.option(*names, type=GoBool(), default=default, show_default=default, metavar="", help=help)


class CtlCommand(click.Command):
    """One command. With `runs_program`, the words after `--` go unchanged into the parameter `program`."""

    def __init__(self, *args: Any, runs_program: bool = False, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self._runs_program = runs_program

    def make_context(self, *args: Any, **kwargs: Any) -> click.Context:
        try:
            return super().make_context(*args, **kwargs)
        except click.UsageError as error:
            error.exit_code = EXIT_ERROR  # type: ignore[misc]  # etcdctl's code for an unknown flag
            _name_the_variable(error)
            raise

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        program: list[str] | None = None
        if self._runs_program and "--" in args:
            at = args.index("--")
            args, program = args[:at], args[at + 1 :]
        rest = super().parse_args(ctx, to_click_syntax(self.get_params(ctx), args))
        if self._runs_program:
            ctx.params["program"] = program
        return rest

    def invoke(self, ctx: click.Context) -> Any:
        try:
            result = super().invoke(ctx)
            sys.stdout.flush()
        except KeyboardInterrupt:
            ctx.exit(EXIT_SIGINT)
        except UnicodeEncodeError:  # without its text, which may be a password
            bad_args("names and passwords must be UTF-8")
        except OSError as error:
            if not is_broken_pipe(error):
                raise
            # The reader of our output has exited, so the rest of the buffer is discarded.
            os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
            ctx.exit(EXIT_SIGPIPE)
        return result


def _name_the_variable(error: click.UsageError) -> None:
    """Add the variable's name to an error about a value that comes from a variable."""
    if isinstance(error, click.BadParameter) and error.param is not None and error.ctx is not None:
        source = error.ctx.get_parameter_source(error.param.name or "")
        if source is click.core.ParameterSource.ENVIRONMENT:
            error.param_hint = str(error.param.envvar)


class CtlGroup(WrappingGroup):
    """A group that accepts the flags of its subcommands before their names, and shortened names."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        return super().parse_args(ctx, behind_the_command(args))

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        try:
            return super().resolve_command(ctx, args)
        except click.UsageError as error:
            error.exit_code = EXIT_ERROR  # type: ignore[misc]  # etcdctl's code for an unknown command
            raise

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        return super().get_command(ctx, expand_prefix(cmd_name, self.list_commands(ctx)))


def to_click_syntax(params: Sequence[click.Parameter], args: Sequence[str]) -> list[str]:
    """Convert Go's syntax to click's: flags without a value get one, and `-w=json` becomes `-wjson`; not after `--`."""
    booleans = {name for param in params if isinstance(param.type, GoBool) for name in param.opts}
    found: list[str] = []
    for at, word in enumerate(args):
        if word == "--":
            return [*found, *args[at:]]
        if word in booleans:
            word = f"{word}=true"
        if len(word) > 2 and word[0] == "-" and word[1] != "-" and word[2] == "=":
            word = word[:2] + word[3:]
        found.append(word)
    return found


def behind_the_command(args: list[str]) -> list[str]:
    """Move global flags from before a command's name to after it. Returns other arguments unchanged."""
    if not args or not args[0].startswith("-"):
        return args
    from trimaran_cli.ctl.flags import BOOLEANS, VALUED

    at = 0
    while at < len(args) and args[at].startswith("-"):
        name, equals, _ = args[at].partition("=")
        short = args[at][:2] if not args[at].startswith("--") else ""
        if name in BOOLEANS or (equals and name in VALUED) or (short in VALUED and len(args[at]) > 2):
            at += 1
        elif name in VALUED:
            at += 2
        else:
            return args
    return [args[at], *args[:at], *args[at + 1 :]] if at < len(args) else args
