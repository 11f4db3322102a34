"""The version and settings on which the processes of a shared store agree.

Any client may have to start the next host, so all must have the same. The first client writes them, and they hold until
the last one has left. `trimaran serve` writes its own: its clients never start a host, so only the settings that they
name must match.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping
from typing import Final, NamedTuple

from trimaran.disk.fsync import replace_file
from trimaran.failures import StartupError
from trimaran_client.shared.run_directory import RunDirectory

#: A server behaves as if it had these settings, and a background host does not.
_SERVER_DEFAULTS: Final = {"auto_compaction_retention": "'0'", "auto_disarm_nospace": "False"}


class StoreConflictError(StartupError):
    """Other processes have the store open with other settings, or with another release of trimaran."""


class Terms(NamedTuple):
    """`settings` has those that differ from their defaults, as text without secrets."""

    version: str
    settings: Mapping[str, str]
    is_server: bool = False

    def conflicts(self, running: Terms, named: Collection[str]) -> list[str]:
        """`named`: the settings that this client has given, even with their default values."""
        if not running.is_server and series(running.version) != series(self.version):
            return [f"trimaran is {running.version} there and {self.version} here"]
        names = {*self.settings, *(named if running.is_server else running.settings)}
        defaults = _SERVER_DEFAULTS if running.is_server else {}
        sides = [{**defaults, **each.settings} for each in (running, self)]
        pairs = {name: [side.get(name, "the default") for side in sides] for name in sorted(names)}
        return [f"{name} is {there} there and {here} here" for name, (there, here) in pairs.items() if there != here]

    def may_replace(self, left: Terms) -> bool:
        """A server that is only restarting must not be replaced by a host without its policy, backup or peers."""
        needed = [name for name in left.settings if not name.endswith("_client_urls")] if left.is_server else []
        return all(self.settings.get(name) == left.settings[name] for name in needed)


def series(version: str) -> list[str]:
    """Releases that differ only in their third number can share a store."""
    return version.split(".")[:2]


def write_terms(run: RunDirectory, terms: Terms) -> None:
    replace_file(run.terms, json.dumps(terms._asdict()).encode())
    run.give_to_owner(run.terms)


def read_terms(run: RunDirectory) -> Terms:
    try:
        found = json.loads(run.terms.read_bytes())
        return Terms(str(found["version"]), dict(found["settings"]), bool(found["is_server"]))
    except (FileNotFoundError, ValueError, KeyError, TypeError) as error:
        raise StoreConflictError(
            f"{run.terms} is missing, damaged or from another release: stop all processes that have the store open, "
            "and delete it"
        ) from error
