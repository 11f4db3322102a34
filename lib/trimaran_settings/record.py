"""The file `trimaran.settings`, from which a command can open a closed store as its program did.

It has the storage, limits and checks, as JSON. It has no listeners, tasks, secrets, or plugins that are not installed.
Invariant: a protection (protections.py) leaves it only if another of its kind replaces it, or through `forget`.
"""

from __future__ import annotations

import json
import os
from collections.abc import Collection, Mapping
from contextlib import suppress
from copy import deepcopy
from pathlib import Path
from typing import Any, Final, NamedTuple

from trimaran.disk.datadir import is_used
from trimaran.disk.fsync import fsync_dir, fsync_file, replace_file
from trimaran.file_status import exists, is_dir, is_file, seems
from trimaran.hooks.loader import GivenName
from trimaran.hooks.option_fields import reference_in
from trimaran.hooks.storage import StorageError
from trimaran.runtime.base.config import ConfigError, NodeConfig
from trimaran_settings import protections
from trimaran_settings.backup_mark import BEGAN_EMPTY, HAD_BACKUP
from trimaran_settings.declared import DeclaredOptions
from trimaran_settings.limits import Limits, parse_limits
from trimaran_settings.model import PLUGIN_KINDS
from trimaran_settings.plugin_files import listed
from trimaran_settings.plugin_options import PluginOptions
from trimaran_settings.protections import (
    BACKUP,
    BACKUP_KEY,
    QUOTA,
    RETENTION,
    UNKNOWN_CHECKS,
    named,
    selection_of,
    table_of,
)
from trimaran_settings.targets import DEFAULTS
from trimaran_support.secrets import without_secrets

FILE: Final = "trimaran.settings"
_VALUES: Final = ("name", "quota_backend_bytes", "max_request_bytes", "max_txn_ops", "value_cache_bytes")
#: The recorded settings that select plugins, and the kinds of those.
_KINDS: Final = {
    name: PLUGIN_KINDS[name] for name in ("storage", "log_storage", "wrappers", "services", *protections.SETTINGS)
}
_KEYS: Final = {*_VALUES, *_KINDS, "plugin_options", "auto_compaction_retention"}
#: Replaces the first byte of a record that could not be updated.
_OUTDATED: Final = b"!"


class Record(NamedTuple):
    """A store's recorded keywords of `open_node`. The `incomplete` ones lack a plugin that could not be recorded."""

    settings: dict[str, Any]
    incomplete: list[str]
    has_network: bool
    protections: list[str]
    limits: Limits = Limits()

    def listed(self, setting: str) -> list[str]:
        return [name for name in self.settings.get(setting, "").split(",") if name]

    def with_protections(self, names: list[str]) -> Record:
        """Note which of these protections the record lacks.

        A missing required observer blocks writes, as a missing admission check does.
        """
        missing = {setting for setting, plugin in map(selection_of, names) if plugin not in self.listed(setting)}
        missing = {"admission" if each == "observers" else each for each in missing} & protections.SETTINGS.keys()
        others = [each for each in self.incomplete if each not in protections.SETTINGS]
        return self._replace(incomplete=[*others, *sorted(missing)], protections=names)

    def with_limits(self, limits: Limits) -> Record:
        others = {name: value for name, value in self.settings.items() if name not in (QUOTA, RETENTION)}
        return self._replace(settings=others | limits.for_commands(), limits=limits)

    def as_json(self) -> dict[str, Any]:
        return self._asdict() | {"limits": self.limits.as_json()}


#: What a command assumes of a store without a record: it may have any check, and may need all of its history.
UNRECORDED: Final = Record({RETENTION: "0"}, ["admission"], has_network=False, protections=[UNKNOWN_CHECKS])


def make_record(given: Mapping[str, Any], options: PluginOptions, *, has_network: bool) -> Record:
    declared = DeclaredOptions(DEFAULTS)
    settings = {name: given[name] for name in _VALUES if given.get(name)}
    tables: dict[str, Mapping[str, Any]] = {}
    incomplete = []
    for name, kind in _KINDS.items():
        plugins = listed(given.get(name))
        names = [each for each in plugins if isinstance(each, str) and not isinstance(each, GivenName)]
        kept = [each for each in names if _is_public(f"{kind}.{each}", options, declared)]
        if kept:
            settings[name] = ",".join(kept)
        if len(kept) < len(plugins):
            incomplete.append(name)
        tables |= {table: options[table] for each in kept if (table := f"{kind}.{each}") in options}
    return Record(settings | {"plugin_options": tables}, incomplete, has_network, [])


