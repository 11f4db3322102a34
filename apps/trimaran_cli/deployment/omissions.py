"""Compares the source of `trimaran cluster init --from` with the new cluster, before anything is written.

A protection that the cluster would lack is refused if a flag can keep it. Everything else that is left behind is listed.
Invariant: values come only from the source's record and terms, which have no secrets.
"""

from __future__ import annotations

import shlex
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

import tomlkit

from trimaran.api.gotext import escaped
from trimaran.failures import StartupError
from trimaran.file_status import is_dir
from trimaran.node import NodeConfig
from trimaran.runtime.storage.repair_files import is_clustered
from trimaran_backup import tenure
from trimaran_backup.errors import ArchiveError
from trimaran_backup.returning import Currency, currency_of
from trimaran_cli.deployment.plan import CONFIG_FILE
from trimaran_cli.deployment.seeding import Source
from trimaran_host.shared.run_directory import RunDirectory
from trimaran_settings.config_file import CONFIG_DIR
from trimaran_settings.plugin_files import listed, loader_for
from trimaran_settings.protections import (
    AUDIT_LOG,
    BACKUP,
    BACKUP_KEY,
    SETTINGS,
    forget_command,
    name_of,
    named,
    omitted,
    selection_of,
    table_of,
)
from trimaran_settings.record import Record, read_protections, selected_protections
from trimaran_tools.plaintext import require_encrypted
from trimaran_tools.snapshot_file import RestoreError

_AGAIN = "delete the new directory, and create the cluster again"
_POLICY = "authorization=policy"
#: Every cluster has these, so they replace nothing.
_ALWAYS = (_POLICY, "auth_callers=certificate")
_BACKUP_TIMES = ("tasks.backup.interval", "tasks.backup.retention", "tasks.backup.snapshot_interval")
#: The settings that have a line of their own, or that mean nothing to a cluster.
_NOT_OTHER = {
    *("name", "storage", "wrappers", "tasks", "auto_compaction_retention", "quota_backend_bytes"),
    *SETTINGS,
}


class _Omission(NamedTuple):
    """Something that the cluster lacks, and the flags that keep it. A `protection`, given by name, is refused."""

    what: str
    flags: str
    protection: str = ""


def require_carried_over(
    source: Source, config: NodeConfig, backup_url: str | None, given: Collection[str], *, plaintext: bool
) -> list[str]:
    """Raise RestoreError if the cluster would lack writes or protections. Returns a line for each other omission.

    `config` is that of a new member, and `backup_url` the user's flag. `given` are the keywords of --config-file.
    """
    terms = _terms(source.path)
    _require_current(source, terms)
    if not plaintext and source.is_encrypted():
        require_encrypted(config, loader_for(config), source.path, "add `encrypted` to --wrappers, or pass --plaintext")
    earlier = read_protections(source.path) if is_dir(source.path) else []
    omissions = list(_backup(earlier, terms, config, backup_url))
    if source.record:
        omissions += _plugins(source.record, earlier, config)
    if refused := [each for each in omissions if each.protection]:
        raise RestoreError(_refusal(source.path, refused))
    omissions += _storage(source, config)
    left = [(each.what, f"{_AGAIN} with {each.flags}") for each in omissions]
    left += _settings(source.record, earlier, terms, config, given)
    lines = [f"Not carried over: {what}. To keep it, {remedy}" for what, remedy in left]
    if source.record is None:
        lines.append(
            "The source has no record of its settings: compare its access control, checks, tasks and backup with the cluster's."
        )
    return list(map(escaped, lines))


def _refusal(path: Path, refused: list[_Omission]) -> str:
    lines = [f"it would lack protections that {path} has:"]
    lines += [f"  {each.what}: pass {each.flags}" for each in refused]
    lines.append(f"To go without them, first run: {forget_command(path, [each.protection for each in refused])}")
    return "\n".join(map(escaped, lines))


