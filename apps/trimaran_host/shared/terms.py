"""Compares a process's release and settings with the host's, to tell whether and when they should take effect.

Pure. A process's release and settings are called its *terms*, and those of the running host are *in force*. A
*protection* is a backup, an admission check, a required observer, an audit log or access control.

For example, a host runs with a backup. A new worker that adds an audit log gets a new host immediately. One that only
changes the quota waits until the old workers have left. One that omits the backup uses the running host, and never
replaces it, so a script with incomplete settings cannot turn the backup off.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Collection, Mapping
from enum import Enum, auto
from typing import Final, NamedTuple

from trimaran.failures import StartupError
from trimaran_host.shared.releases import series
from trimaran_settings.protections import AUDIT_LOG, BACKUP, BACKUP_KEY, LIMITS, omitted, selection_of, table_of

LOG_SETTINGS: Final = ("log_level", "log_outputs", "log_format")
#: The settings that change neither what a host protects nor what it offers.
_LIMITS_AND_LOGGING: Final = (*LIMITS, "auto_compaction_mode", *LOG_SETTINGS)
PLUGIN_CODE: Final = "the code of the plugins"
#: The entry for a limit that is given with its default. An omitted limit has none, and keeps the store's value.
DEFAULT: Final = "the default"
#: Begins the names of the entries that identify the version of one plugin.
PLUGIN: Final = "plugin "
#: The entries that change when a check or an observer is added, although each also has an entry of its own.
_SUMMARIES: Final = ("admission", "observers", PLUGIN_CODE)
_ENTRIES: Final = {AUDIT_LOG: "observer.audit.file", BACKUP: "tasks.backup.url", BACKUP_KEY: "tasks.backup.key_file"}
#: The endings of a server's settings that a host in its place does not need.
_OF_ONE_RUN: Final = ("_client_urls", "force_new_cluster")
#: Pairs of a digest and a protection that those terms do not provide, although they name it.
Waived = Collection[tuple[str, str]]


def hash_of(text: str) -> str:
    """The entry for a value that may be secret."""
    return f"<hash {hashlib.sha256(text.encode(errors='surrogateescape')).hexdigest()[:12]}>"


def environment_hash(environment: Mapping[str, str]) -> str:
    """Identifies a process's variables, which decide what credentials its host has."""
    return hash_of(repr(sorted(environment.items())))


def is_same(one: str | None, other: str | None) -> bool:
    """Whether two entries match, hashed or not. A secret path is hashed until its file exists."""
    return one in (other, hash_of(repr(other))) or other == hash_of(repr(one))


class StoreConflictError(StartupError):
    """Other processes have the store open with other storage, encryption or access control."""


class Standing(Enum):
    """How a process's terms relate to those in force, which determines when they take effect."""

    IN_FORCE = auto()
    #: They gain a protection, and omit nothing that the host's clients need. They take effect immediately.
    ADDING = auto()
    #: They take effect when no client has the terms in force.
    PENDING = auto()
    #: They omit a protection, so they never replace a running host.
    OMITTING = auto()
    #: The host is a server, or is newer and must step down on its own, because only it can convert the data back.
    YIELDING = auto()


class Terms(NamedTuple):
    """A process's release and settings. `settings` has only the non-default ones, as text without secrets."""

    version: str
    settings: Mapping[str, str]
    is_server: bool = False

    @property
    def digest(self) -> str:
        return hashlib.sha256(json.dumps(self, sort_keys=True).encode()).hexdigest()[:16]

    @property
    def restores(self) -> bool:
        return self.settings.get("tasks.backup.restore") == "true"

    def protections(self, waived: Waived = ()) -> list[str]:
        kinds, digest = (f"{PLUGIN}admission=", f"{PLUGIN}observers="), self.digest
        names = [name.removeprefix(PLUGIN) for name in self.settings if name.startswith(kinds)]
        names += [name for name, entry in _ENTRIES.items() if entry in self.settings]
        return [name for name in names if name != "observers=audit" and (digest, name) not in waived]

    def omits(self, running: Terms, waived: Waived) -> list[str]:
        return omitted(running.protections(waived), self.protections(), self.adds(running, waived))

    def standing(self, running: Terms, waived: Waived) -> Standing:
        if self.digest == running.digest:
            return Standing.IN_FORCE
        if running.is_server or series(running.version) > series(self.version):
            return Standing.YIELDING
        if self.omits(running, waived):
            return Standing.OMITTING
        if self.gains(running, waived) and not self.lacks(running, waived):
            return Standing.ADDING
        return Standing.PENDING

    def gains(self, running: Terms, waived: Waived) -> list[str]:
        """The added protections that replace none of the running host's. A process must not write without them."""
        own = [name for name in self.protections(waived) if not running._serves_with(name)]
        return omitted(own, running.protections(), [each for each in running.protections(waived) if each not in own])

    def lacks(self, running: Terms, waived: Waived) -> list[str]:
        """The host's settings that these terms omit, such as its tasks or listeners. Its clients may rely on those."""
        spare = [*_SUMMARIES, *_LIMITS_AND_LOGGING]
        for name in running.protections():
            is_optional = name.startswith("observers=") and name not in running.protections(waived)
            if name not in self.protections() and not is_optional:  # it is replaced, forgotten, or listed by `omits`
                spare += running._of(name)
        return [name for name in running.settings if name not in self.settings and name not in spare]

    def is_like(self, other: Terms) -> bool:
        """Whether the two differ at most in their limits and their logging."""
        names = {*self.settings, *other.settings} - set(_LIMITS_AND_LOGGING)
        return self.version == other.version and self._agrees(other, names)

    def _serves_with(self, protection: str) -> bool:
        """Whether this is a server with that check or observer. It has no entry for each, only their names in one."""
        setting, plugin = selection_of(protection)
        is_plugin = "=" in protection
        return self.is_server and is_plugin and repr(plugin) in self.settings.get(setting, "").split(",")

    def adds(self, running: Terms, waived: Waived) -> list[str]:
        """List the protections that these terms add to the running host's.

        What the host was given is never new, even if it is waived.
        """
        return [name for name in self.protections(waived) if name not in running.protections()]

    def _agrees(self, other: Terms, names: Collection[str]) -> bool:
        return all(is_same(self.settings.get(name), other.settings.get(name)) for name in names)

    def _of(self, protection: str) -> list[str]:
        table = table_of(protection)
        own = (PLUGIN + protection, PLUGIN + table)
        return [name for name in self.settings if name in own or name.startswith(f"{table}.")]

    def may_replace(self, left: Terms) -> bool:
        """Whether these terms may follow `left`. A restarting server must not lose its policy, backup or peers."""
        needed = [name for name in left.settings if not name.endswith(_OF_ONE_RUN)] if left.is_server else []
        return self._agrees(left, needed)
