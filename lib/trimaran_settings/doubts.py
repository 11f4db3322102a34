"""Warnings about values that are accepted, because configurations rely on them, but may not mean what was intended."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from functools import partial
from typing import Any, Final

from trimaran.runtime.base.config import NodeConfig
from trimaran_settings.config_file import ConfigFile
from trimaran_settings.declared import DeclaredOptions
from trimaran_settings.model import SETTINGS
from trimaran_settings.plugin_options import is_path_option, overlaid
from trimaran_settings.syntax import DIRECTORY, FILE, URLS
from trimaran_support.key_files import exposure
from trimaran_support.locations import has_variable, path_mistake

#: etcd's files have durations in nanoseconds. Less than a millisecond was probably meant in another unit.
_PLAUSIBLE_NS: Final = 1_000_000
_OTHER_LOCATIONS: Final = ("backup_url", "initial_cluster", "log_outputs", "name")
_LITERAL: Final = "has a variable that was not expanded, and is used as written"


def doubts(
    values: Mapping[str, Any], file: ConfigFile | None, keywords: Mapping[str, Any], config: NodeConfig
) -> Iterator[str]:
    """Yield warnings about likely mistakes. `values` are parsed settings; `keywords` are as a program passed them."""
    if file is not None and (misplaced := file.misplaced(values.get("data_dir"))):
        yield misplaced
    yield from file.repeated.values() if file else ()
    yield from _short_durations(file) if file else ()
    for name, setting in SETTINGS.items():
        if (
            name in ("key_file", "peer_key_file", "peer_client_key_file")
            and values.get(name)
            and (reason := exposure(values[name]))
        ):
            yield reason
        is_created = setting.syntax is DIRECTORY or name == "audit_log"
        is_location = setting.syntax in (DIRECTORY, FILE, URLS) or name in _OTHER_LOCATIONS
        if is_location and has_variable(str(values.get(name))):
            yield f"{setting.key} {_LITERAL}"
        elif is_created and values.get(name) and path_mistake(str(values[name])):
            yield f"{setting.key} is used as a local path, but looks like a URL, or has quotes or spaces around it"
    for name, value in _plugin_options(values, file, keywords):
        table, _, option = name.rpartition(".")
        is_own = name.count(".") == 2  # otherwise it is in a nested table
        is_path = partial(DeclaredOptions(config).is_named_as_path, table) if is_own else is_path_option
        if has_variable(str(value)) and (name.endswith("url") or is_path(option, value)):
            yield f"{name} {_LITERAL}"


def _plugin_options(
    values: Mapping[str, Any], file: ConfigFile | None, keywords: Mapping[str, Any]
) -> Iterator[tuple[str, Any]]:
    tables = overlaid(file.plugin_options if file else {}, keywords.get("plugin_options") or {})
    for table, options in tables.items():
        yield from ((f"{table}.{name}", value) for name, value in options.items())
    yield from values.get("plugin_option") or ()


def _short_durations(file: ConfigFile) -> Iterator[str]:
    for key, number in file.values.items():
        if file.is_nanoseconds(key) and 0 < number < _PLAUSIBLE_NS:
            yield f'{file.place(key)}: {key} has no unit, so it means {number} nanoseconds: give one, as in "{number}s"'
