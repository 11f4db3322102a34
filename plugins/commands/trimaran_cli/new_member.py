"""The flags of commands that create a new cluster: the data directory of a member, or a shared log."""

from __future__ import annotations

import click

from trimaran.runtime.config import DEFAULT_PEER_URL, DEFAULT_TOKEN
from trimaran_cli.settings import F
from trimaran_cli.storage_flags import storage_flags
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
        "--initial-cluster-token", default=DEFAULT_TOKEN, help="Token that tells the new cluster from the old one."
    ),
    click.option(
        "--order",
        default="raft",
        help="Plugin that orders the entries. With postgresql, the new cluster is there, and needs no directory.",
    ),
    click.option("--order-option", type=PluginOption(), multiple=True, help="An option of that plugin: NAME=VALUE."),
)


def new_member_flags(command: F) -> F:
    command = storage_flags(command)
    for flag in reversed(_FLAGS):
        command = flag(command)
    return command
