"""The commands of all installed commands plugins. A broken plugin never affects the other commands."""

from __future__ import annotations

from collections.abc import Sequence
from functools import cached_property
from importlib import import_module
from typing import Final

import click

from trimaran.hooks.commands import Command
from trimaran.platforms import require_posix
from trimaran_cli.command_list import GROUPS, LATER_NAMES, POSIX_ONLY

#: `trimaran builtin:top` runs the built-in command even if a plugin has its name.
_BUILTIN: Final = "builtin:"


class Catalog:
    """Imports other plugins only for a name that they may have, or to list all commands."""

    def __init__(self, *, quiet: bool) -> None:
        self._quiet = quiet
        self._warnings: list[str] = []
        self._builtin = {command.name: command for group in GROUPS.values() for command in group}
        self._original = {name: each for name, each in self._builtin.items() if name not in LATER_NAMES}

    def find(self, name: str) -> Command | None:
        """A name can be shortened if it is unambiguous: `compact` is `compaction`.

        The original commands come first, then those of plugins, then the later built-in ones. So an upgrade does not
        change what an existing script runs: `t` is still `txn`, and a plugin's `top` is still that plugin's.
        """
        if name.startswith(_BUILTIN):
            return self._builtin.get(name.removeprefix(_BUILTIN))
        if name in self._original:
            return self._original[name]
        matches = _starting_with(name, self._original)
        if len(matches) == 1:
            return matches[0]
        if name in self._builtin:
            return self._added.get(name, self._builtin[name])
        matches = matches or _starting_with(name, self._added) or _starting_with(name, self._builtin)
        return self.all.get(name, matches[0] if len(matches) == 1 else None)

    @cached_property
    def all(self) -> dict[str, Command]:
        """Also prints the warnings about plugins."""
        commands = self._builtin | self._added
        for text in () if self._quiet else self._warnings:
            click.echo(f"Warning: {text}", err=True)
        return commands

    def groups(self) -> dict[str, list[Command]]:
        """All commands, by their heading in the help."""
        groups = {heading: [each for each in group if self.all[each.name] is each] for heading, group in GROUPS.items()}
        return groups | ({"Commands from plugins": list(self._added.values())} if self._added else {})

    @cached_property
    def _added(self) -> dict[str, Command]:
        from trimaran.hooks.discovery import COMMANDS, installed  # only now, because it imports pluggy
        from trimaran_cli import builtin

        added: dict[str, Command] = {}
        for plugin in (point.name for point in installed(COMMANDS) if point.value != builtin.__name__):
            try:
                declared = declared_commands(plugin)
            except Exception as error:  # importing a plugin can raise anything
                self._warnings.append(f"plugin {plugin!r} is ignored: {error}")
                continue
            for command in declared:
                self._add(added, command, plugin)
        return added

    def _add(self, added: dict[str, Command], command: Command, plugin: str) -> None:
        name = command.name
        taken = self._original.get(name) or added.get(name)
        others = [taken] if taken else _starting_with(name, self._original)
        subject = f"command {name!r} of plugin {plugin!r}"
        if len(others) == 1:
            self._warnings.append(f"{subject} is ignored: that name runs {others[0].name!r}")
            return
        added[name] = command
        if name in self._builtin:
            self._warnings.append(f"{subject} hides the built-in one: run that as `trimaran {_BUILTIN}{name}`")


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


def _starting_with(prefix: str, commands: dict[str, Command]) -> list[Command]:
    return [command for name, command in commands.items() if name.startswith(prefix)]


def declared_commands(plugin: str) -> Sequence[Command]:
    """Raises PluginError, or any exception from importing the plugin."""
    from trimaran.hooks.discovery import COMMANDS, Loader, PluginError

    commands: Sequence[Command] = Loader().load(COMMANDS, plugin).commands
    if not all(isinstance(each, Command) and all(isinstance(field, str) for field in each) for each in commands):
        raise PluginError('`commands` must be a list of Command(name, summary, "module:name"), with three strings each')
    return commands
