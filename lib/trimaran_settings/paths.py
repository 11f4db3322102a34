"""Makes the paths in settings absolute, because the working directory may change or be deleted while they are needed.

Only a declaration makes a value a path: a setting's syntax, or `Path` in the type of a plugin's option.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from contextlib import suppress
from functools import partial, reduce
from pathlib import Path
from typing import Any, Final

from trimaran.hooks.loader import PluginError, Plugins
from trimaran.hooks.option_fields import option_fields
from trimaran.runtime.base.config import ConfigError, NodeConfig
from trimaran_settings import syntax
from trimaran_settings.build import complete
from trimaran_settings.declared import anchored, each_path
from trimaran_settings.model import BACKUP, SETTINGS
from trimaran_settings.plugin_options import (
    PluginOptions,
    each_option,
    overlaid,
    with_option,
    with_option_flags,
    with_order_options,
)
from trimaran_settings.selection import selected_declaration
from trimaran_support.locations import joined, path_mistake, without_links

#: Settings, and options of frontends.
_LISTEN_URLS: Final = ("listen_client_urls", "listen_client_http_urls", "listen_metrics_urls", "listen_urls")
_STREAMS: Final = ("default", "stderr", "stdout", "systemd/journal")


def with_absolute_paths(given: Mapping[str, Any], config: NodeConfig) -> dict[str, Any]:
    """Make the paths absolute in `given`: the keywords behind `config`, with `plugin_options` and without a file."""
    values, found = complete(given), dict(given)
    for name in filter(values.get, given):
        if name == "backup_url":
            found[name] = _backup_url(values[name])
        elif SETTINGS[name].syntax in (syntax.FILE, syntax.DIRECTORY):
            found[name] = _absolute(values[name])
        elif name in _LISTEN_URLS:
            found[name] = _sockets(values[name])
    if outputs := values["log_outputs"]:
        names = map(str.strip, outputs.split(","))
        found["log_outputs"] = ",".join(each if each in _STREAMS else _absolute(each) for each in names)
    return found | _option_settings(given["plugin_options"], values, config)


def require_fixed_places(config: NodeConfig) -> None:
    """Raise ConfigError for a relative backup or audit log, unless it is the same as from the store's parent folder.

    Otherwise a script with the same settings would begin a second one in its own working directory.
    """
    home = os.path.dirname(os.path.realpath(config.data_dir))
    for name, table, option in (("backup_url", BACKUP, "url"), ("audit_log", "observer.audit", "file")):
        value = config.plugin_options.get(table, {}).get(option)
        if not isinstance(value, str | Path):
            continue
        path = os.path.expanduser(value)
        if os.path.isabs(path) or path_mistake(path):  # a URL counts as a mistake too
            continue
        if os.path.realpath(path) != os.path.realpath(os.path.join(home, path)):
            raise ConfigError(
                f"{name} is the relative path {path}, so each working directory would get its own: make it absolute. "
                "If the store already uses one, pass the absolute path of that one"
            )


def _option_settings(tables: PluginOptions, values: Mapping[str, Any], config: NodeConfig) -> dict[str, Any]:
    absolute = partial(absolute_options, config=config, plugins=Plugins())

    def option(path: str, value: Any) -> Any:
        table: Any = next(iter(absolute(with_option_flags({}, [(path, value)])).values()))
        return reduce(lambda inner, key: inner[key], path.split(".")[2:], table)

    found: dict[str, Any] = {}
    if values["plugin_option"]:
        found["plugin_option"] = [(path, option(path, value)) for path, value in values["plugin_option"]]
    if values["order_option"]:
        (found["order_option"],) = absolute(with_order_options({}, config.order, values["order_option"])).values()
    if isinstance(values["auth_token"], str) and "," in values["auth_token"]:
        plugin, *parts = values["auth_token"].split(",")
        for part in list(parts):  # a path moves to the table, where it may contain a comma
            name, _, value = part.partition("=")
            if (path := absolute({f"auth.{plugin}": {name: value}})[f"auth.{plugin}"][name]) != value:
                tables = with_option(tables, f"auth.{plugin}.{name.replace('-', '_')}", path)
                parts.remove(part)
        found["auth_token"] = ",".join([plugin, *parts])
    peers = (*config.listen_peer_urls, *(url for urls in config.initial_peer_urls().values() for url in urls))
    if _sockets(peers) != peers:  # they must stay as written, because they determine the members' IDs
        tables = overlaid({"transport.tcp": {"directory": os.getcwd()}}, tables)
    return found | {"plugin_options": absolute(tables)}


def absolute_options(tables: PluginOptions, config: NodeConfig, plugins: Plugins) -> PluginOptions:
    """Make the paths in plugins' options absolute. Imports only plugins with an option that could be relative."""

    def absolute(table: str, name: str, value: Any) -> Any:
        if table.startswith("frontend.") and name in _LISTEN_URLS:
            urls = [each.strip() for each in value.split(",")] if isinstance(value, str) and "unix" in value else value
            return _sockets(urls)
        with suppress(PluginError, FileNotFoundError):  # opening the plugin reports its errors
            if (table, name) == (BACKUP, "url") and isinstance(value, str | Path):
                return _backup_url(value)
            is_relative = each_path(value, [], _absolute) != value or "," in str(value)
            plugin = is_relative and selected_declaration(config, plugins, table)
            if field := option_fields(getattr(plugin, "options_type", None)).get(name):
                return anchored(field, value, _absolute)
        return value

    return each_option(tables, lambda table, name, value: absolute(table, str(name).replace("-", "_"), value))


def _sockets(urls: Any) -> Any:
    if isinstance(urls, list | tuple):
        return type(urls)(map(_sockets, urls))
    scheme, _, path = str(urls).partition("://")
    return f"{scheme}://{_absolute(path)}" if scheme in ("unix", "unixs") else urls


def _backup_url(url: str | Path) -> str:
    """Like the data directory, a backup outlives the links that lead to it, such as those in an old release's folder."""
    text = _absolute(url)
    return without_links(text) if os.path.isabs(text) and not path_mistake(text) else text


def _absolute(location: str | Path) -> str:
    """Make a path absolute. A URL or a typing error is left for its reader."""
    text = os.path.expanduser(location)
    return text if path_mistake(text) or os.path.isabs(text) else joined(os.getcwd(), text)
