"""The file `trimaran.settings`, from which a command can open a closed store as its program last did.

It has the storage, limits and checks, as JSON. It has no listeners, tasks, Python objects or secrets.
"""

from __future__ import annotations

import json
import os
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, NamedTuple

from trimaran.disk.datadir import is_used
from trimaran.disk.fsync import fsync_dir, fsync_file, replace_file
from trimaran.hooks.storage import StorageError
from trimaran.node import ConfigError, NodeConfig
from trimaran_support.secrets import without_secrets

FILE: Final = "trimaran.settings"
_VALUES: Final = ("name", "quota_backend_bytes", "max_request_bytes", "max_txn_ops", "value_cache_bytes")
#: The settings that select plugins, and the kinds of those.
_KINDS: Final = {
    "storage": "storage",
    "log_storage": "storage",
    "wrappers": "wrapper",
    "authorization": "authorizer",
    "admission": "admission",
    "observers": "observer",
    "services": "services",
    "auth_passwords": "auth",
    "auth_callers": "auth",
}


class Record(NamedTuple):
    """`settings` are keywords of `open_node`. The `incomplete` ones lack a plugin that could not be recorded."""

    settings: dict[str, Any]
    incomplete: list[str]
    has_network: bool


def make_record(given: Mapping[str, Any], options: Mapping[str, Mapping[str, Any]], *, has_network: bool) -> Record:
    settings = {name: given[name] for name in _VALUES if given.get(name)}
    tables: dict[str, Mapping[str, Any]] = {}
    incomplete = []
    for name, kind in _KINDS.items():
        if not (value := given.get(name)):
            continue
        plugins = value if isinstance(value, list | tuple) else [value]
        kept = [
            each for each in plugins if isinstance(each, str) and _is_public(kind, options.get(f"{kind}.{each}", {}))
        ]
        if kept:
            settings[name] = ",".join(kept)
        if len(kept) < len(plugins):
            incomplete.append(name)
        tables |= {table: options[table] for each in kept if (table := f"{kind}.{each}") in options}
    return Record(settings | {"plugin_options": tables}, incomplete, has_network)


def _is_public(kind: str, options: Mapping[str, Any]) -> bool:
    """Any URL may contain a token, and any option of a wrapper, except a file's name, may be the key to the data."""
    try:
        plain = json.loads(_encoded(options))
    except (TypeError, ValueError):
        return False
    if kind == "wrapper" and not all(isinstance(each, bool) or os.path.isfile(str(each)) for each in plain.values()):
        return False
    flat = [part for each in plain.values() for part in (each if isinstance(each, list) else [each])]
    return not any(isinstance(each, str) and "://" in each for each in flat) and without_secrets("", plain) == plain


def _encoded(value: Any) -> bytes:
    return json.dumps(value, default=lambda each: str(Path(each).absolute()), indent=2).encode()


def write_record(config: NodeConfig) -> None:
    """For a node that has started. Raises OSError."""
    given = {name: getattr(config, name) for name in (*_VALUES, *_KINDS)}
    record = make_record(given, config.plugin_options, has_network=config.has_network)
    if config.keeps_history or config.auto_compaction_retention:
        record.settings["auto_compaction_retention"] = "0"  # the program's next run applies its retention
    path, content = config.data_dir / FILE, _encoded(record._asdict())
    with suppress(OSError):  # a missing or unreadable file is replaced
        if path.read_bytes() == content:
            os.utime(path)  # a command compares this time with that of the terms of release 0.5
            return
    if is_used(config.data_dir):
        replace_file(path, content)


def void_record(data_dir: Path) -> None:
    """Empty the file, so that no command runs with outdated checks. This works on a full disk. Raises StorageError."""
    try:
        with (data_dir / FILE).open("wb") as file:
            fsync_file(file.fileno())
        fsync_dir(data_dir)
    except OSError as error:
        raise StorageError(f"{data_dir / FILE} is outdated, and cannot be replaced: {error}") from error


def read_record(data_dir: Path) -> Record | None:
    """None if there is none. Raises ConfigError."""
    try:
        if not (content := (data_dir / FILE).read_bytes()):
            raise ValueError("the program could not record its settings")
        found = json.loads(content)
        return Record(dict(found["settings"]), list(found["incomplete"]), bool(found["has_network"]))
    except FileNotFoundError:
        return None
    except (OSError, ValueError, KeyError, TypeError) as error:
        raise ConfigError(f"{data_dir / FILE} cannot be read ({error}): start the store's program once") from error
