"""Selects the plugins of a new cluster, and tries them before its directory is written. Raises StartupError."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

import click
import trio

from trimaran.hooks.loader import Plugins, make_options
from trimaran.hooks.log import QuietLog
from trimaran.hooks.order import AwayError
from trimaran.hooks.transport import UNIX, TransportError, TransportOptions, TransportPlugin
from trimaran.node import ConfigError, NodeConfig, check_plugins
from trimaran_cli.deployment.directory import write_files
from trimaran_cli.deployment.existing import MemberFolder
from trimaran_cli.deployment.plan import LOOPBACK, Composition, Member
from trimaran_settings.config_file import CONFIG_DIR
from trimaran_settings.plugin_options import is_path_option, merged, with_option_flags
from trimaran_settings.selection import check_options
from trimaran_support.locations import expand_home
from trimaran_support.temporary import temporary_folder
from trimaran_tools.fill_log import open_new_log

_BUILT_IN: Final = ("tcp", "tls", "nacl")
Options = Sequence[tuple[str, Any]]


def compose(
    backup_url: str, transport: str | None, order_option: Options, plugin_option: Options, **names: str | None
) -> Composition:
    """`names` are the settings that select plugins."""
    plugins, settings = (
        Plugins(),
        {name.replace("_", "-"): value.replace(" ", "") for name, value in names.items() if value},
    )
    order = plugins.order(settings.get("order", "raft"))
    for storage in filter(None, (names["storage"], names["log_storage"])):
        if not plugins.storage(storage).on_disk:
            raise ConfigError(f"the storage {storage} keeps nothing on disk, so a restart would lose the data")
    if transport == UNIX:
        raise ConfigError("--transport needs one with host:port addresses, such as tls or nacl")
    if order.open_consensus is None:
        if transport or names["log_storage"]:
            raise ConfigError(f"--transport and --log-storage have no effect with --order {order.name}")
        if names["storage"]:
            settings["state-cache-dir"] = f"{CONFIG_DIR}/cache"
    given = with_option_flags(merged({}, f"order.{order.name}", dict(order_option)), plugin_option)
    options = {
        table: {name: _anchored(name, value) for name, value in values.items()} for table, values in given.items()
    }
    return Composition(
        backup_url, plugins.transport(transport or "tls") if order.open_consensus else None, settings, options
    )


def _anchored(name: str, value: Any) -> Any:
    is_relative = is_path_option(name, value) and not value.startswith(CONFIG_DIR)
    return os.path.abspath(expand_home(value)) if is_relative else value


def check_files(files: Mapping[Path, str], member: Member, *, is_remote: bool) -> None:
    """The checks of `trimaran config show`. A shared log must also be reachable and unused."""
    with temporary_folder() as folder:
        write_files(folder, {path: text for path, text in files.items() if path.is_relative_to(member.folder)})
        tried, plugins = MemberFolder(folder / member.folder), Plugins()
        report = check_options(tried.config, plugins)
        if problems := [*report.invalid, *report.unused]:
            raise ConfigError("; ".join(problems))
        # The backup's destination, and the library for it, may exist only on the members' machines.
        trio.run(check_plugins, replace(tried.config, tasks=()) if is_remote else tried.config, plugins, QuietLog())
        if tried.transport and tried.transport.name not in _BUILT_IN:
            trio.run(_try_to_listen, tried.transport, tried.config)
        try:
            if tried.transport is None:
                open_new_log(tried.config, plugins).close()
        except AwayError as error:
            if not is_remote:
                raise
            click.echo(f"Warning: {tried.config.order} cannot be checked from this machine: {error}", err=True)


async def _try_to_listen(plugin: TransportPlugin, config: NodeConfig) -> None:
    url = re.sub(r"[^/@]+:\d+$", f"{LOOPBACK}:0", config.listen_peer_urls[0])
    options = make_options(plugin, config.plugin_options.get(f"transport.{plugin.name}", {}))
    try:
        plugin.open(
            TransportOptions([url], config.data_dir, QuietLog(), list, config.peer_tls, options=options)
        ).close()
    except TransportError as error:
        raise ConfigError(f"the transport {plugin.name} cannot listen on a host and port: {error}") from error
    click.echo(f"Warning: check that the transport {plugin.name} authenticates the members.", err=True)
