"""The settings of an embedded node: keywords, over those of a configuration file. Variables are not read."""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping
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

    `values` has every setting, and `given` the names of those that were not omitted. `ignored` describes those of
    etcd's that have no effect here.
    """

    config: NodeConfig
    values: Mapping[str, Any]
    ignored: list[str]
    doubtful: tuple[str, ...]
    given: frozenset[str]


def check_names(keywords: Mapping[str, Any], also: Iterable[str] = ()) -> None:
    """Raises TypeError. `also` has further names that it may suggest."""
    for name in keywords.keys() - SETTINGS.keys() - PYTHON_ONLY:
        raise TypeError(f"unknown setting {name!r}.{suggestion(name, [*SETTINGS, *PYTHON_ONLY, *also])}")


def without_file(keywords: Mapping[str, Any]) -> dict[str, Any]:
    """The keywords, with the present contents of `config_file` and of the plugins' files in place of their paths."""
    return identified(_merged(keywords)[0])


def with_product_file(keywords: Mapping[str, Any], product: Any) -> dict[str, Any]:
    """Add the settings of a second file to keywords whose `config_file` is a member's.

    Raises ConfigError if the files disagree: either order would drop some check or backup in silence.
    """
    given = {name: value for name, value in keywords.items() if value is not None}
    member, members_settings = read_settings(given["config_file"], given.get("name"))
    file, settings = read_settings(product, None)
    settings.pop("data_dir", None)  # the location says where the store is
    shared = (settings.keys() & members_settings.keys()) - given.keys()
    disputed = [SETTINGS[name].key for name in sorted(shared) if settings[name] != members_settings[name]]
    for table in file.plugin_options.keys() & member.plugin_options.keys():
        ours, theirs = file.plugin_options[table], member.plugin_options[table]
        if overlaid(ours, theirs) != overlaid(theirs, ours):
            disputed.append(f"[plugins.{table}]")
    if disputed:
        raise ConfigError(
            f"{file.path} and {member.path} have different values for {', '.join(disputed)}: keep only one"
        )
    tables = overlaid(file.plugin_options, checked_tables(given.get("plugin_options", {})))
    return {**settings, **given, "plugin_options": tables}


def read_settings(path: Any, name: str | None, only: Container[str] | None = None) -> tuple[ConfigFile, dict[str, Any]]:
    """Read a file, and parse its settings: all, or those in `only`. `name` selects a member. Raises ConfigError."""
    try:
        file = read_config_file(Path(expand_once(path)), name, needs_member=only is None)
        return file, file.settings(only)
    except ConfigFileError as error:
        raise ConfigError(str(error)) from error


def _merged(keywords: Mapping[str, Any]) -> tuple[dict[str, Any], ConfigFile]:
    given = {name: value for name, value in keywords.items() if value is not None}
    if "config_file" in given:
        file, settings = read_settings(given.pop("config_file"), given.get("name"))
        given = {**settings, **given}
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
    return Resolved(config, values, file.ignored(), tuple(doubts(values, file, keywords, config)), frozenset(given))
