"""Tells a program how its release and settings (terms.py) differ from the host's, with a warning or an error.

Most differences can wait: a program that asks for another quota gets a warning, and uses the running host meanwhile.
Differences in storage, encryption or access control cannot. A program that asks for encryption must not write to an
unencrypted store even for a moment, so it gets StoreConflictError. So does one that cannot get a protection at once.
"""

from __future__ import annotations

import filecmp
import os
import re
from collections.abc import Collection
from contextlib import suppress
from typing import Final, NamedTuple

from trimaran_client.process.log_relay import LOG
from trimaran_host.shared.decision import Facts, StoreState
from trimaran_host.shared.plan import Plan
from trimaran_host.shared.releases import is_too_old
from trimaran_host.shared.terms import (
    DEFAULT,
    LOG_SETTINGS,
    PLUGIN,
    PLUGIN_CODE,
    Standing,
    StoreConflictError,
    Terms,
    Waived,
    is_same,
)
from trimaran_settings.backup_mark import is_unrelated_to_backup
from trimaran_settings.protections import BACKUP, BACKUP_KEY, LIMITS, forget_command

#: Storage, encryption and access control: a program must not run for a moment with other values than it has asked for.
_UNSAFE: Final = re.compile(
    r"name|(log_)?storage|wal_dir|order(\..*)?|wrappers|wrapper\..*"
    r"|authorization|authorizer\..*|auth_(callers|passwords)|auth\.(?!(simple|argon2|jwt)\.).*"
    r"|client_cert_(auth|optional)|trusted_ca_file|frontend\.etcd\.client_(cert|crl).*"
)


class Difference(NamedTuple):
    name: str
    there: str
    here: str
    is_unsafe: bool = False

    def __str__(self) -> str:
        return f"{self.name} is {self.there} there and {self.here} here"


def differences(own: Terms, running: Terms, named: Collection[str] = (), waived: Waived = ()) -> list[Difference]:
    """Compare two sets of terms. A program accepts a server's values, except for the settings that it has `named`."""
    names, found = {*own.settings, *running.settings}, []
    if running.is_server:
        names = {*own.settings, *named} - {*LOG_SETTINGS, PLUGIN_CODE}
    elif running.version != own.version:
        found.append(Difference("trimaran", running.version, own.version))
    sides = (running.settings, own.settings)
    # A background host has recorded its key, so a process that omits that cannot start one without it.
    may_omit_key = not running.is_server and BACKUP_KEY not in own.protections()
    needs_same_key = BACKUP in running.protections(waived) and BACKUP in own.protections() and not may_omit_key
    for name in sorted(names):
        if name in LIMITS and name not in own.settings:  # it stays as it is
            continue
        there, here = (side.get(name, DEFAULT) for side in sides)
        if name in LIMITS and name not in running.settings and not running.is_server:
            there = "omitted"
        is_repeated = name.startswith(PLUGIN) and any(each.startswith((DEFAULT, "<hash")) for each in (there, here))
        if not (is_same(here, there) or is_repeated):
            is_unsafe = bool(_UNSAFE.fullmatch(name)) or (name == "tasks.backup.key_file" and needs_same_key)
            found.append(Difference(name, there, here, is_unsafe and not _are_copies(there, here)))
    return found


def _are_copies(*paths: str) -> bool:
    """Whether two files are equal. Each release of an application may have its own copy of a policy or key."""
    with suppress(OSError):
        return all(map(os.path.isabs, paths)) and filecmp.cmp(paths[0], paths[1], shallow=False)
    return False


def conflict(plan: Plan, running: Terms, facts: Facts, *, is_opening: bool) -> StoreConflictError | None:
    """The error if the program must not use the store."""
    own, path, waived = plan.terms, plan.data_dir, facts.waived
    if is_too_old(running.version):
        return StoreConflictError(
            f"{path} is open in trimaran {running.version}, which cannot run beside {own.version}: "
            "first stop all processes that have the store open"
        )
    if facts.store is not StoreState.SERVED and BACKUP_KEY not in running.protections():
        waived |= {(running.digest, BACKUP)}  # if a key is recorded, that host will refuse to start
    if unsafe := [str(each) for each in differences(own, running, plan.named, waived) if each.is_unsafe]:
        return StoreConflictError(
            f"{path} is open in {_holder(running)}, and {'; '.join(unsafe)}. Use the same everywhere; to change storage, "
            "encryption or access control, first stop all processes that have the store open"
        )
    has_no_backup = is_opening and own.restores and not running.restores and BACKUP not in running.protections()
    if has_no_backup and (not facts.has_data or is_unrelated_to_backup(path)):
        return not_restored(plan, "began empty")
    return None


def unprotected(plan: Plan, running: Terms, facts: Facts, *, with_observers: bool) -> StoreConflictError | None:
    """The error if the host lacks a protection of the program, and the program may not replace it.

    Whether a new observer is a protection is known only just after a successor has opened it.
    """
    own, standing = plan.terms, facts.standing(plan.terms)
    gains = [name for name in own.gains(running, facts.waived) if with_observers or not name.startswith("observers=")]
    if not gains or standing is Standing.ADDING:
        return None
    if running.is_server:
        remedy = "restart the server with that"
    elif standing is Standing.YIELDING:
        remedy = f"that has the newer release {running.version}, so first stop all processes that have the store open"
    else:
        lacking = [*own.omits(running, facts.waived), *own.lacks(running, facts.waived)]
        remedy = (
            f"this process cannot add that, because it lacks the host's {', '.join(lacking)}. Pass the same settings in every "
            "process, or first stop all that have the store open"
        )
    return StoreConflictError(f"{plan.data_dir} is open in {_holder(running)} without {', '.join(gains)}: {remedy}")


def not_restored(plan: Plan, finding: str) -> StoreConflictError:
    return StoreConflictError(
        f"{plan.data_dir} {finding}. It is open in a process without backup_restore, so that setting has had no effect: "
        "stop all processes that have the store open, and use the same settings everywhere"
    )


def log_standing(plan: Plan, running: Terms, facts: Facts, *, is_opening: bool) -> None:
    path, standing = plan.data_dir, facts.standing(plan.terms)
    outcome = "The change is pending until the other processes have left"
    if running.is_server:
        outcome = "The change is pending until the server is restarted with it"
    elif standing is Standing.ADDING:
        outcome = "This process adds a protection, so a new host takes over"
    elif standing is Standing.OMITTING:
        names = plan.terms.omits(running, facts.waived)
        outcome = (
            f"The change stays pending, because this process omits {', '.join(names)}. To remove that from the store, "
            f"run `{forget_command(path, names)}`"
        )
    if found := "; ".join(map(str, differences(plan.terms, running, plan.named))):
        LOG.warning("%s is open in %s, and %s. %s", path, _holder(running), found, outcome)
    elif not is_opening:
        LOG.info("%s now uses this process's release and settings", path)


def _holder(running: Terms) -> str:
    return "`trimaran serve`" if running.is_server else "another process"
