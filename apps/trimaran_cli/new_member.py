"""The flags of commands that create a new cluster: the data directory of a member, or a shared log."""

from __future__ import annotations

import click

from trimaran.node import DEFAULT_PEER_URL, DEFAULT_TOKEN
from trimaran_cli.plugin_flags import PluginFlag
from trimaran_cli.settings import F, setting_flag
from trimaran_cli.storage_flags import data_flags
from trimaran_cli.values import PluginOption, Urls

_FLAGS = (
    click.option(
        "--initial-advertise-peer-urls",
        type=Urls(),
        default=DEFAULT_PEER_URL,
        help="Peer URLs of the member; use the same for `trimaran serve`.",
    ),
    click.option("--initial-cluster", default="", show_default="this member", help="Members: name=peer-url,..."),
    click.option(
        "--initial-cluster-token", default=DEFAULT_TOKEN, help="Token that distinguishes the new cluster from the old."
    ),
    click.option(
        "--order",
        cls=PluginFlag,
        default="raft",
        help="Replication backend. With postgresql, the new cluster is created in the database, not in a directory.",
    ),
    click.option("--order-option", type=PluginOption(), multiple=True, help="Replication backend option: NAME=VALUE."),
)


def new_member_flags(command: F) -> F:
    command = setting_flag("transports")(data_flags(command))
    for flag in reversed(_FLAGS):
        command = flag(command)
    return command