def _require_current(source: Source, terms: Mapping[str, str]) -> None:
    """Another directory may have taken over the backup, and have newer writes.

    A member of a cluster gets its data from the others, so its own claim says nothing.
    """
    path = source.path
    if not is_dir(path) or is_clustered(path):
        return
    recorded = tenure.read_tenure(path)
    url = recorded.url if recorded else ""
    has_claimed = recorded is not None and recorded.claim > 0
    is_restored = recorded is not None and recorded.source is not None
    if source.record is not None and BACKUP in source.record.protections:
        anyway = f"To copy it as it is, first run: {forget_command(path, [BACKUP])}"
    elif (has_claimed and source.record is None) or (url and (has_claimed or is_restored)):  # a server's backup
        anyway = f"To copy it as it is, first move {path / tenure.FILE} away"
    else:
        return
    if not (url := url or _path(terms, "tasks.backup.url", "")):
        retry = "Open the store once with its backup_url, and try again"
        raise RestoreError(
            f"{path} cannot be compared with its backup, whose URL it does not record. {retry}. {anyway}"
        )
    try:
        is_behind = currency_of(path, url) is Currency.BEHIND
    except (ArchiveError, StartupError) as error:
        raise RestoreError(f"{path} cannot be compared with its backup ({error}). {anyway}") from error
    if is_behind:
        raise RestoreError(f"{path} is behind its backup {url}: use the directory that ran last. {anyway}")


def _backup(earlier: list[str], terms: Mapping[str, str], config: NodeConfig, url: str | None) -> Iterator[_Omission]:
    selected = selected_protections(config)
    if BACKUP in earlier and not url:
        # The URL itself belongs to the source, so an automatic restore from it would not take the cluster's data.
        path = _path(terms, "tasks.backup.url", "")
        flags = shlex.join(["--backup-url", f"{path}/cluster"]) if path else "a new URL for the backup in --backup-url"
        if BACKUP in selected:
            yield _Omission("the backup's location", flags)
        else:
            yield _Omission("the backup", f"{flags}, and not --no-backup", BACKUP)
    is_encrypted = BACKUP_KEY in selected or "encrypted" in map(name_of, listed(config.wrappers))
    if BACKUP_KEY in earlier and BACKUP in selected and not is_encrypted:
        file = _path(terms, "tasks.backup.key_file", "FILE")
        flags = shlex.join(["--plugin-option", f"tasks.backup.key_file={file}"])
        yield _Omission("the backup's encryption", flags, BACKUP_KEY)


def _plugins(record: Record, protections: list[str], config: NodeConfig) -> Iterator[_Omission]:
    """The plugins that the cluster lacks, or has without their options. A new one may replace one of its kind."""
    earlier = [name for name in protections if name not in (BACKUP, BACKUP_KEY, *_ALWAYS)]
    selected = selected_protections(config)
    unreplaced = omitted(earlier, selected, [name for name in selected if name not in _ALWAYS])
    optional = [name for name in named("observers", record.listed("observers")) if name not in earlier]
    for name in (*earlier, *optional):
        options = record.settings.get("plugin_options", {}).get(table_of(name), {})
        if name not in selected:
            what = "the audit log" if name == AUDIT_LOG else name
            yield _Omission(what, _selecting_flags(name, options, record, config), name if name in unreplaced else "")
            continue
        given = {option.replace("-", "_") for option in config.plugin_options.get(table_of(name), {})}
        lacking = {option: value for option, value in options.items() if option.replace("-", "_") not in given}
        if flags := shlex.join(_option_flags(table_of(name), lacking)):
            # Without any of its options, a check may accept everything.
            is_refused = name in earlier and not given
            yield _Omission(f"the options of {name}", flags, name if is_refused else "")


