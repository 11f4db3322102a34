"""The version and settings on which the processes of a shared store agree.

Any client may have to start the next host, so all must have the same. The first client writes them, and they hold until
the last one has left. `trimaran serve` writes its own: its clients never start a host, so only the settings that they
name must match.
"""

from __future__ import annotations

import json
import os
from collections.abc import Collection, Mapping
from typing import NamedTuple

from trimaran.failures import StartupError
from trimaran_client.shared.run_directory import RunDirectory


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
        pairs = {name: [each.settings.get(name, "the default") for each in (running, self)] for name in sorted(names)}
        return [f"{name} is {there} there and {here} here" for name, (there, here) in pairs.items() if there != here]


def series(version: str) -> list[str]:
    """Releases that differ only in their third number can share a store."""
    return version.split(".")[:2]


def write_terms(run: RunDirectory, terms: Terms) -> None:
    with run.open(run.terms.with_suffix(".new"), os.O_TRUNC) as new, open(new.fileno(), "w", closefd=False) as file:
        json.dump(terms._asdict(), file)
    new.path.rename(run.terms)


def read_terms(run: RunDirectory) -> Terms:
    try:
        found = json.loads(run.terms.read_bytes())
        return Terms(str(found["version"]), dict(found["settings"]), bool(found["is_server"]))
    except (FileNotFoundError, ValueError, KeyError, TypeError) as error:
        raise StoreConflictError(
            f"{run.terms} is missing, damaged or from another release: stop all processes that have the store open"
        ) from error
