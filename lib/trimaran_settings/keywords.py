"""The settings of an embedded node: keywords, over those of a configuration file. Variables are not read."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple

from trimaran.runtime.base.config import ConfigError, NodeConfig
from trimaran_settings.build import complete, node_config
from trimaran_settings.config_file import ConfigFile, ConfigFileError, read_config_file
from trimaran_settings.doubts import doubts
from trimaran_settings.model import PYTHON_ONLY, SETTINGS
from trimaran_settings.plugin_files import identified
from trimaran_settings.plugin_options import checked_tables, overlaid
from trimaran_settings.syntax import suggestion
from trimaran_support.locations import expand_once


class Resolved(NamedTuple):
    """The result of `resolve`.

    `values` has every setting. `ignored` describes those of etcd's that have no effect here.
    """

    config: NodeConfig
    values: Mapping[str, Any]
    ignored: list[str]
    doubtful: tuple[str, ...]


def check_names(keywords: Mapping[str, Any]) -> None:
    for name in keywords.keys() - SETTINGS.keys() - PYTHON_ONLY:
        raise TypeError(f"unknown setting {name!r}.{suggestion(name, [*SETTINGS, *PYTHON_ONLY])}")


def without_file(keywords: Mapping[str, Any]) -> dict[str, Any]:
    """The keywords, with the present contents of `config_file` and of the plugins' files in place of their paths."""
    return identified(_merged(keywords)[0])


def _merged(keywords: Mapping[str, Any]) -> tuple[dict[str, Any], ConfigFile]:
    given = {name: value for name, value in keywords.items() if value is not None}
    if "config_file" in given:
        try:
            file = read_config_file(Path(expand_once(given.pop("config_file"))), given.get("name"))
            given = {**file.settings(), **given}
        except ConfigFileError as error:
            raise ConfigError(str(error)) from error
    else:
        file = ConfigFile(Path())
        given.setdefault("data_dir", "default.trimaran")  # whatever its name: existing stores are there
    given["plugin_options"] = overlaid(file.plugin_options, checked_tables(given.get("plugin_options", {})))
    return given, file


def resolve(keywords: Mapping[str, Any], *, may_name_code: bool = True) -> Resolved:
    """Turn keywords, and the file that they name, into a node's configuration.

    Raises ConfigError for an invalid value, PluginError for a plugin's file, and TypeError for an unknown keyword.
    `may_name_code` must be False for settings that are not the caller's own.
    """
    check_names(keywords)
    given, file = _merged(keywords)
    given = identified(given) if may_name_code else given
    values = complete({"listen_client_urls": (), **given})
    config = node_config(given["plugin_options"], values, default_peer_urls=())
    return Resolved(config, values, file.ignored(), tuple(doubts(values, file, keywords, config)))
