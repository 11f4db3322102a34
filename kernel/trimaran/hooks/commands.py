"""The commands plugin interface: adds subcommands to `trimaran`.

Installing the plugin is enough. `trimaran --help` imports the module with the hook, so that module should import little;
a command's own module is imported only when the command runs. A plugin cannot replace a built-in command.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

#: Version of this interface. A plugin declares the version it was written for; any other is refused when it is loaded.
COMMANDS_API_VERSION = 1


class Command(NamedTuple):
    """`summary` is its line in `trimaran --help`. `target` names a click command or group: "package.module:name"."""

    name: str
    summary: str
    target: str


class CommandsPlugin(NamedTuple):
    """The declaration of a commands plugin."""

    name: str
    summary: str
    commands: Sequence[Command]
    api_version: int = COMMANDS_API_VERSION
