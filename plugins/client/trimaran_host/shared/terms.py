"""The release and settings of a process, and how they stand beside the terms *in force*, which are the host's. Pure."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Collection, Mapping
from enum import Enum, auto
from typing import Final, NamedTuple

from trimaran.failures import StartupError
from trimaran_host.shared import earlier_releases as earlier
from trimaran_settings.protections import AUDIT_LOG, BACKUP, omitted, table_of

LOG_SETTINGS: Final = ("log_level", "log_outputs", "log_format")
PLUGIN_CODE: Final = "the code of the plugins"
#: Begins the names of the entries that identify the version of one plugin.
PLUGIN: Final = "plugin "
#: The entries that change when a check or an observer is added, although each also has an entry of its own.
_SUMMARIES: Final = ("admission", "observers", PLUGIN_CODE)


class StoreConflictError(StartupError):
    """Other processes have the store open with other storage, encryption or access control."""


class Standing(Enum):
    IN_FORCE = auto()
    #: They add a protection, and change nothing that the others have given. They take effect immediately.
    ADDING = auto()
    #: They take effect when no client has the terms in force.
    PENDING = auto()
    #: They omit a protection, or the host is newer or a server. They never replace a running host.
    YIELDING = auto()


class Terms(NamedTuple):
    """`settings` has those that differ from their defaults, as text without secrets."""

    version: str
    settings: Mapping[str, str]
    is_server: bool = False

    @property
    def digest(self) -> str:
        if earlier.is_first(self.version):
            return earlier.NO_DIGEST
        return hashlib.sha256(json.dumps(self, sort_keys=True).encode()).hexdigest()[:16]

    def stated_by(self, version: str) -> Terms:
        """The same terms in an earlier release."""
        return Terms(version, earlier.as_stated_by(version, self.settings, is_server=self.is_server), self.is_server)

    def protections(self, waived: Collection[tuple[str, str]]) -> list[str]:
        """`waived` has pairs of a digest and a name that does not count under it, such as an observer that is not required."""
        kinds, digest = (f"{PLUGIN}admission=", f"{PLUGIN}observers="), self.digest
        names = [name.removeprefix(PLUGIN) for name in self.settings if name.startswith(kinds)]
        names = names or earlier.checks_and_observers(self.settings)
        names += [AUDIT_LOG] * ("observer.audit.file" in self.settings) + [BACKUP] * (
            "tasks.backup.url" in self.settings
        )
        return [name for name in names if name != "observers=audit" and (digest, name) not in waived]

    def omits(self, running: Terms, waived: Collection[tuple[str, str]]) -> list[str]:
        return omitted(running.protections(waived), self.protections(()), self.protections(waived))

    def standing(self, running: Terms, waived: Collection[tuple[str, str]]) -> Standing:
        """A newer host must step down on its own, because only it can convert the data back."""
        if self.digest == running.digest:
            return Standing.IN_FORCE
        if running.is_server or earlier.series(running.version) > earlier.series(self.version):
            return Standing.YIELDING
        if self.omits(running, waived):
            return Standing.YIELDING
        adds = set(self.protections(waived)).difference(running.protections(waived))
        return Standing.ADDING if adds and self._keeps(running, waived) else Standing.PENDING

    def _keeps(self, running: Terms, waived: Collection[tuple[str, str]]) -> bool:
        """Whether these terms have the release, each given setting, and exactly the protections' options of `running`."""
        tables = tuple(f"{table_of(name)}." for name in running.protections(waived))
        names = {*running.settings, *(name for name in self.settings if name.startswith(tables))}.difference(_SUMMARIES)
        return self.version == running.version and all(self.settings.get(n) == running.settings.get(n) for n in names)

    def may_replace(self, left: Terms) -> bool:
        """A server that is only restarting must not be replaced by a host without its policy, backup or peers."""
        needed = [name for name in left.settings if not name.endswith("_client_urls")] if left.is_server else []
        return all(self.settings.get(name) == left.settings[name] for name in needed)
