"""The release and settings of a shared store's host, and how those of a client differ.

The terms *in force* are in the file `terms`. A client with other terms joins anyway, unless that is unsafe. Its own are
*pending* until no client has those in force. `trimaran serve` writes its own terms, which no client replaces while it runs.
A backup is the exception, because a process may simply have omitted it: adding one does not wait, and removing one needs a stop.
"""

from __future__ import annotations

import filecmp
import hashlib
import json
import os
import re
from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import Final, NamedTuple

from trimaran.disk.fsync import replace_file
from trimaran.failures import StartupError
from trimaran_host.shared.run_directory import RunDirectory

#: The release whose files and launch request all later ones use. It accepts no other version, and no pending settings.
FIRST_RELEASE: Final = "0.5.0"
#: `Terms.digest` for that release.
NO_DIGEST: Final = ""
#: A server, or a host of the first release, behaves as if it had these settings.
_SERVER_DEFAULTS: Final = {"auto_compaction_retention": "'0'", "auto_disarm_nospace": "False"}
LOG_SETTINGS: Final = ("log_level", "log_outputs", "log_format")
PLUGIN_CODE: Final = "the code of the plugins"
#: A server's terms lack these, and so do those of the first release.
_LATER_TERMS: Final = (*LOG_SETTINGS, PLUGIN_CODE)
#: Storage, encryption and access control: a program must not run for a moment with other values than it has asked for.
_PROTECTED: Final = re.compile(
    r"name|(log_)?storage|wal_dir|order(\..*)?|wrappers|wrapper\..*"
    r"|authorization|authorizer\..*|auth_(callers|passwords)|auth\.(?!(simple|argon2|jwt)\.).*"
    r"|client_cert_auth|trusted_ca_file|client_tls|frontend\.etcd\.client_(cert|crl).*"
)
_BACKUP_URL: Final = "tasks.backup.url"
_BACKUP_KEY: Final = "tasks.backup.key_file"


class StoreConflictError(StartupError):
    """Other processes have the store open with other storage, encryption or access control."""


class Difference(NamedTuple):
    name: str
    there: str
    here: str
    is_unsafe: bool = False

    def __str__(self) -> str:
        return f"{self.name} is {self.there} there and {self.here} here"


class Terms(NamedTuple):
    """`settings` has those that differ from their defaults, as text without secrets."""

    version: str
    settings: Mapping[str, str]
    is_server: bool = False

    @property
    def digest(self) -> str:
        if series(self.version) == series(FIRST_RELEASE):
            return NO_DIGEST
        return hashlib.sha256(json.dumps(self, sort_keys=True).encode()).hexdigest()[:16]

    def differences(self, running: Terms, named: Collection[str]) -> list[Difference]:
        """`named`: the settings that this client has given. It accepts a server's values for all others."""
        names, defaults, found = {*self.settings, *running.settings}, {}, []
        if running.is_server:
            names, defaults = {*self.settings, *named}.difference(_LATER_TERMS), _SERVER_DEFAULTS
        elif running.version != self.version:
            found.append(Difference("trimaran", running.version, self.version))
        sides = [{**defaults, **each.settings} for each in (running, self)]
        both_back_up = all(_BACKUP_URL in side for side in sides)
        for name in sorted(names):
            there, here = (side.get(name, "the default") for side in sides)
            if there != here:
                is_protected = bool(_PROTECTED.fullmatch(name)) or (name == _BACKUP_KEY and both_back_up)
                found.append(Difference(name, there, here, is_protected and not _are_copies(there, here)))
        return found

    def may_replace(self, left: Terms) -> bool:
        """A server that is only restarting must not be replaced by a host without its policy, backup or peers."""
        needed = [name for name in left.settings if not name.endswith("_client_urls")] if left.is_server else []
        return all(self.settings.get(name) == left.settings[name] for name in needed)

    def may_succeed(self, running: Terms) -> bool:
        """A newer host must step down on its own, because only it can convert the data back."""
        is_replaceable = not running.is_server and series(running.version) <= series(self.version)
        return is_replaceable and running.digest != self.digest and not self.lacks_backup_of(running)

    def lacks_backup_of(self, other: Terms) -> bool:
        return _BACKUP_URL in other.settings and _BACKUP_URL not in self.settings

    def must_wait_for(self, running: Terms, run: RunDirectory) -> bool:
        """Whether a client depends on the terms in force."""
        return not self.adds_backup_to(running) and running.is_in_use(run)

    def adds_backup_to(self, running: Terms) -> bool:
        """Only if it changes none of the settings that the others have given."""
        keeps_all = self.version == running.version and running.settings.items() <= self.settings.items()
        return keeps_all and running.lacks_backup_of(self)

    def is_in_use(self, run: RunDirectory) -> bool:
        """A client of the first release always depends on the settings in force."""
        return run.has_client_with(self.digest, NO_DIGEST)

    def for_first_release(self) -> Terms:
        compared = self.settings.items() - (set() if self.is_server else _SERVER_DEFAULTS.items())
        return Terms(FIRST_RELEASE, {name: text for name, text in compared if name not in _LATER_TERMS}, self.is_server)


def _are_copies(*paths: str) -> bool:
    """Each release of an application may have its own folder, with the same policy or key in it."""
    with suppress(OSError):
        return all(map(os.path.isabs, paths)) and filecmp.cmp(paths[0], paths[1], shallow=False)
    return False


def series(version: str) -> list[int]:
    """Releases that differ only in their third number can open each other's data."""
    return [int(number) for number in re.findall("[0-9]+", version)[:2]]


def write_terms(run: RunDirectory, terms: Terms) -> None:
    replace_file(run.terms, json.dumps({**terms.for_first_release()._asdict(), "exact": terms._asdict()}).encode())
    run.give_to_owner(run.terms)


def read_terms(run: RunDirectory) -> Terms:
    try:
        found = dict(json.loads(run.terms.read_bytes()))
        found = found.get("exact", found)
        return Terms(str(found["version"]), dict(found["settings"]), bool(found["is_server"]))
    except (FileNotFoundError, ValueError, KeyError, TypeError) as error:
        raise StoreConflictError(
            f"{run.terms} is missing or damaged: stop all processes that have the store open, and delete it"
        ) from error


def has_server(run: RunDirectory) -> bool:
    """Whether the directory belongs to `trimaran serve`, which may be down."""
    return run.terms.exists() and read_terms(run).is_server


def server_stopped(run: RunDirectory) -> StartupError:
    return StartupError(
        f"`trimaran serve` has stopped on {run.data_dir}: start it again. To continue without it and its settings, stop "
        f"all processes that have the store open, and delete {run.terms}"
    )
