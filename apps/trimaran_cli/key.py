"""`trimaran keygen` and `trimaran key`: the keys by which members identify each other, if their transport uses keys."""

from __future__ import annotations

import socket
from pathlib import Path

import click

from trimaran.hooks.loader import PluginError, Plugins
from trimaran.hooks.transport import PeerKeys, TransportError
from trimaran.node import NodeConfig
from trimaran_cli.plugin_flags import PluginFlag
from trimaran_cli.values import UserPath
from trimaran_cli.wrapping import WrappingGroup
from trimaran_support.sockets import DEFAULT_PORT, address_of

_transport = click.option(
    "--transport",
    cls=PluginFlag,
    default="nacl",
    show_default=True,
    help="Transport plugin, named after the scheme of its peer URLs.",
)
_file = click.argument("file", required=False, type=UserPath(dir_okay=False, path_type=Path))


@click.command()
@_file
@_transport
def keygen(file: Path | None, transport: str) -> None:
    """Create a member's secret key in FILE (mode 0600), and print its public key.

    Without FILE, the key is written where `trimaran serve` looks for it by default. An existing file is not changed.
    """
    keys = _keys(transport)
    path = file or _default_path(keys)
    try:
        public = keys.make(path)
    except TransportError as error:
        raise click.ClickException(str(error)) from error
    click.echo(public)
    click.echo(f"The secret key is in {path}: use it for one member, and only on its machine.", err=True)
    click.echo(f"The member's peer URL, for every member's configuration: {_example(keys, public)}", err=True)


@click.group(cls=WrappingGroup)
def key() -> None:
    """Show the keys that members use to identify each other."""


@key.command()
@_file
@_transport
def show(file: Path | None, transport: str) -> None:
    """Print the public key of the secret key in FILE, and an example of a peer URL with it.

    Without FILE, shows the key that `trimaran serve` uses by default.
    """
    keys = _keys(transport)
    try:
        public = keys.read(file or _default_path(keys))
    except TransportError as error:
        raise click.ClickException(str(error)) from error
    click.echo(public)
    click.echo(_example(keys, public))


def _keys(transport: str) -> PeerKeys:
    try:
        plugin = Plugins().transport(transport)
    except PluginError as error:
        raise click.ClickException(str(error)) from error
    if plugin.keys is None:
        raise click.ClickException(f"transport {transport} does not use keys; --transport nacl does")
    return plugin.keys


def _default_path(keys: PeerKeys) -> Path:
    return NodeConfig().data_dir / keys.file_name


def _example(keys: PeerKeys, public: str) -> str:
    return keys.url(public, address_of(socket.gethostname(), DEFAULT_PORT))
