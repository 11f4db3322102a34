"""Declares the built-in commands, through the hook that any commands plugin implements."""

from __future__ import annotations

from trimaran.hooks.commands import CommandsPlugin
from trimaran.hooks.spec import hookimpl
from trimaran_cli.command_list import GROUPS


@hookimpl
def trimaran_commands() -> CommandsPlugin:
    commands = tuple(command for group in GROUPS.values() for command in group)
    return CommandsPlugin("builtin", "the server, the offline tools, and etcdctl's commands", commands)
