"""What all flags that select plugins have in common: they take files, and warn if they are repeated."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

import click

from trimaran.hooks.loader import PluginError
from trimaran_settings.model import PLUGIN_KINDS
from trimaran_settings.plugin_files import identified
from trimaran_settings.syntax import PLUGINS

#: In the context of a command that reports the warnings itself, instead of having them printed.
DROPPED: Final = "trimaran.dropped"


class PluginFlag(click.Option):
    """A flag that selects plugins. Its name is the keyword of a setting, or `transport`."""

    def add_to_parser(self, parser: Any, ctx: click.Context) -> None:  # noqa: ARG002
        parser.add_option(obj=self, opts=self.opts, dest=self.name, action="append")

    def handle_parse_result(self, ctx: click.Context, opts: Mapping[str, Any], args: list[str]) -> Any:
        if self.name in opts:
            *earlier, last = opts[self.name] if isinstance(opts[self.name], list) else [opts[self.name]]
            opts = {**opts, self.name: last}
            self._warn(ctx, earlier, last)
        result = super().handle_parse_result(ctx, opts, args)
        if not ctx.resilient_parsing and isinstance(ctx.params.get(self.name or ""), str | tuple | dict):
            self._identify(ctx)
        return result

    def _warn(self, ctx: click.Context, earlier: list[str], last: str) -> None:
        def plugins(text: str) -> list[str]:
            """The plugin names in a value, without a token plugin's options, which may be secret."""
            return list(PLUGINS.parse(text.partition(",")[0] if self.name == "auth_token" else text))

        dropped = dict.fromkeys(each for text in earlier for each in plugins(text) if each not in plugins(last))
        advice = "; separate several with commas" * (self.make_metavar(ctx) == PLUGINS.name)
        for each in () if ctx.resilient_parsing else dropped:
            text = f"{self.opts[0]} {each}: dropped, because the flag is repeated and only the last one counts{advice}"
            if DROPPED in ctx.meta:
                ctx.meta[DROPPED].append(text)
            else:
                click.echo(f"Warning: {text}", err=True)

    def _identify(self, ctx: click.Context) -> None:
        name = self.name or ""
        setting = name if name in PLUGIN_KINDS else "transports"
        try:
            found = identified({setting: ctx.params[name], "plugin_options": ctx.params.get("plugin_options")})
        except PluginError as error:
            raise click.ClickException(str(error)) from error
        value = found[setting]
        ctx.params[name] = value if setting == name or not value else value[0]
        if found["plugin_options"]:  # now includes any inline options that followed a token plugin's file name
            ctx.params["plugin_options"] = found["plugin_options"]
