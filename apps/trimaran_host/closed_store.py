"""The settings of a host for commands (trimaran_host/shared/guest.py): the program's storage, limits and checks.

It has no listener, runs no task, and raises the cluster version no further than the floor.
A check that it cannot load fails closed, and so does the backup. Each refusal has the command that lifts it.
"""

from __future__ import annotations

import re
from dataclasses import replace
from typing import Final

from trimaran.api.policy import AdmissionCheck, Request
from trimaran.disk.datadir import read_format
from trimaran.file_status import exists
from trimaran.hooks.loader import ADMISSION, OBSERVER, installed
from trimaran.node import ConfigError
from trimaran.runtime.storage.repair_files import is_clustered
from trimaran_host.process import is_own_output
from trimaran_host.shared.releases import series
from trimaran_host.shared.run_directory import RunDirectory
from trimaran_host.starting.copies import audit_log_in, is_adopted_by_variable
from trimaran_settings.backup_mark import HAD_BACKUP
from trimaran_settings.keywords import Resolved, resolve
from trimaran_settings.protections import AUDIT_LOG, BACKUP, audit_file, forget_command, named, selection_of, table_of
from trimaran_settings.record import FILE, UNRECORDED, Record, read_record, without
from trimaran_support.belongings import read_belongings

_REQUIRED: Final = ("storage", "log_storage", "wrappers")
#: A host of an earlier release leaves the record as it is.
_RECORDED_SINCE: Final = [0, 6]
_CHANGES_USERS: Final = re.compile(r"\.Auth/(Auth(Enable|Disable)|(User|Role)(Add|Delete|Change|Grant|Revoke))")
_ADVICE: Final = "run the command while the store's program has it open with open_store"


def guest_settings(run: RunDirectory) -> Resolved:
    """Build the settings for opening a closed store for commands, from its record.

    Raises OSError, or a StartupError.
    """
    stored = read_format(run.data_dir)
    if is_clustered(run.data_dir):
        raise ConfigError(
            f"{run.data_dir} belongs to a member of a cluster: start it, or use another member's endpoint"
        )
    record = _record(run)
    missing = [name for name in _checks(record) if not _is_installed(table_of(name))]
    if _has_foreign_audit_log(run, record):
        missing.append(AUDIT_LOG)
    record = without(record, missing)
    lacking = [name for name in record.incomplete if name in _REQUIRED]
    if "wrappers" in stored and "wrappers" not in record.settings:
        lacking.append("wrappers")
    if lacking:
        raise ConfigError(f"{run.data_dir} is closed, and only its program has the setting {lacking[0]}: {_ADVICE}")
    absent = _absent_protections(record)
    advice = (
        f"{_ADVICE}, or first run `{forget_command(run.data_dir, absent)}`. The program's next start brings its "
        "protections back"
    )
    if "authorization" in record.incomplete:
        raise ConfigError(f"{run.data_dir} is closed, and only its program has the setting authorization: {advice}")
    keywords = {"storage": stored.get("state"), "log_storage": stored.get("log"), **record.settings}
    resolved = resolve(keywords | {"data_dir": run.data_dir, "log_level": "info"}, may_name_code=False)

    def closed_store(request: Request) -> str | None:
        return _unchecked_write(request, advice)

    def backup_not_running(request: Request) -> str | None:
        return _unarchived_write(request, advice)

    checks: list[AdmissionCheck] = []  # their names appear in the errors
    if any(name != BACKUP for name in absent):
        checks.append(AdmissionCheck(closed_store))
    if BACKUP in absent:
        checks.append(AdmissionCheck(backup_not_running, every_request=True))
    config = replace(
        resolved.config,
        admission=(*resolved.config.admission, *checks),
        auto_defragment=False,
        keeps_alarm=True,
        keeps_version=True,
        is_for_commands=True,
        # The program's next start archives the log, even if its backup was forgotten for this command.
        has_log_reader=BACKUP in absent or exists(run.data_dir / HAD_BACKUP),
        has_earlier_clients=record.has_network,
    )
    return resolved._replace(config=config)


def _checks(record: Record) -> list[str]:
    return [name for setting in ("admission", "observers") for name in named(setting, record.listed(setting))]


def _has_foreign_audit_log(run: RunDirectory, record: Record) -> bool:
    """Whether the recorded audit log is that of the store's original, or was its program's output."""
    tables = record.settings.get("plugin_options", {})
    file = audit_file(tables)
    if not file:
        return False
    if is_own_output(file):
        return True
    return read_belongings(run.data_dir).is_originals(audit_log_in(tables)) and not is_adopted_by_variable(run.data_dir)


def _absent_protections(record: Record) -> list[str]:
    """Those that this host does not run, and whose absence refuses a command."""
    found = []
    for name in record.protections:
        setting, plugin = selection_of(name)
        is_check = setting in ("authorization", "admission", "observers")
        if name == BACKUP or (is_check and plugin not in record.listed(setting)):
            found.append(name)
    return found


def _is_installed(table: str) -> bool:
    kind, _, name = table.partition(".")
    return any(point.name == name for point in installed(ADMISSION if kind == "admission" else OBSERVER))


def _unchecked_write(request: Request, advice: str) -> str | None:
    """Refuse writes that only the store's program could check or record."""
    if request.puts or request.deletes or request.rpc.endswith(("/LeaseRevoke", "/Compact")):
        return f"the store is closed, and only its program can check this write: {advice}"
    return None


def _unarchived_write(request: Request, advice: str) -> str | None:
    """Refuse writes that the backup would lack. A command never runs it, because the directory may be a copy.

    Locks are allowed, as a restore has no use for them. They are released by revoking their leases.
    """
    if request.rpc.endswith("/LeaseRevoke"):
        lease = int((request.details or {})["ID"])
        changes_data = not all(_is_lock(each.start, lease) for each in request.deletes)
    else:
        changes_data = bool(request.deletes) or not all(_is_lock(each.key, each.lease) for each in request.puts)
    if changes_data or _CHANGES_USERS.search(request.rpc):
        return f"the store is closed, so its backup would lack this write: {advice}"
    return None


def _is_lock(key: bytes, lease: int) -> bool:
    return lease != 0 and key.endswith(b"/%x" % lease)


def _record(run: RunDirectory) -> Record:
    """The store's record, or a substitute that allows no writes. Raises ConfigError if even reads could skip a check."""
    terms = run.read_terms()
    is_current = terms is None or series(terms.version) >= _RECORDED_SINCE
    if is_current and (record := read_record(run.data_dir)):
        return record
    # A program has run with settings that it did not record, such as an audit log. A refused start leaves terms too.
    if exists(run.terms) and not (is_current and read_belongings(run.data_dir).is_unused_restore):
        raise ConfigError(f"it has no current {FILE}, which commands need: start the store's program once")
    return UNRECORDED
