"""The reference of the built-in commands, from their click declarations."""

from __future__ import annotations

import inspect
from collections.abc import Iterator, Sequence

import click

from tests.project.manual.markdown import code, escaped, fenced, prose, table
from trimaran_cli.builtin import trimaran_commands
from trimaran_cli.catalog import load_command
from trimaran_cli.ctl.flags import BOOLEANS, VALUED
from trimaran_cli.ctl.grammar import CtlCommand
from trimaran_settings.model import SETTINGS

_SETTING_FLAGS = {f"--{setting.key}" for setting in SETTINGS.values()}


def commands() -> Iterator[str]:
    declared = {each.name: each for each in trimaran_commands().commands}
    loaded = {name: load_command(each) for name, each in declared.items()}
    rows = [[f"[`{name}`](#trimaran-{name})", escaped(each.summary)] for name, each in declared.items()]
    yield table(["command", "purpose"], rows)
    yield "## Global flags"
    yield (
        "Commands that connect to a server accept these flags, before or after the command name. Each has an environment\n"
        "variable, such as `ETCDCTL_ENDPOINTS` for `--endpoints`."
    )
    yield _flags([each for each in _options(loaded["get"]) if _is_global(each)])
    for name, command in loaded.items():
        yield from _command(f"trimaran {name}", command, 2)


def _command(path: str, command: click.Command, level: int) -> Iterator[str]:
    context = click.Context(command, info_name=path)
    yield f"{'#' * level} `{path}`"
    yield fenced(" ".join([path, *command.collect_usage_pieces(context)]).strip())
    yield prose(inspect.cleandoc(command.help or ""))
    options = _options(command)
    if {each.opts[0] for each in options} >= _SETTING_FLAGS:
        yield "It accepts every [setting](settings.md) as a flag."
        options = [each for each in options if each.opts[0] not in _SETTING_FLAGS]
    if isinstance(command, CtlCommand) and any(map(_is_global, options)):
        options = [each for each in options if not _is_global(each)]
    if options:
        yield _flags(options)
    if isinstance(command, click.Group):
        for name in command.list_commands(context):
            child = command.get_command(context, name)
            if child is not None and not child.hidden:
                yield from _command(f"{path} {name}", child, 3)


def _options(command: click.Command) -> list[click.Option]:
    return [each for each in command.params if isinstance(each, click.Option) and not each.hidden]


def _is_global(option: click.Option) -> bool:
    return any(name in BOOLEANS or name in VALUED for name in option.opts if name.startswith("--"))


def _flags(options: Sequence[click.Option]) -> str:
    rows = [[_names(each), _value(each), _default(each), escaped(each.help or "")] for each in options]
    return table(["flag", "value", "default", "description"], rows)


def _names(option: click.Option) -> str:
    return ", ".join(map(code, [*option.opts, *option.secondary_opts]))


def _value(option: click.Option) -> str:
    form = "" if option.is_flag or option.metavar == "" else option.make_metavar(click.Context(click.Command("")))
    return ", ".join(map(code, form.strip("[]").split("|"))) if "|" in form else escaped(form.lower())


def _default(option: click.Option) -> str:
    if option.required:
        return "required"
    if isinstance(option.show_default, str):
        return escaped(option.show_default)
    shown = isinstance(option.default, str | int | float) and option.default
    return code(str(option.default).lower() if option.default is True else option.default) if shown else ""
