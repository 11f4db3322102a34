"""What `trimaran cluster init --from` has not carried over from its source, and how to keep each of those protections.

Invariant: values come only from the source's record and terms, which have no secrets.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

import tomlkit

from trimaran.api.gotext import escaped
from trimaran.failures import StartupError
from trimaran.node import NodeConfig
from trimaran_backup.errors import ArchiveError
from trimaran_backup.returning import Currency, currency_of
from trimaran_cli.deployment.plan import CONFIG_FILE
from trimaran_cli.deployment.seeding import Source
from trimaran_host.shared.restore_check import is_clustered
from trimaran_host.shared.run_directory import RunDirectory
from trimaran_settings.config_file import CONFIG_DIR
from trimaran_settings.plugin_files import listed
from trimaran_settings.protections import AUDIT_LOG, BACKUP, BACKUP_KEY, name_of, omitted, selection_of, table_of
from trimaran_settings.record import Record, read_protections, selected_protections

_AGAIN = "delete the new directory, and create the cluster again"
_POLICY = "authorization=policy"
#: Every cluster has these, so they replace nothing.
_ALWAYS = (_POLICY, "auth_callers=certificate")


def omission_lines(source: Source, config: NodeConfig, *, has_backup_url: bool) -> Iterator[str]:
    """Yield a line for each setting that is not carried over. `config` is that of a new member."""
    for what, remedy in _omissions(source, config, has_backup_url):
        yield escaped(f"Not carried over: {what}. To keep it, {remedy}")
    yield from map(escaped, _newer_writes(source.path))
    if source.record is None:
        yield "The source has no record of its settings: compare its access control, checks and backup with the cluster's."


def _newer_writes(path: Path) -> Iterator[str]:
    if url := _path(_terms(path), "tasks.backup.url", ""):
        try:
            if not is_clustered(path) and currency_of(path, url) is Currency.BEHIND:
                yield (
                    f"Warning: {path} is behind its backup {url}. To keep any newer writes, "
                    f"{_AGAIN} from the directory that ran last."
                )
        except (ArchiveError, StartupError) as error:
            yield f"Warning: {path} could not be compared with its backup: {error}"


def _omissions(source: Source, config: NodeConfig, has_backup_url: bool) -> Iterator[tuple[str, str]]:
    earlier = read_protections(source.path) if source.path.is_dir() else []
    terms, selected = _terms(source.path), selected_protections(config)
    wrappers = list(map(name_of, listed(config.wrappers)))
    if BACKUP in earlier and not has_backup_url:
        # The URL itself belongs to the source, so an automatic restore from it would not take the cluster's data.
        path = _path(terms, "tasks.backup.url", "")
        in_words = f"{_AGAIN} with a new URL for the backup in --backup-url"
        yield "the backup's location", _again("--backup-url", f"{path}/cluster") if path else in_words
    if BACKUP_KEY in earlier and BACKUP_KEY not in selected and "encrypted" not in wrappers:
        file = _path(terms, "tasks.backup.key_file", "FILE")
        yield "the backup's encryption", _again("--plugin-option", f"tasks.backup.key_file={file}")
    wanted = source.wrappers or ("encrypted",) * (source.keys is not None)
    for name in (each for each in wanted if each not in wrappers):
        what = "encryption at rest" if name == "encrypted" else f"the wrapper {name}"
        yield what, _again("--wrappers", ",".join(dict.fromkeys([*wanted, *wrappers])))
    if _POLICY in earlier:
        yield "the policy file", "add its roles to each member's policy.toml"
    if record := source.record:
        plugins = [name for name in earlier if name not in (BACKUP, BACKUP_KEY)]
        yield from _plugins(record, plugins, selected, config)
    retention = terms.get("auto_compaction_retention", "").strip("'")
    if (retention or (record and "auto_compaction_retention" in record.settings)) and retention != "24h":
        what = f"the history retention ({retention})" if retention else "the history retention"
        yield what, f"change auto-compaction-retention in each {CONFIG_FILE}"
    if quota := terms.get("quota_backend_bytes") or (record and record.settings.get("quota_backend_bytes")):
        yield f"the quota ({quota})", f"set quota-backend-bytes in each {CONFIG_FILE}"


def _plugins(record: Record, earlier: list[str], selected: list[str], config: NodeConfig) -> Iterator[tuple[str, str]]:
    """Yield omitted plugins with their remedies. A flag lists all plugins of its kind: only its last occurrence counts."""
    replaceable = omitted(earlier, selected, [name for name in selected if name not in _ALWAYS])
    for name in (each for each in earlier if each not in selected):
        setting, plugin = selection_of(name)
        flag, recorded = f"--{setting.replace('_', '-')}", record.listed(setting)
        given = [each for each in listed(getattr(config, setting)) if f"{setting}={name_of(each)}" in selected]
        names = ",".join(dict.fromkeys([*recorded, *map(name_of, given), *["audit"] * (name == AUDIT_LOG)]))
        if name == AUDIT_LOG:  # each member needs a file of its own
            yield "the audit log", _again(flag, names, "--plugin-option", f"observer.audit.file={CONFIG_DIR}/audit.log")
        elif plugin in recorded:
            options = record.settings.get("plugin_options", {}).get(table_of(name), {})
            yield name, _again(flag, names, *_option_flags(table_of(name), options))
        elif name in replaceable:  # a Python object, a file, or a plugin with a secret
            yield name, f"{_AGAIN} with its name or .py file in {flag}, and any --plugin-option"


def _option_flags(table: str, options: Mapping[str, Any]) -> Iterator[str]:
    for name, value in options.items():
        if value is not None:
            yield from ("--plugin-option", f"{table}.{name}={value if isinstance(value, str) else _toml(value)}")


def _toml(value: Any) -> str:
    if isinstance(value, Mapping):
        return f"{{{', '.join(f'{_toml(key)} = {_toml(each)}' for key, each in value.items() if each is not None)}}}"
    if isinstance(value, list):
        return f"[{', '.join(map(_toml, value))}]"
    return str(tomlkit.item(value).as_string())


def _again(*flags: str) -> str:
    return f"{_AGAIN} with {shlex.join(flags)}"


def _terms(path: Path) -> Mapping[str, str]:
    """Read the settings of the store's last host. Only a store that was shared has them."""
    with suppress(OSError, StartupError):
        if path.is_dir() and (terms := RunDirectory(path).read_terms()):
            return terms.settings
    return {}


def _path(terms: Mapping[str, str], name: str, placeholder: str) -> str:
    """The recorded path, or else `placeholder`: any other value, such as a URL, is recorded as a hash."""
    return terms[name] if terms.get(name, "").startswith("/") else placeholder
