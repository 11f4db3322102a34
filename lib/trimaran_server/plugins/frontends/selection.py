"""Which frontend listens where: the first on --listen-client-urls, and each other one on its option `listen_urls`."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import fields
from typing import Any, Final, NamedTuple

from trimaran.hooks.frontend import FrontendPlugin
from trimaran.hooks.loader import Plugins
from trimaran.runtime.base.config import ConfigError, NodeConfig

_LISTEN_URLS: Final = "listen_urls"
_URL: Final = re.compile(r"[a-z][a-z0-9+.-]*://\S+")


class Selected(NamedTuple):
    """A configured frontend with its URLs. `values` is the plugin's table of options."""

    plugin: str | FrontendPlugin
    name: str
    urls: Sequence[str]
    values: Mapping[str, Any]
    is_first: bool

    def load(self, plugins: Plugins) -> tuple[FrontendPlugin, Mapping[str, Any]]:
        """The declaration and its own options, which include `listen_urls` only if it declares that. Raises PluginError."""
        plugin = plugins.frontend(self.plugin)
        if plugin.options_type is not None and any(each.name == _LISTEN_URLS for each in fields(plugin.options_type)):
            return plugin, self.values
        if self.is_first and _LISTEN_URLS in self.values:
            raise ConfigError(f"{self.name} is the first frontend: use --listen-client-urls instead of {_LISTEN_URLS}")
        return plugin, {name: value for name, value in self.values.items() if name != _LISTEN_URLS}


def selected_frontends(config: NodeConfig) -> list[Selected]:
    """The frontends that have URLs. Loads no plugin. Raises ConfigError."""
    if config.listen_client_urls and not config.frontends:
        raise ConfigError("--frontend is empty; name at least one frontend, such as etcd")
    selected: list[Selected] = []
    for plugin in config.frontends:
        name = plugin if isinstance(plugin, str) else plugin.name
        if any(each.name == name for each in selected):
            raise ConfigError(f"--frontend names {name} twice; name it once, and give it several URLs")
        table = config.plugin_options.get(f"frontend.{name}", {})
        values = {option.replace("-", "_"): value for option, value in table.items()}
        urls = _own_urls(name, values.get(_LISTEN_URLS)) if selected else config.listen_client_urls
        selected.append(Selected(plugin, name, urls, values, not selected))
    _check_distinct(selected)
    return [each for each in selected if each.urls]


def _own_urls(name: str, given: object) -> list[str]:
    urls = [url.strip() for url in given.split(",")] if isinstance(given, str) else given
    if not isinstance(urls, list | tuple) or not urls or not all(_URL.fullmatch(str(url)) for url in urls):
        raise ConfigError(
            f"the frontend {name} needs URLs of its own{'' if given is None else f', not {given!r}'}: set {_LISTEN_URLS} "
            f"under [plugins.frontend.{name}], or --plugin-option frontend.{name}.{_LISTEN_URLS}=SCHEME://HOST:PORT"
        )
    return list(map(str, urls))


def _check_distinct(selected: Sequence[Selected]) -> None:
    """Reject two frontends on one address. A plugin's `check` cannot, because the others are not listening yet."""
    owners: dict[str, str] = {}
    for each in selected:
        for address in (url.partition("://")[2].rstrip("/") for url in each.urls):
            if owners.setdefault(address, each.name) != each.name and not address.endswith(":0"):
                raise ConfigError(f"the frontends {owners[address]} and {each.name} both listen on {address}: move one")
