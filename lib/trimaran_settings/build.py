"""Turns settings, from any source, into the configuration of a node."""

from __future__ import annotations

import os
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from trimaran.api.learner_policy import LearnerMode, LearnerPolicy
from trimaran.member.base.config import AutoCompactionMode
from trimaran.runtime.base.config import DEFAULT_PEER_URL, ConfigError, NodeConfig
from trimaran_settings.declared import DeclaredOptions
from trimaran_settings.model import BACKUP, SETTINGS
from trimaran_settings.plugin_options import (
    PluginOptions,
    checked_tables,
    each_option,
    with_option,
    with_option_flags,
    with_order_options,
)
from trimaran_settings.syntax import DIRECTORY, MILLISECONDS, parse_retention
from trimaran_settings.targets import DEFAULTS, Field, Option
from trimaran_support.locations import unexpanded_variable


def complete(given: Mapping[str, Any]) -> dict[str, Any]:
    """The parsed value of every setting, with defaults for those that are missing or None. Raises ConfigError."""
    values: dict[str, Any] = {}
    for name, setting in SETTINGS.items():
        value = setting.help.default if given.get(name) is None else given[name]
        try:
            values[name] = None if value is None else setting.syntax.parse(value)
        except ValueError as error:
            raise ConfigError(f"Invalid value for {name}: {error}") from error
    return values


def node_config(
    plugin_options: PluginOptions,
    flags: Mapping[str, Any],
    default_peer_urls: tuple[str, ...] = (DEFAULT_PEER_URL,),
) -> NodeConfig:
    """Build a NodeConfig from `flags` (settings by keyword). Raises ConfigError.

    The member listens on `default_peer_urls` if the settings name no peer URLs for it.
    """
    values = complete(flags)
    _check_paths(values)
    arguments = _fields(values | _computed(values, default_peer_urls))
    arguments["learner_policy"] = _learner_policy(values)
    arguments["keeps_history"] = arguments.get("auto_compaction_retention") == 0
    arguments["keeps_alarm"] = arguments.get("auto_disarm_nospace") is False
    arguments["plugin_options"] = _all_plugin_options(checked_tables(plugin_options), values)
    config = NodeConfig(**arguments)
    _check_backup(values, config)
    return _with_homes_expanded(config)


def _with_homes_expanded(config: NodeConfig) -> NodeConfig:
    def expanded(table: str, name: str, value: Any) -> Any:
        if not (str(value).startswith("~") and DeclaredOptions(config).is_named_as_path(table, name, value)):
            return value
        return os.path.expanduser(value) if isinstance(value, str) else Path(os.path.expanduser(value))

    options = each_option(config.plugin_options, expanded)
    return config if options == config.plugin_options else replace(config, plugin_options=options)


def _fields(values: Mapping[str, Any]) -> dict[str, Any]:
    """The arguments of NodeConfig, from the settings whose target is a field."""
    arguments: dict[str, Any] = {}
    for name, form, _, target in SETTINGS.values():
        if not isinstance(target, Field) or values[name] is None:
            continue
        value = values[name] / 1000 if form is MILLISECONDS else values[name]
        if target.inner:
            value = replace(arguments.get(target.name, getattr(DEFAULTS, target.name)), **{target.inner: value})
        arguments[target.name] = value
    return arguments


def _computed(values: Mapping[str, Any], default_peer_urls: tuple[str, ...]) -> dict[str, Any]:
    """The settings whose value depends on others."""
    own = _own_peer_urls(values)
    observers, listen = values["observers"], values["listen_peer_urls"]
    if values["audit_log"] and "audit" not in observers:
        observers += ("audit",)
    tasks = values["tasks"]
    if values["backup_url"] and "backup" not in tasks:
        tasks += ("backup",)
    if listen is None:
        listen = default_peer_urls if not own or _is_default_cluster(values) else own
    return {
        "data_dir": values["data_dir"] or Path(f"{values['name']}.trimaran"),
        "listen_peer_urls": listen,
        "initial_advertise_peer_urls": values["initial_advertise_peer_urls"] or own or None,
        "auto_compaction_mode": AutoCompactionMode(values["auto_compaction_mode"]),
        "auto_compaction_retention": _retention(values["auto_compaction_retention"], values["auto_compaction_mode"]),
        "transports": by_scheme(values["transports"]),
        "observers": observers,
        "tasks": tasks,
    }


