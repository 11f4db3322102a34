"""Checks a configuration against its plugins, without opening a store or a configured port."""

from __future__ import annotations

from dataclasses import replace
from typing import Any, Final

from trimaran.hooks.frontend import FrontendOptions
from trimaran.hooks.loader import KINDS, Plugins, installed, make_options
from trimaran.hooks.log import Logger
from trimaran.hooks.pages import PagesOptions
from trimaran.hooks.transport import KnownPeer
from trimaran.runtime.access.auth import open_plugins, token_setting
from trimaran.runtime.base.config import AUTH_CALLERS, AUTH_PASSWORDS, AUTH_TOKENS, AUTO, RBAC, NodeConfig
from trimaran.runtime.cluster.initial_cluster import checked_initial_cluster
from trimaran.runtime.links.peers import Peers
from trimaran.runtime.storage.identity import read_identity
from trimaran.runtime.storage.stores import storage_plugins
from trimaran.runtime.storage.wrappers import open_wrappers
from trimaran_server.lifecycle import open_tasks
from trimaran_server.pipeline.policy import PipelinePolicies
from trimaran_server.plugins.frontends.selection import Selected, selected_frontends
from trimaran_server.plugins.services.service_set import ServiceSet
from trimaran_support.temporary import temporary_folder

_KINDS: Final = {kind.name: kind for kind in KINDS}
#: A member may start without these defaults if they cannot be opened.
_OPTIONAL: Final = (f"auth.{AUTH_TOKENS}", f"auth.{AUTH_PASSWORDS}", f"auth.{AUTH_CALLERS}", f"authorizer.{RBAC}")


def selected_plugins(config: NodeConfig, plugins: Plugins, kind: str) -> list[Any]:
    """The names or declarations of the plugins of this kind that the node may open. Raises PluginError."""
    if kind == "storage":
        return list(storage_plugins(config, plugins))
    if kind == "transport":  # a member that joins later may bring any scheme
        return [*config.transports.values(), *(point.name for point in installed(_KINDS[kind]))]
    if kind == "auth":
        callers = config.auth_callers
        if callers is None:
            callers = [AUTH_CALLERS] if config.client_tls.client_cert_auth else []
        # The defaults are also used with plugins whose tokens or passwords come from elsewhere.
        return [token_setting(config.auth_token)[0], config.auth_passwords, AUTH_TOKENS, AUTH_PASSWORDS, *callers]
    chosen: dict[str, Any] = {
        "wrapper": config.wrappers,
        "order": [config.order],
        "frontend": [each.plugin for each in selected_frontends(config)],
        "pages": config.pages if selected_frontends(config) else [],
        "services": [*config.default_services, *config.services],
        "authorizer": config.authorization,
        "admission": config.admission,
        "observer": config.observers,
        "tasks": config.tasks,
    }
    return list(chosen[kind])


def is_required_at_start(table: str) -> bool:
    """Whether invalid options of a selected plugin, KIND.NAME, prevent the start. A transport is opened on first use."""
    return not table.startswith("transport.") and table not in _OPTIONAL


async def check_plugins(config: NodeConfig, plugins: Plugins, log: Logger) -> None:
    """Raises the errors that `open_node` would raise for the plugins, their options and their files.

    Observers are not opened: their files would be created, possibly with another owner than the member's.
    """
    order = plugins.order(config.order)
    make_options(order, config.order_options)
    for storage in storage_plugins(config, plugins):
        make_options(storage, config.plugin_options.get(f"storage.{storage.name}", {}))
    for name in config.observers:
        if isinstance(name, str):
            observer = plugins.load(_KINDS["observer"], name)
            make_options(observer, config.plugin_options.get(f"observer.{observer.name}", {}))
    open_wrappers(config, plugins, log)
    ServiceSet(config, plugins, log)
    open_tasks(config, plugins, log)
    async with PipelinePolicies(log).opened(replace(config, observers=()), plugins) as policies:
        open_plugins(config, plugins, log, policies)
    joins_unlisted = config.initial_cluster_state == AUTO and config.name not in config.initial_peer_urls()
    if order.open_consensus is not None and read_identity(config.data_dir) is None and not joins_unlisted:
        await checked_initial_cluster(config)
    if order.open_consensus is not None and not config.peer_auto_tls:
        initial = [KnownPeer(0, url) for urls in config.initial_peer_urls().values() for url in urls]
        Peers(config, plugins, log, initial if config.clustered else (), listen=False).close()
    if selected_frontends(config) and config.auto_tls:
        from trimaran_server.self_signed import add_certificates  # only now, because it imports cryptography

        with temporary_folder() as folder:  # the TLS options can be checked only with a certificate
            _check_frontends(add_certificates(replace(config, data_dir=folder)), plugins)
    elif selected_frontends(config):
        _check_frontends(config, plugins)


async def are_required(observers: list[Any], config: NodeConfig, plugins: Plugins, log: Logger) -> list[bool]:
    """Open and close these observers, to see which are required. Raises PluginError."""
    only_observers = replace(config, authorization=(RBAC,), admission=(), observers=observers)
    async with PipelinePolicies(log).opened(only_observers, plugins) as policies:
        return policies.are_required


def _check_frontends(config: NodeConfig, plugins: Plugins) -> None:
    for pages in map(plugins.pages, config.pages):
        pages.open(PagesOptions({}, make_options(pages, config.plugin_options.get(f"pages.{pages.name}", {}))))
    for each in selected_frontends(config):
        plugin, values = each.load(plugins)
        make_options(plugin, values)
        # A plugin with its own `listen_urls` would bind them.
        if plugin.check is not None and "listen_urls" not in values and (urls := _trial_urls(each)):
            others = {name: value for name, value in values.items() if not name.startswith("listen")}
            plugin.check(FrontendOptions(urls, config.client_tls, make_options(plugin, others)))


def _trial_urls(frontend: Selected) -> list[str]:
    """Return URLs that try the frontend's schemes and certificates on a free port, as the member may be running."""
    schemes = {url.partition(":")[0].replace("unixs", "https") for url in frontend.urls} - {"unix", "http"}
    return [f"{scheme}://127.0.0.1:0" for scheme in sorted(schemes)]
