"""The class of commands that work on backups, without a cluster."""

from __future__ import annotations

from typing import Any

import click

from trimaran.platforms import require_posix
from trimaran_cli.ctl.flags import global_options
from trimaran_cli.ctl.grammar import to_click_syntax
from trimaran_cli.interrupts import unwinding_on_signals


class OfflineCommand(click.Command):
    """Accepts and ignores the connection flags, as etcdctl does: scripts pass the same ones to every command."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        own = {name for param in self.params for name in param.opts}
        for option in global_options():
            if own.isdisjoint(option.opts):
                option.hidden, option.expose_value, option.envvar = True, False, None
                self.params.append(option)

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        return super().parse_args(ctx, to_click_syntax(self.params, args))

    def invoke(self, ctx: click.Context) -> Any:
        require_posix(f"`{ctx.command_path}`")
        with unwinding_on_signals():
            return super().invoke(ctx)
