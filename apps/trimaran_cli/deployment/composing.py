"""Selects the plugins of a new cluster, and tries them before its directory is written. Raises StartupError."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Final

import click
import trio

from trimaran.hooks.loader import KINDS, GivenName, PluginError, Plugins, make_options
from trimaran.hooks.log import QuietLog
from trimaran.hooks.option_fields import SecretUnavailableError
from trimaran.hooks.order import AwayError
from trimaran.hooks.transport import UNIX, TransportError, TransportOptions, TransportPlugin
from trimaran.node import ConfigError, NodeConfig, check_plugins, encrypting_wrappers, selected_plugins
from trimaran_cli.deployment.directory import read_text, write_files
from trimaran_cli.deployment.existing import MemberFolder
from trimaran_cli.deployment.plan import LOOPBACK, Composition, Member
from trimaran_cli.deployment.product import Product
from trimaran_settings.config_file import CONFIG_DIR
from trimaran_settings.declared import DeclaredOptions
from trimaran_settings.model import BACKUP, SETTINGS
from trimaran_settings.plugin_files import given_plugins
from trimaran_settings.plugin_options import OPTION_KINDS, PluginOptions, each_option, with_token_options
from trimaran_settings.selection import check_options
from trimaran_support.temporary import temporary_folder
from trimaran_tools.fill_log import open_new_log

_BUILT_IN: Final = ("tcp", "tls", "nacl")
#: Root's profile, the users and the backup depend on these plugins, so each is added to its list.
_NEEDED: Final = {"authorization": "policy", "auth_callers": "certificate"}
_ON_BY_DEFAULT: Final = ("pages", "default_services")


def compose(
    backup_url: str | None, transport: str | None, options: PluginOptions, selected: Mapping[str, Any], product: Product
) -> Composition:
    """Work out the cluster's plugins and options. `selected` has the parsed settings that select them, by keyword.

    Those and the `options` include the product's.
    """
    # A file may turn off plugins that are on by default, such as the pages.
    settings = {**product.settings, **{SETTINGS[name].key: "" for name in _ON_BY_DEFAULT if selected.get(name) == ()}}
    if settings.get("auto-compaction-mode") == "revision" and "auto-compaction-retention" not in settings:
        raise ConfigError('auto-compaction-mode = "revision" needs auto-compaction-retention: a number of revisions')
    if backup_url is None:
        settings = {key: value for key, value in settings.items() if not key.startswith("backup-")}
        options = {
            table: values for table, values in options.items() if table != BACKUP or table not in product.options
        }
    plugins, selected = Plugins(), {name: value for name, value in selected.items() if value}
    if "," in selected.get("auth_token", ""):  # move inline options to the table, where paths become absolute
        selected["auth_token"], *inline = selected["auth_token"].split(",")
        if not all("=" in each for each in inline):
            raise ConfigError("--auth-token has an option without a value: write name,option=value,option=value")
        options = with_token_options(options, selected["auth_token"], inline)
    for name, needed in _NEEDED.items():
        if name in selected and needed not in selected[name]:
            selected[name] = (*selected[name], needed)
    config = NodeConfig(**selected, transports={transport: transport} if transport else {})
    order = plugins.order(config.order)
    for storage in filter(None, (selected.get("storage"), selected.get("log_storage"))):
        if not plugins.storage(storage).on_disk:
            raise ConfigError(f"the storage {storage} keeps nothing on disk, so a restart would lose the data")
    if transport == UNIX:
        raise ConfigError("--transport needs one with host:port addresses, such as tls or nacl")
    if order.open_consensus is None:
        if transport or "log_storage" in selected:
            raise ConfigError(f"--transport and --log-storage have no effect with --order {order.name}")
        if "storage" in selected:
            settings["state-cache-dir"] = f"{CONFIG_DIR}/cache"
    selected |= {"transports": transport} if isinstance(transport, GivenName) else {}
    encrypts = bool(encrypting_wrappers(config, plugins))  # this also refuses a name that is not installed
    return Composition(
        backup_url,
        plugins.transport(transport or "tls") if order.open_consensus else None,
        {name.replace("_", "-"): _written(value) for name, value in selected.items()} | settings,
        each_option(options, partial(DeclaredOptions(config, skips_built_in=False).anchored, anchor=_anchored)),
        _with_plugin_files(product.files, config),
        encrypts and backup_url is not None and "encrypted" not in config.wrappers,
        product.roles,
    )


def _written(value: Any) -> Any:
    """A setting's value for a member's file. Files become a list, because the folder's path may have a comma."""
    if isinstance(value, GivenName):
        return f"{CONFIG_DIR}/{Path(value.source.location).name}"
    if isinstance(value, tuple):
        return list(map(_written, value)) if any(isinstance(each, GivenName) for each in value) else ",".join(value)
    return value.replace(" ", "")


