"""How the terms of releases 0.5 and 0.6 differ. Their clients and hosts may run beside those of this release, as may 0.7's.

Release 0.5 accepts only its own terms, starts no successor, and writes no record for commands. Neither release lists its
plugins in its terms, or replaces a newer host.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

#: The version in every launch request, and in the outer fields of `terms`. Release 0.5 accepts no other.
PROTOCOL: Final = "0.5.0"
#: The releases to which a host hands its store back, and their cluster versions.
CLUSTER_VERSIONS: Final = {
    PROTOCOL: (3, 7, 5),
    "0.6.0": (3, 7, 6),
    "0.6.1": (3, 7, 6),
    "0.7.0": (3, 7, 6),
    "0.8.0": (3, 7, 6),
}
#: The digest of all clients of 0.5. They depend on whichever settings are in force.
NO_DIGEST: Final = ""
_NEW_IN_0_6: Final = ("log_level", "log_outputs", "log_format", "the code of the plugins")
_DEFAULTS_OF_0_5: Final = {"auto_compaction_retention": "'0'", "auto_disarm_nospace": "False"}


def series(version: str) -> list[int]:
    """Releases that differ only in their third number can open each other's data."""
    return [int(number) for number in re.findall("[0-9]+", version)[:2]]


def is_0_5(version: str) -> bool:
    return series(version) == series(PROTOCOL)


def as_stated_by(version: str, settings: Mapping[str, str], *, is_server: bool) -> dict[str, str]:
    """The same settings in the terms of an earlier release."""
    if series(version) >= [0, 7]:
        return dict(settings)
    known = {name: text for name, text in settings.items() if not name.startswith("plugin ")}
    if not is_0_5(version):
        return known
    given = known.items() - (set() if is_server else _DEFAULTS_OF_0_5.items())
    return {name: text for name, text in given if name not in _NEW_IN_0_6}


def checks_and_observers(settings: Mapping[str, str]) -> list[str]:
    """Name the admission checks and observers as protections. Several Python objects may be hidden in one hash."""
    lists = {name: re.findall("[^',]+", settings.get(name, "empty")) for name in ("admission", "observers")}
    names = [(name, "unnamed" if "<hash" in each else each) for name, parts in lists.items() for each in parts]
    return [f"{name}={each}" for name, each in names if each != "empty"]


def listening_ports(settings: Mapping[str, str]) -> list[str] | None:
    """Infer a host's unrecorded ports from its settings, except an initial cluster's. None if a hash hides them."""
    urls = "".join(text for name, text in settings.items() if "listen_" in name)
    return None if "<hash" in urls else re.findall(r"([^:/']+)/?'", urls)


def omits_backup_mark(version: str, settings: Mapping[str, str]) -> bool:
    """Whether a server with these terms has run a backup without leaving its mark (trimaran_settings/backup_mark.py)."""
    return series(version) < [0, 7] and "tasks.backup.url" in settings


def outdates_record(version: str, terms: Path, record: Path) -> bool:
    return is_0_5(version) and record.exists() and terms.stat().st_mtime > record.stat().st_mtime


def parsed(settings: Mapping[str, str]) -> tuple[dict[str, Any], dict[str, dict[str, Any]]]:
    """The keywords and plugin options of a store without a record. A hash or a function becomes an opaque object."""
    given: dict[str, Any] = {}
    options: dict[str, dict[str, Any]] = {}
    for name, text in as_stated_by(PROTOCOL, settings, is_server=True).items():
        table, _, option = name.rpartition(".")
        (options.setdefault(table, {}) if table else given)[option] = _value(text)
    named = given.get("observers", ())
    named = named.split(",") if isinstance(named, str) else named if isinstance(named, tuple) else []
    given["observers"] = list(dict.fromkeys([*named, *(["audit"] if "observer.audit" in options else [])]))
    return given, options


def _value(text: str) -> Any:
    try:
        return text if text.startswith("/") else ast.literal_eval(text)
    except (ValueError, SyntaxError):
        return object()
