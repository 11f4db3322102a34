"""Refuses options of plugins that have no effect, or whose errors opening a node would not report."""

from __future__ import annotations

from typing import Any, Final, NamedTuple

from trimaran.hooks.loader import KINDS, Plugins, installed, make_options
from trimaran.hooks.log import Logger
from trimaran.runtime.base.config import ConfigError, NodeConfig
from trimaran_server.plugins.frontends.selection import selected_frontends
from trimaran_settings.inventory import encrypting_wrappers, has_plain_backup
from trimaran_settings.plain_listeners import WITHOUT_TLS, check_listeners
from trimaran_settings.preflight import is_required_at_start, selected_plugins
from trimaran_settings.syntax import suggestion

_KINDS: Final = {kind.name: kind for kind in KINDS}
#: The setting that selects plugins of each kind.
_SELECTED_BY: Final = {
    "storage": "--storage or --log-storage",
    "wrapper": "--wrappers",
    "order": "--order",
    "transport": "--transports",
    "frontend": "--frontend, with --listen-client-urls",
    "pages": "--pages, with --listen-client-urls",
    "services": "--services",
    "auth": "--auth-token, --auth-passwords or --auth-callers",
    "authorizer": "--authorization",
    "admission": "--admission",
    "observer": "--observers",
    "tasks": "--tasks",
}
#: Only the frontend etcd enforces these.
_PROTECTING_OPTIONS: Final = ("client_cert_allowed_cn", "client_cert_allowed_hostname", "client_crl_file")
_KEY_ADVICE: Final = "create a key with `trimaran encryption add-key FILE`, and set --backup-key-file"


class OptionsReport(NamedTuple):
    """The warnings about a configuration that is accepted, one line each.

    `unused`: settings that are ignored. `doubtful`: values that are followed, but may be mistakes.
    """

    unused: list[str]
    doubtful: tuple[str, ...] = ()

    def log_to(self, log: Logger) -> None:
        for line in self.unused:
            log.warning("not followed", setting=line)
        for line in self.doubtful:
            log.warning("doubtful_setting", reason=line)


def _selected_plugin(config: NodeConfig, plugins: Plugins, table: str) -> Any:
    """The name or declaration of the plugin that gets this table; None if there is none."""
    kind, _, name = table.partition(".")
    return next((each for each in selected_plugins(config, plugins, kind) if getattr(each, "name", each) == name), None)


def selected_declaration(config: NodeConfig, plugins: Plugins, table: str) -> Any:
    """The plugin that gets this table, loaded; None if there is none. Raises PluginError."""
    plugin = _selected_plugin(config, plugins, table)
    return plugins.load(_KINDS[table.partition(".")[0]], plugin) if isinstance(plugin, str) else plugin


def check_options(config: NodeConfig, plugins: Plugins) -> OptionsReport:
    """Find the problems with plugins' options and certificate settings that opening a node does not report.

    Raises ConfigError for a setting without effect, and PluginError for a missing plugin or an invalid option.
    """
    report = OptionsReport(check_listeners(config, plugins))
    for table, options in config.plugin_options.items():
        if _selected_plugin(config, plugins, table) is None:
            report.unused.append(_excuse_unused(config, table))
        elif not is_required_at_start(table):
            make_options(selected_declaration(config, plugins, table), options)
    _check_certificate_rules(config)
    _check_backup_key(config, plugins)
    return report


def _check_backup_key(config: NodeConfig, plugins: Plugins) -> None:
    """Refuse a plain backup if a wrapper encrypts, or might. Backups bypass the wrappers."""
    wrappers = encrypting_wrappers(config, plugins) if has_plain_backup(config) else []
    for each in wrappers:
        if each.encrypts and each.name != "encrypted":  # that one reports its missing key itself
            raise ConfigError(f"the wrapper {each.name} encrypts the data, but the backup has no key: {_KEY_ADVICE}")
        if each.encrypts is None:
            raise ConfigError(
                f"the wrapper {each.name} may encrypt the data, but the backup has no key: {_KEY_ADVICE}. A wrapper that "
                "does not encrypt declares that with encrypts=False"
            )


def _check_certificate_rules(config: NodeConfig) -> None:
    """Refuse certificate rules if another frontend uses TLS: it lacks them, so would accept a revoked certificate."""
    rules = [name for name in _PROTECTING_OPTIONS if config.plugin_options.get("frontend.etcd", {}).get(name)]
    for each in selected_frontends(config):
        if rules and each.name != "etcd" and not all(url.startswith(WITHOUT_TLS) for url in each.urls):
            flag = rules[0].replace("_", "-")
            raise ConfigError(f"--{flag} would have no effect on the frontend {each.name}: remove one of the two")


def _excuse_unused(config: NodeConfig, table: str) -> str:
    """The warning about the table of a plugin that is not selected. Raises ConfigError unless that is harmless."""
    kind, _, name = table.partition(".")
    options = config.plugin_options[table]
    known = [point.name for point in installed(_KINDS[kind])]
    if name in known:
        why = f"that plugin is not selected by {_SELECTED_BY[kind]}. Select it, or remove its options"
    else:
        why = f"no such plugin is installed.{suggestion(name, known)}"
    text = f"the options of {table} ({', '.join(options) or 'none'}) have no effect: {why}"
    # A program may open a server's file without its listeners.
    lacks_listener = kind in ("frontend", "pages") and not selected_frontends(config)
    # The image sets this option with a variable, whichever frontend is selected.
    is_from_image = table == "frontend.etcd" and list(options) == ["health_socket"]
    if not (lacks_listener or is_from_image):
        raise ConfigError(text)
    return text
