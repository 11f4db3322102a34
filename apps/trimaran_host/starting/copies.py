"""Keeps a copy or a restore of a store from writing to the backup or the audit log of its original.

For example, production's directory is copied for staging, and started with production's settings. It would take over the
backup, and the next restore would have staging's data. So it is refused, until it gets another URL, or until
`trimaran backup adopt` says that it replaces the original. trimaran_support/belongings.py tells the two apart.
"""

from __future__ import annotations

import os
import shlex
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, NamedTuple

import trio

from trimaran.disk.datadir import is_used
from trimaran.file_status import exists, is_file
from trimaran.hooks.log import Logger
from trimaran.hooks.storage import StorageError
from trimaran.node import ConfigError, NodeConfig
from trimaran.runtime.storage.repair_files import is_clustered
from trimaran_settings.protections import ADOPT_VARIABLE, AUDIT_LOG, BACKUP, audit_file
from trimaran_support.belongings import Belongings, Origin, adopt, adopt_command, note_use, read_belongings

#: How long a store with `backup_restore` waits for its archive, without which it must still start.
_LISTING_S: Final = 5.0


class Places(NamedTuple):
    """Where a node writes outside its store. Each is empty if the node has none."""

    backup: str
    audit_log: str
    #: Whether it has `backup_restore`.
    restores: bool


def places_of(config: NodeConfig) -> Places:
    audit_log = audit_log_in(config.plugin_options) if "audit" in config.observers else ""
    if "backup" not in config.tasks:
        return Places("", audit_log, restores=False)
    from trimaran_backup.places import place_of  # only now, because most stores have no backup

    backup, restores = place_of(config.plugin_options.get("tasks.backup", {}))
    return Places(backup, audit_log, restores)


def audit_log_in(plugin_options: Mapping[str, Mapping[str, Any]]) -> str:
    file = audit_file(plugin_options)
    return os.path.realpath(file) if file else ""


def is_adopted_by_variable(data_dir: Path) -> bool:
    named = os.environ.get(ADOPT_VARIABLE)
    return bool(named) and os.path.realpath(str(named)) == os.path.realpath(data_dir)


async def require_own_places(config: NodeConfig) -> bool:
    """Raises ConfigError if a node with its store in its directory would write to another directory's place.

    Returns whether this start adopts the directory, for `note_places`. Also raises StorageError, OSError.
    """
    data_dir = config.data_dir.absolute()
    places = places_of(config)
    if not (places.backup or places.audit_log) or not is_used(data_dir):
        return False
    if is_clustered(data_dir) and not config.force_new_cluster:  # it can run only in its original's place
        return True
    belongings = read_belongings(data_dir)
    if is_adopted_by_variable(data_dir):
        if belongings.origin is Origin.RESTORED:  # `note_places` does it for a copy, which must start on a full disk
            adopt(data_dir)
        return True
    taken = {}
    if places.backup and places.restores:
        is_originals = await _ask_archive(data_dir, belongings, places.backup)
        if is_originals is None:  # it starts without its archive, but that is no reason to adopt it for good
            return False
        if is_originals:  # it replaces the backup's owner, or waits for that as a standby
            return True
    elif places.backup and await _is_originals_backup(data_dir, belongings, places.backup):
        taken[BACKUP] = places.backup
    if places.audit_log and _is_originals_audit_log(data_dir, belongings, places.audit_log):
        taken[AUDIT_LOG] = places.audit_log
    if taken:
        raise ConfigError(_refusal(data_dir, belongings, taken))
    return False


async def _ask_archive(data_dir: Path, belongings: Belongings, url: str) -> bool | None:
    """Like `_is_originals_backup`, but None if the archive cannot be listed in time."""
    with trio.move_on_after(_LISTING_S), suppress(ConfigError):
        return await _is_originals_backup(data_dir, belongings, url)
    return None


async def _is_originals_backup(data_dir: Path, belongings: Belongings, url: str) -> bool:
    if not belongings.may_be_originals(url):
        return belongings.is_originals(url)
    from trimaran_backup.errors import ArchiveError
    from trimaran_backup.places import has_other_cluster

    try:
        return await trio.to_thread.run_sync(has_other_cluster, url, data_dir, abandon_on_cancel=True)
    except ArchiveError as error:
        raise ConfigError(
            f"{data_dir} is a restore, and the backup {url} may be its original's, but cannot be checked: {error}. "
            f"If this directory replaces the original for good, run `{adopt_command(data_dir)}`"
        ) from error


def _is_originals_audit_log(data_dir: Path, belongings: Belongings, file: str) -> bool:
    if Path(file).is_relative_to(os.path.realpath(data_dir)):  # it was copied too
        return False
    if belongings.may_be_originals(file):  # a restore cannot tell a log that was just rotated from a new one
        return is_file(file) and os.stat(file).st_size > 0
    if exists(file) and not is_file(file):  # a device or a pipe, which keeps no records
        return False
    return belongings.is_originals(file)


def _refusal(data_dir: Path, belongings: Belongings, taken: Mapping[str, str]) -> str:
    is_copy = belongings.origin is Origin.ADOPTED or any(map(belongings.is_originals, taken.values()))
    variable = f"{ADOPT_VARIABLE}={shlex.quote(str(data_dir))}"
    where = "Without a shell, or if the file system renumbers its files at each mount" if is_copy else "Without a shell"
    return (
        f"{data_dir} is a {'copy' if is_copy else 'restore'}, and another directory has written to "
        f"{' and '.join(taken.values())}: give this one another {' and '.join(taken)}. If it replaces the original "
        f"for good, run `{adopt_command(data_dir)}`. {where}, set {variable} instead"
    )


def note_places(config: NodeConfig, log: Logger, *, is_adopted: bool) -> None:
    """Record that a node has started, and its places. A full disk must not stop it."""
    places = places_of(config)
    used = [each for each in (places.backup, places.audit_log) if each]
    try:
        note_use(config.data_dir, used, has_backup=bool(places.backup), is_adopted=is_adopted)
    except StorageError as error:
        log.warning("settings_not_recorded", reason=str(error))
