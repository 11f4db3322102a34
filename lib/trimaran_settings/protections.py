"""Names a store's protections, and tells an omitted one from a changed one. Pure, and quick to import.

A name is the keyword that provides the protection, and for a plugin also its name: `audit_log`, `admission=limits`.
The keyword is its *kind*.
"""

from __future__ import annotations

import shlex
from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from pathlib import Path
from typing import Any, Final

AUDIT_LOG: Final = "audit_log"
BACKUP: Final = "backup_url"
BACKUP_KEY: Final = "backup_key_file"
QUOTA: Final = "quota_backend_bytes"
RETENTION: Final = "auto_compaction_retention"
WHEN_FULL: Final = "auto_compact_when_full"
#: These are not protections: a store keeps their values until a process passes others (limits.py).
LIMITS: Final = (QUOTA, RETENTION, WHEN_FULL)
#: The keywords that select protecting plugins, and the kinds of those plugins.
SETTINGS: Final = {
    "authorization": "authorizer",
    "auth_passwords": "auth",
    "auth_callers": "auth",
    "admission": "admission",
    "observers": "observer",
}
#: The authorizer of a store that has selected none.
DEFAULT_AUTHORIZER: Final = "rbac"
#: For containers without a shell: the names for `trimaran forget`, and the directory for `trimaran backup adopt`.
FORGET_VARIABLE: Final = "TRIMARAN_FORGET"
ADOPT_VARIABLE: Final = "TRIMARAN_ADOPT"
#: Stands for the checks of a store that has no record, such as a restored one.
UNKNOWN_CHECKS: Final = "admission=unknown"


def audit_file(plugin_options: Mapping[str, Mapping[str, Any]]) -> str:
    """The audit log as it was given, or "" if there is none."""
    return str(plugin_options.get("observer.audit", {}).get("file") or "")


def named(setting: str, plugins: Iterable[Any]) -> dict[str, Any]:
    """The plugins that a keyword selects, by their names as protections."""
    found: dict[str, Any] = {}
    for plugin in plugins:
        name = f"{setting}={name_of(plugin)}"
        name = AUDIT_LOG if name == "observers=audit" else name
        namesakes = sum(each.partition("#")[0] == name for each in found)
        found[f"{name}#{namesakes + 1}" if namesakes else name] = plugin
    return {name: each for name, each in found.items() if name != f"authorization={DEFAULT_AUTHORIZER}"}


def name_of(plugin: Any) -> str:
    """Name a plugin. A function's name has its module, so it differs from that of any installed plugin."""
    if isinstance(plugin, str) or hasattr(plugin, "api_version") or hasattr(plugin, "runs_on"):
        return str(getattr(plugin, "name", plugin))
    for wrapper_field in ("authorize", "admit", "record", "func"):
        plugin = getattr(plugin, wrapper_field, plugin)
    plugin = plugin if hasattr(plugin, "__qualname__") else type(plugin)
    return f"{plugin.__module__}.{plugin.__qualname__}"


def selection_of(name: str) -> tuple[str, str]:
    """The keyword that selects a protection's plugin, and the plugin's name."""
    setting, _, plugin = name.partition("#")[0].partition("=")
    return ("observers", "audit") if setting == AUDIT_LOG else (setting, plugin) if plugin else ("tasks", "backup")


def table_of(name: str) -> str:
    """The name of the table that has a protection's options."""
    setting, plugin = selection_of(name)
    return f"{SETTINGS.get(setting, setting)}.{plugin}"


def omitted(earlier: Collection[str], selected: Collection[str], protecting: Collection[str]) -> list[str]:
    """The `earlier` protections that are neither `selected` now, nor each replaced by a new one of the same kind.

    `protecting` are those among the selected that count as protections, which an optional observer does not.
    """
    gone = [name for name in earlier if name not in selected]
    lacking = Counter(map(_kind, gone)) - Counter(_kind(name) for name in protecting if name not in earlier)
    return [name for name in gone if _kind(name) in lacking]


def _kind(name: str) -> str:
    return name.partition("=")[0]


def with_backup_key(names: Iterable[str]) -> list[str]:
    """To forget a backup is to forget its key too."""
    names = list(names)
    if BACKUP in names and BACKUP_KEY not in names:
        names.append(BACKUP_KEY)
    return names


def forgotten_in(environment: Mapping[str, str]) -> list[str]:
    """The protections and limits that a process with these variables may omit."""
    return with_backup_key(environment.get(FORGET_VARIABLE, "").replace(",", " ").split())


def forget_command(data_dir: Path, names: Iterable[str]) -> str:
    return shlex.join(["trimaran", "forget", str(data_dir), *names])
