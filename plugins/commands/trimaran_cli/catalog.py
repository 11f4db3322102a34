"""The commands of all installed commands plugins. A broken plugin never affects the other commands."""

from __future__ import annotations

from collections.abc import Sequence
from functools import cached_property
from importlib import import_module

import click

from trimaran.hooks.commands import COMMANDS, Command
from trimaran.hooks.discovery import Loader, PluginError, installed
from trimaran_cli import builtin


class Catalog:
    """Imports other plugins only for a name that is not built in, or to list all commands."""

    def __init__(self, *, quiet: bool) -> None:
        self._quiet = quiet
        self._builtin = {command.name: command for command in builtin.trimaran_commands().commands}

    def find(self, name: str) -> Command | None:
        """A name can be shortened if it is unambiguous: `compact` is `compaction`.

        Built-in commands come first, so installing a plugin never changes what an existing script runs.
        """
        if name in self._builtin:
            return self._builtin[name]
        matches = _starting_with(name, self._builtin) or _starting_with(name, self.all)
        return matches[0] if len(matches) == 1 else self.all.get(name)

    @cached_property
    def all(self) -> dict[str, Command]:
        commands = dict(self._builtin)
        for plugin in (point.name for point in installed(COMMANDS) if point.value != builtin.__name__):
            try:
                declared = declared_commands(plugin)
            except Exception as error:  # importing a plugin can raise anything
                self._warn(f"plugin {plugin!r} is ignored: {error}")
                continue
            for command in declared:
                other = (
                    [commands[command.name]]
                    if command.name in commands
                    else _starting_with(command.name, self._builtin)
                )
                if len(other) == 1:
                    self._warn(
                        f"command {command.name!r} of plugin {plugin!r} is ignored: that name runs {other[0].name!r}"
                    )
                else:
                    commands[command.name] = command
        return commands

    def _warn(self, text: str) -> None:
        if not self._quiet:
            click.echo(f"Warning: {text}", err=True)


def load_command(command: Command) -> click.Command:
    module, _, attribute = command.target.partition(":")
    try:
        loaded = getattr(import_module(module), attribute, None)
    except ImportError as error:
        raise click.ClickException(
            f"command {command.name!r} ({command.target}) cannot be imported: {error}"
        ) from error
    if not isinstance(loaded, click.Command):
        raise click.ClickException(f"command {command.name!r}: {command.target} is not a click command")
    return loaded


def _starting_with(prefix: str, commands: dict[str, Command]) -> list[Command]:
    """`r` means `role`, as in etcdctl and in the releases without `revert`."""
    prefix = "role" if prefix == "r" else prefix
    return [command for name, command in commands.items() if name.startswith(prefix)]


def declared_commands(plugin: str) -> Sequence[Command]:
    """Raises PluginError, or any exception from importing the plugin."""
    commands: Sequence[Command] = Loader().load(COMMANDS, plugin).commands
    if not all(isinstance(each, Command) and all(isinstance(field, str) for field in each) for each in commands):
        raise PluginError('`commands` must be a list of Command(name, summary, "module:name"), with three strings each')
    return commands
