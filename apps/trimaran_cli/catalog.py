"""The commands of all installed commands plugins. A broken plugin never affects the other commands."""

from __future__ import annotations

from collections.abc import Sequence
from functools import cached_property
from importlib import import_module

import click

from trimaran.hooks.commands import Command
from trimaran.platforms import require_posix
from trimaran_cli.abbreviations import expand_prefix
from trimaran_cli.command_list import GROUPS, POSIX_ONLY

_BUILTIN = {command.name: command for group in GROUPS.values() for command in group}


class Catalog:
    """Imports other plugins only for a name that runs no built-in command, or to list all commands."""

    def __init__(self, *, quiet: bool) -> None:
        self._quiet = quiet

    def find(self, name: str) -> Command | None:
        """As in etcdctl, a name can be shortened if it is unambiguous: `compact` is `compaction`."""
        return _match(name, _BUILTIN) or _match(name, self.all)

    @property
    def all(self) -> dict[str, Command]:
        return _BUILTIN | self._added

    def groups(self) -> dict[str, Sequence[Command]]:
        """All commands, by their heading in the help."""
        groups: dict[str, Sequence[Command]] = dict(GROUPS)
        if self._added:
            groups["Commands from plugins"] = list(self._added.values())
        return groups

    @cached_property
    def _added(self) -> dict[str, Command]:
        """The commands of other plugins. Prints a warning for each one that cannot be used."""
        from trimaran.hooks.discovery import COMMANDS, installed  # only now, because it imports pluggy
        from trimaran_cli import builtin

        added: dict[str, Command] = {}
        for plugin in (point.name for point in installed(COMMANDS) if point.value != builtin.__name__):
            try:
                declared = declared_commands(plugin)
            except Exception as error:  # importing a plugin can raise anything
                self._warn(f"plugin {plugin!r} is ignored: {error}")
                continue
            for command in declared:
                taken = _match(command.name, _BUILTIN) or added.get(command.name)
                if taken:
                    self._warn(
                        f"command {command.name!r} of plugin {plugin!r} is ignored: that name runs {taken.name!r}"
                    )
                else:
                    added[command.name] = command
        return added

    def _warn(self, text: str) -> None:
        if not self._quiet:
            click.echo(f"Warning: {text}", err=True)


def load_command(command: Command) -> click.Command:
    module, _, attribute = command.target.partition(":")
    if command.name in POSIX_ONLY and module.startswith("trimaran_cli."):
        require_posix(f"`trimaran {command.name}`")
    try:
        loaded = getattr(import_module(module), attribute, None)
    except ImportError as error:
        raise click.ClickException(
            f"command {command.name!r} ({command.target}) cannot be imported: {error}"
        ) from error
    if not isinstance(loaded, click.Command):
        raise click.ClickException(f"command {command.name!r}: {command.target} is not a click command")
    return loaded


def _match(name: str, commands: dict[str, Command]) -> Command | None:
    return commands.get(expand_prefix(name, commands))


def declared_commands(plugin: str) -> Sequence[Command]:
    """Raises PluginError, or any exception from importing the plugin."""
    from trimaran.hooks.discovery import COMMANDS, Loader, PluginError

    commands: Sequence[Command] = Loader().load(COMMANDS, plugin).commands
    if not all(isinstance(each, Command) and all(isinstance(field, str) for field in each) for each in commands):
        raise PluginError('`commands` must be a list of Command(name, summary, "module:name"), with three strings each')
    return commands
