"""Checks a configuration against its plugins, without opening a store or a configured port."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final, NamedTuple

from trimaran.hooks.frontend import FrontendOptions
from trimaran.hooks.loader import KINDS, PluginError, Plugins, installed, make_options
from trimaran.hooks.log import Logger
from trimaran.hooks.pages import PagesOptions
from trimaran.hooks.transport import KnownPeer
from trimaran.runtime.auth import open_plugins, token_setting
from trimaran.runtime.config import AUTH_CALLERS, AUTH_PASSWORDS, AUTH_TOKENS, AUTO, RBAC, ConfigError, NodeConfig
from trimaran.runtime.identity import read_identity
from trimaran.runtime.initial_cluster import checked_initial_cluster
from trimaran.runtime.optional import optional_part
from trimaran.runtime.peers import Peers
from trimaran.runtime.policy import open_policies
from trimaran.runtime.services import open_services
from trimaran.runtime.stores import storage_plugins
from trimaran.runtime.wrappers import open_wrappers
from trimaran_settings.model import BACKUP
from trimaran_settings.plain_listeners import ignored_certificates
from trimaran_settings.syntax import suggestion

_KINDS: Final = {kind.name: kind for kind in KINDS}
#: The setting that selects plugins of each kind.
_SELECTED_BY: Final = {
    "storage": "--storage or --log-storage",
    "wrapper": "--wrappers",
    "order": "--order",
    "frontend": "--frontend, with --listen-client-urls",
    "pages": "--pages, with --listen-client-urls",
    "services": "--services",
    "auth": "--auth-token, --auth-passwords or --auth-callers",
    "authorizer": "--authorization",
    "admission": "--admission",
    "observer": "--observers",
    "tasks": "--tasks",
}
#: Without such a plugin, or such an option of the frontend, the member would be less protected than its operator thinks.
_PROTECTING_KINDS: Final = ("wrapper", "authorizer", "admission", "observer")
_PROTECTING_OPTIONS: Final = ("client_cert_allowed_cn", "client_cert_allowed_hostname", "client_crl_file")
#: A member may start without these defaults if they cannot be opened. Also, it opens a transport only at its first use.
_OPTIONAL: Final = (f"auth.{AUTH_TOKENS}", f"auth.{AUTH_PASSWORDS}", f"auth.{AUTH_CALLERS}", f"authorizer.{RBAC}")


class OptionsReport(NamedTuple):
    """One line for each problem.

    `unused`: settings without effect. `invalid`: errors that `config show` refuses. A member only logs them, because
    it may never need the plugin, and configurations that have always started must keep starting.
    """

    unused: list[str]
    invalid: list[str]

    def log_to(self, log: Logger) -> None:
        for line in self.unused:
            log.warning("not followed", setting=line)
        for line in self.invalid:
            log.warning("invalid_plugin_options", reason=line, next_step="correct or remove them, then restart")


def _selected(config: NodeConfig, plugins: Plugins, kind: str) -> list[Any]:
    if kind == "storage":
        return list(storage_plugins(config, plugins))
    if kind == "transport":  # a member that joins later may bring any scheme
        return [*config.transports.values(), *(point.name for point in installed(_KINDS[kind]))]
    if kind == "auth":
        callers = config.auth_callers
        if callers is None:
            callers = [AUTH_CALLERS] if config.client_tls.client_cert_auth else []
        # The defaults also serve beside plugins whose tokens or passwords come from elsewhere.
        return [token_setting(config.auth_token)[0], config.auth_passwords, AUTH_TOKENS, AUTH_PASSWORDS, *callers]
    chosen: dict[str, Any] = {
        "wrapper": config.wrappers,
        "order": [config.order],
        "frontend": [config.frontend] if config.listen_client_urls else [],
        "pages": config.pages if config.listen_client_urls else [],
        "services": [*config.default_services, *config.services],
        "authorizer": config.authorization,
        "admission": config.admission,
        "observer": config.observers,
        "tasks": config.tasks,
    }
    return list(chosen[kind])


def _selected_plugin(config: NodeConfig, plugins: Plugins, table: str) -> Any:
    """The name or declaration of the plugin that gets this table; None if there is none."""
    kind, _, name = table.partition(".")
    return next((each for each in _selected(config, plugins, kind) if getattr(each, "name", each) == name), None)


def check_options(config: NodeConfig, plugins: Plugins) -> OptionsReport:
    """Find the problems with plugins' options and certificate settings that opening a node does not report.

    Raises ConfigError for unused options that were meant to protect the member, and PluginError for a missing storage.
    """
    report = OptionsReport(ignored_certificates(config), [])
    for table, options in config.plugin_options.items():
        kind = table.partition(".")[0]
        plugin = _selected_plugin(config, plugins, table)
        if plugin is None:
            _report_unused(config, table, report)
        elif kind == "transport" or table in _OPTIONAL:
            try:
                make_options(plugins.load(_KINDS[kind], plugin) if isinstance(plugin, str) else plugin, options)
            except PluginError as error:
                report.invalid.append(str(error))
    return report


def _report_unused(config: NodeConfig, table: str, report: OptionsReport) -> None:
    kind, _, name = table.partition(".")
    options = config.plugin_options[table]
    known = [point.name for point in installed(_KINDS[kind])]
    if name in known:
        found, why = report.unused, f"that plugin is not selected by {_SELECTED_BY[kind]}"
    else:
        found, why = report.invalid, f"no such plugin is installed.{suggestion(name, known)}"
    text = f"the options of {table} ({', '.join(options) or 'none'}) have no effect: {why}"
    restricts_clients = kind == "frontend" and config.listen_client_urls
    if (
        kind in _PROTECTING_KINDS
        or table == BACKUP
        or (restricts_clients and any(map(options.get, _PROTECTING_OPTIONS)))
    ):
        raise ConfigError(text)
    found.append(text)


async def check_plugins(config: NodeConfig, plugins: Plugins, log: Logger) -> None:
    """Raises the errors that `open_node` would raise for the plugins, their options and their files.

    Observers are not opened: their files would be created, possibly with another owner than the member's.
    """
    order = plugins.order(config.order)
    make_options(order, config.order_options)
    for storage in storage_plugins(config, plugins):
        make_options(storage, config.plugin_options.get(f"storage.{storage.name}", {}))
    for name in config.observers:
        make_options(plugins.load(_KINDS["observer"], str(name)), config.plugin_options.get(f"observer.{name}", {}))
    open_wrappers(config, plugins, log)
    open_services(config, plugins, log)
    if config.tasks:
        optional_part("tasks")(config, plugins, log)
    open_plugins(config, plugins, log)
    async with open_policies(replace(config, observers=()), plugins, log):
        pass
    joins_unlisted = config.initial_cluster_state == AUTO and config.name not in config.initial_peer_urls()
    if order.open_consensus is not None and read_identity(config.data_dir) is None and not joins_unlisted:
        await checked_initial_cluster(config)
    if order.open_consensus is not None and not config.peer_auto_tls:
        initial = [KnownPeer(0, url) for urls in config.initial_peer_urls().values() for url in urls]
        Peers(config, plugins, log, initial if config.clustered else (), listen=False).close()
    if config.listen_client_urls and config.auto_tls:
        with TemporaryDirectory() as folder:  # the TLS options can be checked only with a certificate
            _check_frontend(optional_part("self_signed")(replace(config, data_dir=Path(folder))), plugins)
    elif config.listen_client_urls:
        _check_frontend(config, plugins)


def _check_frontend(config: NodeConfig, plugins: Plugins) -> None:
    for pages in map(plugins.pages, config.pages):
        pages.open(PagesOptions({}, make_options(pages, config.plugin_options.get(f"pages.{pages.name}", {}))))
    plugin = plugins.frontend(config.frontend)
    values = config.plugin_options.get(f"frontend.{plugin.name}", {})
    make_options(plugin, values)
    uses_files = config.client_tls.cert_file and any(
        url.startswith(("https", "unixs")) for url in config.listen_client_urls
    )
    if plugin.check is not None and uses_files:
        # The member may be running, so the certificates are tried on a free port.
        others = {name: value for name, value in values.items() if not name.startswith("listen")}
        plugin.check(FrontendOptions(["https://127.0.0.1:0"], config.client_tls, make_options(plugin, others)))
