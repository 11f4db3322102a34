"""`trimaran config show`: the settings that `trimaran serve` would use, and the source of each."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

import click

from trimaran.hooks.frontend import SECRET_OPTIONS, SECRET_SETTINGS
from trimaran.runtime.config import ConfigError
from trimaran_cli.ctl.gotext import boolean
from trimaran_cli.serve import node_config, serve
from trimaran_cli.settings import SettingOption, SettingsCommand, not_followed, source_of, with_places

_DEFAULT = "default"


@click.group()
def config() -> None:
    """Show the settings of a member."""


def _show(plugin_options: Mapping[str, Mapping[str, Any]], form: str, **flags: Any) -> None:
    """Print every setting that `trimaran serve` would use with these flags, and where it comes from.

    Accepts the same flags, variables and file as `trimaran serve`, and reports the same errors.
    """
    ctx = click.get_current_context()
    given = {name: value for name, value in flags.items() if name != "log_level"}
    try:
        node_config(plugin_options, given)
    except ConfigError as error:
        raise click.UsageError(with_places(ctx, str(error))) from error
    rows = [
        (param.setting, _shown(param.setting, flags[param.name or ""]), source_of(ctx, param) or _DEFAULT)
        for param in ctx.command.params
        if isinstance(param, SettingOption)
    ]
    rows += [
        (f"[{table}] {name}", _shown(name, value), str(ctx.meta["trimaran.config_file"].path))
        for table, options in plugin_options.items()
        for name, value in options.items()
    ]
    if form == "json":
        click.echo(json.dumps([{"setting": each[0], "value": each[1], "from": each[2]} for each in rows], indent=2))
    else:
        widths = [max(len(row[column]) for row in rows) for column in (0, 1)]
        for name, value, place in rows:
            click.echo(f"{name:<{widths[0]}}  {value:<{widths[1]}}  {place}")
    for line in not_followed(ctx):
        click.echo(f"ignored: {line}", err=True)


def _shown(setting: str, value: Any) -> str:
    return "***" if value and setting in (*SECRET_SETTINGS, *SECRET_OPTIONS) else _text(value)


def _text(value: Any) -> str:
    if value is None:
        return ""
    if isinstance(value, bool):
        return boolean(value)
    if isinstance(value, float):
        return f"{value:g}s"
    return ",".join(value) if isinstance(value, (tuple, list)) else str(value)


config.add_command(
    SettingsCommand(
        "show",
        callback=_show,
        help=_show.__doc__,
        params=[
            *serve.params,
            click.Option(
                ["-w", "--write-out", "form"],
                type=click.Choice(["simple", "json"]),
                default="simple",
                show_default=True,
                help="Output format.",
            ),
        ],
    )
)
