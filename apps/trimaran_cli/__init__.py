"""The `trimaran` command."""

from __future__ import annotations

import trimaran_cli.process_one  # noqa: F401 - before the slow imports

# isort: split
import gc
import os
from typing import Any

import click
from click.shell_completion import CompletionItem

from trimaran.build import running_build, source_commit
from trimaran.platforms import PlatformError, use_utf8_output
from trimaran_cli.catalog import Catalog, load_command
from trimaran_cli.wrapping import summary_of


def _without_carriage_returns() -> None:
    """A shell that reads a file of variables with Windows line endings leaves them in the values."""
    for name, value in os.environ.items():
        if name.startswith(("TRIMARAN_", "ETCD_", "ETCDCTL_")) and value.endswith("\r"):
            os.environ[name] = value.removesuffix("\r")


class LazyGroup(click.Group):
    """Imports a command's module only when it is used: all of them take a second, and `serve` would keep them in memory."""

    _is_program = False

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        """Run as a program. Imports make little garbage, but looking for it takes a sixth of their time."""
        gc.disable()
        self._is_program = True
        return super().__call__(*args, **kwargs)

    def main(self, *args: Any, **kwargs: Any) -> Any:
        """On Windows, click would expand wildcards and variables in keys and values."""
        use_utf8_output()
        return super().main(*args, **{"windows_expand_args": False, **kwargs})

    def invoke(self, ctx: click.Context) -> Any:
        try:
            return super().invoke(ctx)
        except PlatformError as error:
            raise click.ClickException(str(error)) from error

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(_catalog(ctx).all)

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Allows etcdctl's global flags before the command, as etcdctl does."""
        _without_carriage_returns()
        if len(args) > 1 and args[0].startswith("-"):
            from trimaran_cli.ctl.grammar import behind_the_command

            args = behind_the_command(args)
        return super().parse_args(ctx, args)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        try:
            return super().resolve_command(ctx, args)
        except click.UsageError as error:
            error.exit_code = 1  # type: ignore[misc]  # etcdctl's for a command it does not know
            raise

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        command = _catalog(ctx).find(cmd_name)
        loaded = None if command is None else load_command(command)
        if self._is_program:
            gc.freeze()  # nor do later collections, or the one at the exit, have to visit the modules
            gc.enable()
        return loaded

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        catalog = _catalog(ctx)
        name_width = max(map(len, catalog.all))
        for heading, commands in catalog.groups().items():
            rows = [
                (each.name.ljust(name_width), summary_of(click.Command(each.name, help=each.summary)))
                for each in commands
            ]
            with formatter.section(heading):
                formatter.write_dl(rows)

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        commands = _catalog(ctx).all
        found = [
            CompletionItem(name, help=each.summary) for name, each in commands.items() if name.startswith(incomplete)
        ]
        return found + click.Command.shell_complete(self, ctx, incomplete)


def _catalog(ctx: click.Context) -> Catalog:
    catalog: Catalog = ctx.meta.setdefault(
        __name__, Catalog(quiet=ctx.resilient_parsing)
    )  # set during shell completion
    return catalog


def _show_version(ctx: click.Context, _param: click.Parameter, wanted: bool) -> None:
    if wanted and not ctx.resilient_parsing:
        from trimaran import __version__

        click.echo(f"trimaran, version {__version__}, commit {source_commit()} ({running_build()})")
        ctx.exit()


@click.group(cls=LazyGroup, context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 110})
@click.option(
    "--version",
    is_flag=True,
    is_eager=True,
    expose_value=False,
    callback=_show_version,
    help="Show the version and exit.",
)
def main() -> None:
    """A consistent, watchable key-value store that works with every etcd v3 client.

    \b
    Start a server:     trimaran serve
    Use it (or etcd):   trimaran put hello world; trimaran get hello
    Use a directory:    trimaran --endpoints ./data get hello
    List the plugins:   trimaran plugins
    Create a cluster:   trimaran cluster init DIRECTORY

    An endpoint is a server's address, or the directory of a store that a Python program has created. Begin a directory with
    ./ or /.
    """  # noqa: D301 - click's mark for a paragraph that keeps its lines