def _selecting_flags(name: str, options: Mapping[str, Any], record: Record, config: NodeConfig) -> str:
    """The flags that add a plugin. They list all plugins of its kind, because only a flag's last occurrence counts."""
    setting, plugin = selection_of(name)
    flag = f"--{setting.replace('_', '-')}"
    plugins = record.listed(setting)
    if name == AUDIT_LOG:
        plugins.append(plugin)
        options = {**options, "file": f"{CONFIG_DIR}/audit.log"}  # each member needs a file of its own
    if plugin not in plugins:  # a Python object, a file, or a plugin with a secret
        return f"its name or .py file in {flag}, and any --plugin-option"
    selected = selected_protections(config)
    plugins += [name_of(each) for each in listed(getattr(config, setting)) if f"{setting}={name_of(each)}" in selected]
    return shlex.join([flag, ",".join(dict.fromkeys(plugins)), *_option_flags(table_of(name), options)])


def _storage(source: Source, config: NodeConfig) -> Iterator[_Omission]:
    if source.storage and source.storage != name_of(config.storage):
        yield _Omission(f"the storage backend {source.storage}", shlex.join(["--storage", source.storage]))
    wanted = [*source.wrappers, *(source.record.listed("wrappers") if source.record else ())]
    wrappers = list(map(name_of, listed(config.wrappers)))
    flags = shlex.join(["--wrappers", ",".join(dict.fromkeys([*wanted, *wrappers]))])
    for name in dict.fromkeys(wanted):
        if name not in wrappers:
            yield _Omission(f"the wrapper {name}", flags)


def _settings(
    record: Record | None, earlier: list[str], terms: Mapping[str, str], config: NodeConfig, given: Collection[str]
) -> Iterator[tuple[str, str]]:
    """What has no flag, and how to keep it."""
    recorded = {name: value for name, value in (record.settings if record else {}).items() if name not in given}
    terms = {name: value for name, value in terms.items() if name.replace("tasks.backup.", "backup_") not in given}
    if _POLICY in earlier and "policy_file" not in given:
        yield "the policy file", "add its roles to each member's policy.toml"
    if tasks := terms.get("tasks", "").replace("'", ""):
        yield f"the tasks ({tasks})", f"set tasks in each {CONFIG_FILE}"
    retention = terms.get("auto_compaction_retention", "").strip("'")
    if (retention or "auto_compaction_retention" in recorded) and retention != "24h":
        what = f"the history retention ({retention})" if retention else "the history retention"
        yield what, f"change auto-compaction-retention in each {CONFIG_FILE}"
    if quota := terms.get("quota_backend_bytes") or recorded.get("quota_backend_bytes"):
        yield f"the quota ({quota})", f"set quota-backend-bytes in each {CONFIG_FILE}"
    for name in _other_settings(recorded, terms, config):
        yield f"the setting {name}", f"set it in each {CONFIG_FILE}"


def _other_settings(recorded: Mapping[str, Any], terms: Mapping[str, str], config: NodeConfig) -> list[str]:
    """The terms have the settings that are not defaults, but only a shared store has terms."""
    names = [name for name in terms if name.isidentifier() or name.startswith(_BACKUP_TIMES)]
    names += [name for name in recorded if name != "plugin_options"]
    others = [name for name in dict.fromkeys(names) if name not in _NOT_OTHER]
    return [name for name in others if name not in recorded or recorded[name] != _recordable(config, name)]


def _recordable(config: NodeConfig, name: str) -> Any:
    value = getattr(config, name)
    return value if isinstance(value, int) else ",".join(map(name_of, listed(value)))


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


def _terms(path: Path) -> Mapping[str, str]:
    """Read the settings of the store's last host. Only a store that was shared has them."""
    with suppress(OSError, StartupError):
        if is_dir(path) and (terms := RunDirectory(path).read_terms()):
            return terms.settings
    return {}


def _path(terms: Mapping[str, str], name: str, placeholder: str) -> str:
    """The recorded path, or else `placeholder`: any other value, such as a URL, is recorded as a hash."""
    return terms[name] if terms.get(name, "").startswith("/") else placeholder
