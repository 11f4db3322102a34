"""What a member runs: its plugins with their versions, and whether its backup is as private as its data."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from trimaran import __version__
from trimaran.hooks.loader import GivenName, Plugins
from trimaran.hooks.transport import UNIX, scheme_of
from trimaran.hooks.wrapper import WrapperPlugin
from trimaran.runtime.base.config import NodeConfig
from trimaran_settings.model import BACKUP
from trimaran_settings.plugin_files import OWN_PACKAGE, given_plugins, package_of
from trimaran_settings.plugin_options import OPTION_KINDS
from trimaran_settings.preflight import selected_plugins
from trimaran_settings.protections import name_of

_BUILT_IN: Final = f"{OWN_PACKAGE} {__version__}"


def plugin_inventory(config: NodeConfig, plugins: Plugins) -> dict[str, str]:
    """The version of each selected plugin, by KIND.NAME: its package and release, or the hash of its file.

    Raises PluginError.
    """
    files = {(kind, str(name)): name.source.version for kind, name in given_plugins(config)}
    found = {}
    for kind in OPTION_KINDS:
        for plugin in filter(None, _in_use(config, plugins, kind)):
            name = name_of(plugin)
            package, version = package_of(kind, name) or ("", "")
            installed = _BUILT_IN if package == OWN_PACKAGE else f"{package} {version}"
            if package == OWN_PACKAGE or (package and isinstance(plugin, str)):
                found[f"{kind}.{name}"] = files.get((kind, name), installed)
            elif not isinstance(plugin, str) or isinstance(plugin, GivenName):
                found[f"{kind}.{name}"] = files.get((kind, name), "a Python object")
    return found


def _in_use(config: NodeConfig, plugins: Plugins, kind: str) -> Iterator[Any]:
    is_replicated = plugins.order(config.order).open_consensus is not None
    if kind == "transport":
        urls = [*config.listen_peer_urls, *(url for each in config.initial_peer_urls().values() for url in each)]
        for scheme in map(scheme_of, urls if is_replicated and config.clustered else ()):
            yield config.transports.get(scheme, "tcp" if scheme == UNIX and not package_of(kind, UNIX) else scheme)
    elif kind == "storage" and is_replicated:
        state = plugins.storage(config.storage)
        yield from (config.storage, config.log_storage or state.default_log)
    elif kind == "storage":
        yield config.storage if config.state_cache_dir else None
    else:
        yield from selected_plugins(config, plugins, kind)


def encrypting_wrappers(config: NodeConfig, plugins: Plugins) -> list[WrapperPlugin]:
    """The selected wrappers that encrypt, or that change the format and do not say. Raises PluginError."""
    wrappers = map(plugins.wrapper, config.wrappers)
    return [each for each in wrappers if each.may_encrypt]


def has_plain_backup(config: NodeConfig) -> bool:
    """Whether there is a backup, and neither it nor the built-in encryption has a key."""
    tables = [config.plugin_options.get(name, {}) for name in (BACKUP, "wrapper.encrypted")]
    has_key = any(each.get("key_file") or each.get("key-file") for each in tables)
    return "backup" in map(name_of, config.tasks) and not has_key
