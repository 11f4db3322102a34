"""The `trimaran` command."""

from __future__ import annotations

import os
from importlib import import_module

import click
from click.shell_completion import CompletionItem

from trimaran import __version__
from trimaran.build import running_build

#: Each command's module, with its name there if that differs, and the first sentence of its help.
_COMMANDS = {
    "serve": ("serve", "Run one member until SIGTERM or Ctrl-C."),
    "plugins": ("plugins", "List the installed plugins."),
    "plugin": ("plugin", "Create a plugin."),
    "check": ("check", "Verify all data in DATA_DIR, whose member must not be running: `trimaran check DATA_DIR`."),
    "snapshot": ("snapshot", "Save, inspect and restore snapshots of trimaran or etcd."),
    "keygen": ("key", "Create a member's secret key in FILE (mode 0600), and print its public key."),
    "key": ("key", "Show the keys that members identify each other by."),
    "cluster": ("cluster", "Run a demo cluster."),
    "config": ("config", "Show the settings of a member."),
    "sim": ("sim", "Run clusters of the real member code with simulated faults, and check every promise."),
    "migrate": ("migrate", "Move a running etcd into a new data directory."),
    "get": ("ctl.get", "Get KEY, or the keys in [KEY, RANGE_END)."),
    "put": ("ctl.put", "Put VALUE under KEY."),
    "del": ("ctl.delete:delete", "Delete KEY, or the keys in [KEY, RANGE_END)."),
    "txn": ("ctl.txn", "Run a transaction, read from standard input."),
    "compaction": ("ctl.compaction", "Compact the history up to REVISION."),
    "watch": ("ctl.watch", "Watch KEY, or the keys in [KEY, RANGE_END), until Ctrl-C."),
    "lease": ("ctl.lease", "Manage leases."),
    "lock": ("ctl.lock", "Acquire the lock NAME and hold it until Ctrl-C, or while PROGRAM runs."),
    "elect": ("ctl.elect", "Campaign with PROPOSAL, lead until Ctrl-C, then resign; or print the leaders."),
    "member": ("ctl.member", "Manage the members of the cluster."),
    "endpoint": ("ctl.endpoint", "Show the status, health or hash of endpoints."),
    "alarm": ("ctl.alarm", "List and disarm alarms."),
    "defrag": ("ctl.defrag", "Defragment the storage of the member at each endpoint."),
    "move-leader": ("ctl.move_leader:move_leader", "Transfer leadership to the member with this ID."),
    "downgrade": ("ctl.downgrade", "Manage the downgrade of a cluster to an older version."),
    "make-mirror": (
        "ctl.make_mirror:make_mirror",
        "Copy keys, then all their changes, to the cluster at DESTINATION until Ctrl-C.",
    ),
    "user": ("ctl.user", "Manage users."),
    "role": ("ctl.role", "Manage roles."),
    "auth": ("ctl.auth", "Enable or disable authentication."),
    "completion": ("ctl.completion", "Print the completion script for SHELL."),
}


def _without_carriage_returns() -> None:
    """A shell that reads a file of variables with Windows line ends leaves them in the values."""
    for name, value in os.environ.items():
        if name.startswith(("TRIMARAN_", "ETCD_", "ETCDCTL_")) and value.endswith("\r"):
            os.environ[name] = value.removesuffix("\r")


class LazyGroup(click.Group):
    """Imports a command's module only when it is used: all of them take a second, and `serve` would keep them in memory."""

    def list_commands(self, ctx: click.Context) -> list[str]:  # noqa: ARG002 - click's signature
        return list(_COMMANDS)

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Allows etcdctl's global flags before the command, as etcdctl does."""
        _without_carriage_returns()
        if args and args[0].startswith("-"):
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

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:  # noqa: ARG002 - click's signature
        """A name can be shortened if it is unambiguous: `compact` is `compaction`."""
        names = [name for name in _COMMANDS if name.startswith(cmd_name)]
        name = names[0] if cmd_name not in _COMMANDS and len(names) == 1 else cmd_name
        if name not in _COMMANDS:
            return None
        module, _, attribute = _COMMANDS[name][0].partition(":")
        command: click.Command = getattr(import_module(f"trimaran_cli.{module}"), attribute or name)
        return command

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:  # noqa: ARG002 - click's signature
        room = formatter.width - 6 - max(map(len, _COMMANDS))
        with formatter.section("Commands"):
            formatter.write_dl(
                [
                    (name, click.Command(name, help=text).get_short_help_str(room))
                    for name, (_, text) in _COMMANDS.items()
                ]
            )

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        found = [
            CompletionItem(name, help=text) for name, (_, text) in _COMMANDS.items() if name.startswith(incomplete)
        ]
        return found + click.Command.shell_complete(self, ctx, incomplete)


@click.group(cls=LazyGroup, context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 110})
@click.version_option(f"{__version__} ({running_build()})", prog_name="trimaran")
def main() -> None:
    """A consistent, watchable key-value store that every etcd v3 client already knows.

    \b
    Start one:            trimaran serve
    Use it, or an etcd:   trimaran put hello world; trimaran get hello
    List the plugins:     trimaran plugins
    Try a cluster:        trimaran cluster demo
    """  # noqa: D301 - click's mark for a paragraph that keeps its lines
