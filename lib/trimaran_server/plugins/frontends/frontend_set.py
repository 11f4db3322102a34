"""Checks, opens and closes the frontends of one node."""

from __future__ import annotations

from contextlib import ExitStack
from importlib import import_module
from typing import Protocol, runtime_checkable

from trimaran.hooks.frontend import FrontendOptions
from trimaran.hooks.loader import Plugins, make_options
from trimaran.hooks.pages import Pages, PagesOptions
from trimaran.runtime.base.config import NodeConfig
from trimaran_server.node import Node
from trimaran_server.plugins.frontends.selection import selected_frontends


@runtime_checkable
class _FollowsAuth(Protocol):
    """A frontend that is notified when users, roles or an authorizer's rules have changed."""

    def auth_changed(self) -> None: ...


class FrontendSet:
    """Raises ConfigError, FrontendError or PluginError for settings that cannot work."""

    def __init__(self, config: NodeConfig, plugins: Plugins) -> None:
        self._config = config
        self._plugins = plugins
        self._selected = [(*each.load(plugins), each.urls) for each in selected_frontends(config)]
        self._closing = ExitStack()
        for plugin, values, urls in self._selected:
            options = FrontendOptions(list(urls), config.client_tls, make_options(plugin, values))
            if plugin.check is not None:
                plugin.check(options)
            if plugin.name != "etcd":  # now, because importing the client at its first use would block the member
                import_module("trimaran_server.callers.clients")

    def open(self, node: Node) -> None:
        config = self._config
        pages = self._open_pages(node)
        for plugin, values, urls in self._selected:
            own = make_options(plugin, values)
            options = FrontendOptions(list(urls), config.client_tls, own, pages, config.advertise_client_urls)
            frontend = plugin.open(node, options)
            self._closing.callback(frontend.close)
            node.frontends.append(frontend)
            if isinstance(frontend, _FollowsAuth):
                node.pipeline.callers.guard(frontend)
            if len(config.frontends) > 1:
                node.log.info("listening", frontend=plugin.name, urls=list(frontend.urls))

    def close(self) -> None:
        self._closing.close()

    def _open_pages(self, node: Node) -> list[Pages]:
        opened: list[Pages] = []
        for plugin in map(self._plugins.pages, self._config.pages):
            options = make_options(plugin, self._config.plugin_options.get(f"pages.{plugin.name}", {}))
            opened.append(plugin.open(PagesOptions(opened[-1].methods if opened else node.methods, options)))
        return opened