def selected_protections(config: NodeConfig) -> list[str]:
    """List the protections in `config`, with all observers, because only an open one says whether it is required."""
    names = [name for setting in protections.SETTINGS for name in named(setting, listed(getattr(config, setting)))]
    options = config.plugin_options.get("tasks.backup", {})
    has_key = bool(options.get("key_file") or options.get("key-file"))
    return names + ([BACKUP, *[BACKUP_KEY] * has_key] if "backup" in config.tasks else [])


def _is_public(table: str, options: PluginOptions, declared: DeclaredOptions) -> bool:
    """Whether a plugin's options may be recorded.

    Unless its field says otherwise, any URL may contain a token, and a wrapper's option that is not a file may be a key.
    """
    try:
        plain = json.loads(_encoded(options.get(table, {})))
    except (TypeError, ValueError):
        return False
    if any(reference_in(value) or declared.is_secret(table, name) for name, value in plain.items()):
        return False
    plain = {name: value for name, value in plain.items() if declared.is_secret(table, name) is None}
    if table.startswith("wrapper.") and not all(
        isinstance(each, bool) or seems(is_file, str(each)) for each in plain.values()
    ):
        return False
    flat = [part for each in plain.values() for part in (each if isinstance(each, list) else [each])]
    return not any(isinstance(each, str) and "://" in each for each in flat) and without_secrets("", plain) == plain


def _encoded(value: Any) -> bytes:
    return json.dumps(value, default=lambda each: str(Path(each).absolute()), indent=2).encode()


def _path(data_dir: Path) -> Path:
    """Locate the record. A member without stores of its own, as over PostgreSQL, leaves its data directory unused."""
    return data_dir / FILE if is_used(data_dir) else data_dir / "trimaran.run" / FILE


def with_recorded_limits(config: NodeConfig, given: Collection[str]) -> NodeConfig:
    """Use the store's last values for the limits that are not among the `given` keywords. Raises ConfigError."""
    record = _read(config.data_dir, may_be_outdated=True)
    return record.limits.taking(given, Limits.of(config)).applied_to(config) if record else config


def update_limits(config: NodeConfig) -> None:
    """For a server, which writes no record, but may run on a program's directory. Raises ConfigError, or OSError."""
    record = _read(config.data_dir, may_be_outdated=True)
    if record and record.limits != Limits.of(config):
        _rewrite(config.data_dir, record.with_limits(Limits.of(config)))


def write_record(config: NodeConfig, protecting: list[str]) -> None:
    """Record the settings of a node that has started. Raises OSError."""
    given = {name: getattr(config, name) for name in (*_VALUES, *_KINDS)}
    record = make_record(given, config.plugin_options, has_network=config.has_network)
    record = record.with_protections(protecting).with_limits(Limits.of(config))
    path, content = _path(config.data_dir), _encoded(record.as_json())
    with suppress(OSError):  # a missing or unreadable file is replaced
        if path.read_bytes() == content:
            return
    if is_dir(path.parent):
        replace_file(path, content)


def _select(record: Record, setting: str, plugins: list[str]) -> None:
    record.settings.pop(setting, None)
    record.settings.update({setting: ",".join(plugins)} if plugins else {})


def without(record: Record, names: Collection[str]) -> Record:
    """A record that selects none of these plugins. Its list of protections is unchanged."""
    record = record._replace(settings=deepcopy(record.settings))
    for name in names:
        setting, plugin = selection_of(name)
        _select(record, setting, [each for each in record.listed(setting) if each != plugin])
        record.settings.get("plugin_options", {}).pop(table_of(name), None)
    return record


def forget(data_dir: Path, names: Collection[str]) -> None:
    """Remove these protections from the store's record, and reset these limits. Raises ConfigError, or OSError."""
    record = _read(data_dir, may_be_outdated=True)
    if record is None:
        if BACKUP in names:  # a server's store has only the marks
            for mark in (BEGAN_EMPTY, HAD_BACKUP):
                (data_dir / mark).unlink(missing_ok=True)
        if UNKNOWN_CHECKS in names:
            content = _encoded(UNRECORDED.with_protections([]).as_json())
            replace_file(_path(data_dir), content, like=data_dir / "format", may_change_owner=True)
        return
    record = without(record, [name for name in names if name not in protections.LIMITS])
    record = record.with_protections([name for name in record.protections if name not in names])
    if not set(names).isdisjoint(protections.LIMITS):
        record = record.with_limits(record.limits.taking(names, Limits()))
    _rewrite(data_dir, record)


