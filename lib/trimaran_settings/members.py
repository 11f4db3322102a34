"""One file for a whole cluster: a table [members.NAME] for each member, with the settings that differ.

`peer-urls` and `client-urls` set both the advertised URLs and those to listen on. In all text, `{name}` stands for the
member's name.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final

from trimaran.runtime.base.config import ConfigError
from trimaran_settings.model import SETTINGS
from trimaran_settings.plugin_options import overlaid
from trimaran_settings.syntax import URLS, suggestion

_ADVERTISED: Final = "initial-advertise-peer-urls"
_SHORT_FORMS: Final = {
    "peer-urls": (_ADVERTISED, "listen-peer-urls"),
    "client-urls": ("advertise-client-urls", "listen-client-urls"),
}


def member_settings(common: Mapping[str, Any], members: Any, name: str | None) -> dict[str, Any]:
    """The settings of the member `name`, by key. Raises ConfigError."""
    if not isinstance(members, dict) or not all(isinstance(table, dict) for table in members.values()):
        raise ConfigError("members must have one table for each member: [members.NAME]")
    name = name or common.get("name")
    if not isinstance(name, str) or name not in members:
        problem = "choose one with --name" if name is None else f"it has no member named {name!r}"
        raise ConfigError(f"it describes the members {', '.join(members)}; {problem}")
    each = {member: _settings(common, member, table) for member, table in members.items()}
    _check_distinct(each)
    initial = [f"{member}={url}" for member, settings in each.items() for url in _peer_urls(member, settings)]
    if not any(key.startswith("discovery-") for key in each[name]) and initial:
        if missing := [member for member, settings in each.items() if _ADVERTISED not in settings]:
            raise ConfigError(f"[members.{missing[0]}] has no peer-urls")
        each[name].setdefault("initial-cluster", ",".join(initial))
    return each[name]


def _settings(common: Mapping[str, Any], name: str, table: Mapping[str, Any]) -> dict[str, Any]:
    own = {key.replace("_", "-"): value for key, value in table.items()}
    known = [*(setting.key for setting in SETTINGS.values()), *_SHORT_FORMS, "plugins"]
    for key in own.keys() - known:
        raise ConfigError(f'[members.{name}] has the unknown setting "{key}".{suggestion(key, known)}')
    settings = overlaid(common, own)
    for key, value in settings.items():
        if key.endswith(("-dir", "-file", "-log")) and (
            found := re.search(r"\{(?!(name|config_dir)\})\w+\}", str(value))
        ):
            raise ConfigError(f"{key} has {found[0]}, but the only placeholders are {{name}} and {{config_dir}}")
    for short, keys in _SHORT_FORMS.items():
        if short in settings:
            settings = dict.fromkeys(keys, settings.pop(short)) | settings
    return {key: substituted(value, "{name}", name) for key, value in settings.items()} | {"name": name}


def _check_distinct(each: Mapping[str, Mapping[str, Any]]) -> None:
    owners: dict[str, str] = {}
    for name, settings in each.items():
        for url in _peer_urls(name, settings):
            address = url.partition("://")[2].rpartition("@")[2]
            if owners.setdefault(address, name) != name:
                raise ConfigError(f"the members {owners[address]} and {name} have the same peer address, {address}")


def substituted(value: Any, placeholder: str, text: str) -> Any:
    if isinstance(value, dict):
        return {key: substituted(each, placeholder, text) for key, each in value.items()}
    if isinstance(value, list):
        return [substituted(each, placeholder, text) for each in value]
    return value.replace(placeholder, text) if isinstance(value, str) else value


def _peer_urls(name: str, settings: Mapping[str, Any]) -> tuple[str, ...]:
    try:
        return tuple(URLS.parse(settings.get(_ADVERTISED, "")))
    except ValueError as error:
        raise ConfigError(f"peer-urls of [members.{name}]: {error}") from error
