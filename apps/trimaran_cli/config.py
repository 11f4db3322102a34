"""`trimaran config show`: the settings that `trimaran serve` would use, and the source of each."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

import click
import trio

from trimaran.failures import StartupError
from trimaran.hooks.loader import GivenName, Plugins
from trimaran.hooks.log import QuietLog
from trimaran.node import check_plugins
from trimaran_cli.ctl.gotext import boolean
from trimaran_cli.serve import checked_settings, serve
from trimaran_cli.settings import SettingOption, SettingsCommand, option_source, source_of
from trimaran_cli.wrapping import WrappingGroup
from trimaran_settings.declared import DeclaredOptions
from trimaran_support.secrets import HIDDEN, without_secrets

_DEFAULT = "default"
_WIDTH_MAX = 44


class _Warnings(QuietLog):
    """Prints what plugins find suspicious in their options."""

    def warning(self, event: str, **values: object) -> None:
        click.echo(f"warning: {event}: {values.get('reason', values)}", err=True)


@click.group(cls=WrappingGroup)
def config() -> None:
    """Show the settings of a member."""


def _show(plugin_options: Mapping[str, Mapping[str, Any]], form: str, **flags: Any) -> None:
    """Print every setting that `trimaran serve` would use with these flags, and where it comes from.

    Accepts the same flags, variables and file as `trimaran serve`, and reports the same errors, except those that only
    show when stores, ports and observers are opened. Secrets are hidden.
    """
    ctx = click.get_current_context()
    node, _, report = checked_settings(ctx, plugin_options, flags)
    for line in report.unused:
        click.echo(f"ignored: {line}", err=True)
    for line in report.doubtful:
        click.echo(f"warning: {line}", err=True)
    try:
        trio.run(check_plugins, node, Plugins(), _Warnings())
    except StartupError as error:
        raise click.ClickException(str(error)) from error
    flags |= {name: getattr(node, name) for name in ("data_dir", "listen_peer_urls", "initial_advertise_peer_urls")}
    declared = DeclaredOptions(node)
    flags["auth_token"] = _without_declared_secrets(flags["auth_token"], declared)
    rows = [
        (param.setting, _shown(_public(param.setting, flags[param.name or ""])), source_of(ctx, param) or _DEFAULT)
        for param in ctx.command.params
        if isinstance(param, SettingOption)
    ]
    for table, options in node.plugin_options.items():
        for name, value in options.items():
            source = option_source(ctx, table, name, value) or "a setting above"
            rows.append((f"[{table}] {name}", _shown(declared.shown(table, name, value), ""), source))
    if form == "json":
        click.echo(json.dumps([{"setting": each[0], "value": each[1], "from": each[2]} for each in rows], indent=2))
    else:
        widths = [min(max(len(row[column]) for row in rows), _WIDTH_MAX) for column in (0, 1)]
        for name, value, place in rows:
            click.echo(f"{name:<{widths[0]}}  {value:<{widths[1]}}  {place}")


def _without_declared_secrets(auth_token: str, declared: DeclaredOptions) -> str:
    plugin, *options = auth_token.split(",")
    names = [each.partition("=")[0] for each in options]
    pairs = zip(names, options, strict=True)
    shown = [f"{name}={HIDDEN}" if declared.is_secret(f"auth.{plugin}", name) else each for name, each in pairs]
    return ",".join([plugin, *shown]) if options else auth_token


def _public(name: str, value: Any) -> Any:
    if isinstance(value, GivenName):
        return f"{value} ({value.source.location})"
    if isinstance(value, tuple) and any(isinstance(each, GivenName) for each in value):
        return [_public(name, each) for each in value]
    return without_secrets(name, value)


def _shown(value: Any, float_unit: str = "s") -> str:
    if value is None:
        return ""
    if isinstance(value, bool):
        return boolean(value)
    if isinstance(value, float):
        return f"{value:g}{float_unit}"
    if isinstance(value, dict):
        return json.dumps(value, default=str)
    return ",".join(map(str, value)) if isinstance(value, list) else str(value)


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