def by_scheme(transports: Any) -> dict[str, Any]:
    return (
        transports if isinstance(transports, dict) else {str(getattr(each, "name", each)): each for each in transports}
    )


def _check_paths(values: Mapping[str, Any]) -> None:
    """Check the paths that the member creates. A file that it only reads is reported when it is missing."""
    for name, setting in SETTINGS.items():
        if values[name] and (setting.syntax is DIRECTORY or name in ("audit_log", "backup_url")):
            path = str(values[name])
            if "://" not in path and (mistake := unexpanded_variable(path)):
                raise ConfigError(f"--{setting.key} is {path!r}, but {mistake}")


def _check_backup(values: Mapping[str, Any], config: NodeConfig) -> None:
    """Reject backup settings that only seem to protect the data: no URL, or one inside the data directory."""
    url = values["backup_url"]
    is_local = url and "://" not in url
    if is_local and Path(os.path.abspath(os.path.expanduser(url))).is_relative_to(os.path.abspath(config.data_dir)):
        raise ConfigError("--backup-url is inside the data directory, so the backup would be lost with the data")
    if url or ("backup" in values["tasks"] and config.plugin_options.get(BACKUP, {}).get("url")):
        return
    for setting in SETTINGS.values():
        if setting.name.startswith("backup_") and values[setting.name] not in (None, "", setting.help.default):
            raise ConfigError(f"--{setting.key} needs --backup-url: the directory or s3:// prefix to back up to")


def _own_peer_urls(values: Mapping[str, Any]) -> tuple[str, ...]:
    """This member's URLs in `--initial-cluster`, unless it has been given some."""
    if values["initial_advertise_peer_urls"] is not None:
        return ()
    members = [part.strip().partition("=") for part in values["initial_cluster"].split(",")]
    return tuple(url for name, _, url in members if name == values["name"] and url)


def _is_default_cluster(values: Mapping[str, Any]) -> bool:
    return bool(values["initial_cluster"] == f"{values['name']}={DEFAULT_PEER_URL}")


def _retention(value: str | float | None, mode: str) -> float | None:
    if value and not isinstance(value, str) and mode != "revision":
        # Read as etcd's hours, a number that was meant as seconds would fill the store.
        number = f"{value:f}".rstrip("0").rstrip(".")
        raise ConfigError(
            f'auto_compaction_retention={number} has no unit: write "{number}s" or "{number}h", or pass a timedelta'
        )
    try:
        return parse_retention(value, revisions=mode == "revision") if isinstance(value, str) else value
    except ValueError as error:
        raise ConfigError(f"--auto-compaction-retention: {error}") from error


def _learner_policy(values: Mapping[str, Any]) -> LearnerPolicy:
    mode = LearnerMode[values["learner_mode"].upper().replace("-", "_")]
    if mode in (LearnerMode.MANUAL, LearnerMode.READ_ONLY):
        return LearnerPolicy(mode)
    return LearnerPolicy(mode, values["learner_promote_lag"], round(values["learner_promote_wait"] * 1000))


def _all_plugin_options(options: PluginOptions, values: Mapping[str, Any]) -> PluginOptions:
    """The tables, with the settings that are options of a plugin. A setting overrides the table."""
    order = getattr(values["order"], "name", values["order"])
    if values["order_option"] and order == "raft":
        raise ConfigError("--order-option is for another --order than raft: did you forget --order postgresql?")
    options = with_order_options(options, order, values["order_option"])
    for name, _, (_, default, _), target in SETTINGS.values():
        if isinstance(target, Option) and values[name] not in (None, default):
            options = with_option(options, f"{target.table}.{target.path or name}", values[name])
    return with_option_flags(options, values["plugin_option"] or ())