def _rewrite(data_dir: Path, record: Record) -> None:
    """Replace an existing record. An outdated one stays outdated."""
    path, content = _path(data_dir), _encoded(record.as_json())
    if path.read_bytes().startswith(_OUTDATED):
        content = _OUTDATED + content[1:]
    replace_file(path, content, like=path, may_change_owner=True)


def void_record(data_dir: Path) -> None:
    """Mark the file, so that no command runs with outdated checks. This works on a full disk. Raises StorageError."""
    path = _path(data_dir)
    try:
        with open(os.open(path, os.O_WRONLY | os.O_CREAT, 0o600), "wb", buffering=0) as file:
            try:
                file.write(_OUTDATED)
            except OSError:  # some file systems need space even to overwrite a byte
                file.truncate(0)
            fsync_file(file.fileno())
        fsync_dir(path.parent)
    except OSError as error:
        raise StorageError(f"{path} is outdated, and cannot be replaced: {error}") from error


def read_record(data_dir: Path) -> Record | None:
    """Read the store's recorded settings; None if there are none. Raises ConfigError."""
    return _read(data_dir, may_be_outdated=False)


def read_protections(data_dir: Path) -> list[str]:
    """Raises ConfigError, OSError."""
    record = _read(data_dir, may_be_outdated=True)
    return record.protections if record else [BACKUP] * exists(data_dir / HAD_BACKUP)


def read_required(data_dir: Path) -> list[str]:
    """The protections without which no node starts here. A server records none. Raises ConfigError."""
    record = _read(data_dir, may_be_outdated=True)
    return record.protections if record else []


def read_forgettable(data_dir: Path) -> list[str]:
    """The names for which `forget` has an effect. Raises ConfigError, OSError."""
    record = _read(data_dir, may_be_outdated=True)
    if record is None:
        return [*read_protections(data_dir), *[UNKNOWN_CHECKS] * is_used(data_dir)]
    return [*record.protections, *record.limits.keywords()]


def _read(data_dir: Path, *, may_be_outdated: bool) -> Record | None:
    path = data_dir / FILE
    try:
        content = (path := _path(data_dir)).read_bytes()
        if content.startswith(_OUTDATED) and not may_be_outdated:
            raise ConfigError(f"{path} is outdated, as its program could not record it: start the store's program once")
        if content == _OUTDATED:  # nothing has ever been recorded
            return None
        found = json.loads(b"{" + content[1:] if content.startswith(_OUTDATED) else content)
        record = Record(dict(found["settings"]), list(found["incomplete"]), bool(found["has_network"]), [])
        _check_harmless(record.settings)
        record = record._replace(limits=parse_limits(found))
        names = list(map(str, found["protections"])) if "protections" in found else _implied_protections(record)
        # Release 0.6 forgot a backup by deleting its mark, and left the record as it was.
        has_mark = "limits" in found or exists(data_dir / HAD_BACKUP) or not is_used(data_dir)
        return record._replace(protections=[name for name in names if has_mark or name not in (BACKUP, BACKUP_KEY)])
    except (FileNotFoundError, NotADirectoryError):
        return None
    except ConfigError:
        raise
    except (OSError, ValueError, KeyError, TypeError, AttributeError) as error:
        raise ConfigError(
            f"{path} cannot be read ({error}), so the store's protections are unknown. A full disk can cause that. "
            "Delete it, and start the store's program with all its settings"
        ) from error


def _check_harmless(settings: Mapping[str, Any]) -> None:
    """Reject a record that could make a command read other files or variables: it may come from elsewhere."""
    values = (value for table in settings.get("plugin_options", {}).values() for value in table.values())
    if settings.keys() - _KEYS or any(map(reference_in, values)):
        raise ValueError("it has a setting that is never recorded")


def _implied_protections(record: Record) -> list[str]:
    """Infer the protections of a 0.6 record, which names no Python object, nor which observers are required."""
    names = [name for setting in protections.SETTINGS for name in named(setting, record.listed(setting))]
    unnamed = [f"{each}=unnamed" for each in record.incomplete if each in protections.SETTINGS and each != "observers"]
    return [*names, *unnamed, BACKUP]
