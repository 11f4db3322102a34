"""Compares a process's release and settings with the host's, to tell whether and when they should take effect.

Pure. A process's release and settings are called its *terms*, and those of the running host are *in force*. A
*protection* is a backup, an admission check, a required observer or an audit log.

For example, a host runs with a backup. A new worker that only adds an audit log gets a new host immediately. One that
only changes the quota waits until the old workers have left. One that omits the backup uses the running host, and never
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
from trimaran_settings.protections import AUDIT_LOG, BACKUP, BACKUP_KEY, omitted, table_of

LOG_SETTINGS: Final = ("log_level", "log_outputs", "log_format")
PLUGIN_CODE: Final = "the code of the plugins"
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


def is_same(one: str | None, other: str | None) -> bool:
    """Whether two entries match, hashed or not. A secret path is hashed until its file exists."""
    return one in (other, hash_of(repr(other))) or other == hash_of(repr(one))


class StoreConflictError(StartupError):
    """Other processes have the store open with other storage, encryption or access control."""


class Standing(Enum):
    """How a process's terms relate to those in force, which determines when they take effect."""

    IN_FORCE = auto()
    #: They add a protection, and change none. They take effect immediately. They also keep the host's release, and
    #: every setting that it was given.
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
        adds, given = self.adds(running, waived), [name for name in running.settings if name not in _SUMMARIES]
        keeps_all = self.version == running.version and self._agrees(running, given)
        entries = [each for name in running.protections(waived) for side in (self, running) for each in side._of(name)]
        keeps_protections = self._agrees(running, entries)
        return Standing.ADDING if adds and keeps_protections and keeps_all else Standing.PENDING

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