def _with_plugin_files(inputs: Mapping[str, str], config: NodeConfig) -> dict[str, str]:
    files = dict(inputs)
    for _, plugin in given_plugins(config):
        path = Path(plugin.source.location)
        if files.setdefault(path.name, read_text(path)) != read_text(path):
            raise ConfigError(f"two different plugins have the file name {path.name}: rename one")
    return files


def _anchored(path: str) -> str:
    is_relative = path and not path.startswith(CONFIG_DIR) and "://" not in path
    return os.path.abspath(os.path.expanduser(path)) if is_relative else path


@contextmanager
def trial_member(files: Mapping[Path, str], member: Member) -> Iterator[MemberFolder]:
    """A temporary copy of a member's folder, for the checks that precede all writes to the cluster's directory."""
    with temporary_folder() as folder:
        write_files(folder, {path: text for path, text in files.items() if path.is_relative_to(member.folder)})
        yield MemberFolder(folder / member.folder)


def check_member(tried: MemberFolder, *, is_remote: bool) -> None:
    """The checks of `trimaran config show`. A shared log must also be reachable and unused."""
    try:
        _check(tried, is_remote=is_remote)
    except AwayError as error:
        if not is_remote:
            raise
        click.echo(f"Warning: {tried.config.order} cannot be checked from this machine: {error}", err=True)
    except PluginError as error:
        if not (is_remote and _lacks_secret(error)):
            raise
        _check_without_secrets(tried.loaded_config)
        click.echo(f"Warning: the plugins cannot be opened on this machine: {error}", err=True)


def _lacks_secret(error: PluginError) -> bool:
    return isinstance(error.__cause__, SecretUnavailableError)


def _check_without_secrets(config: NodeConfig) -> None:
    """Load each plugin and check its options, without opening it."""
    plugins = Plugins()
    for kind in (each for each in KINDS if each.name in OPTION_KINDS):
        for each in filter(None, selected_plugins(config, plugins, kind.name)):
            options = config.plugin_options.get(f"{kind.name}.{getattr(each, 'name', each)}", {})
            try:
                if options or kind.name != "transport":  # every installed transport is listed, even if unused
                    make_options(plugins.load(kind, each) if isinstance(each, str) else each, options)
            except PluginError as error:
                if not _lacks_secret(error):
                    raise


def _check(tried: MemberFolder, *, is_remote: bool) -> None:
    config, plugins = tried.loaded_config, Plugins()
    if tried.transport is None and config.tiebreaker:
        raise ConfigError(f"--tiebreaker has no effect with --order {config.order}, whose members do not vote")
    frontend = config.plugin_options.get("frontend.etcd", {})
    if names := [name for name in ("client_cert_allowed_cn", "client_cert_allowed_hostname") if frontend.get(name)]:
        raise ConfigError(f"{SETTINGS[names[0]].key} would refuse the cluster's own users: remove it")
    report = check_options(config, plugins)
    if report.unused:
        raise ConfigError("; ".join(report.unused))
    # The backup's destination, and the library for it, may exist only on the members' machines.
    trio.run(check_plugins, replace(config, tasks=()) if is_remote else config, plugins, QuietLog())
    if tried.transport and tried.transport.name not in _BUILT_IN:
        trio.run(_try_to_listen, tried.transport, config)
    if tried.transport is None:
        open_new_log(config, plugins).close()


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
