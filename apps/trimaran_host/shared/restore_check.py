"""Keeps a program with `backup_restore` out of a store that a process without it has opened empty or outdated.

For example, a container starts on an old volume, and a script without `backup_restore` opens the store first, so
nothing is restored. If the application then wrote to that store, the next start would restore the backup and set those
writes aside. So the application gets StoreConflictError instead.

The program has to compare the store with the archive itself. A host without `backup_restore` never waits for the
archive, and may have another backup URL or none.
"""

from __future__ import annotations

import os
from typing import Final

import anyio

from trimaran.hooks.loader import make_options
from trimaran.runtime.storage.repair_files import is_clustered
from trimaran_backup import trimaran_tasks
from trimaran_backup.errors import ArchiveError
from trimaran_backup.returning import Currency, currency_of
from trimaran_backup.tenure import read_tenure
from trimaran_client.process.log_relay import LOG
from trimaran_host.shared.decision import Facts
from trimaran_host.shared.differences import not_restored
from trimaran_host.shared.plan import Plan
from trimaran_host.shared.terms import StoreConflictError, Terms
from trimaran_settings.protections import BACKUP

#: As long as a start waits for the archive.
LIMIT_S = 5.0
_POLL_S: Final = 0.25


async def require_current(plan: Plan, running: Terms, facts: Facts) -> None:
    """Compare the served store with the program's archive. Raises StoreConflictError, StorageError."""
    writes_tenure = BACKUP in running.protections(facts.waived)
    # A member of a cluster gets its data from the others, so its own claim says nothing.
    if is_clustered(plan.data_dir) or not (writes_tenure or read_tenure(plan.data_dir)):
        return
    currency, problem = Currency.UNKNOWN, f"no result within {LIMIT_S:g} s"
    try:
        with anyio.move_on_after(LIMIT_S):
            while (currency := await _compare(plan)) is Currency.UNKNOWN:  # noqa: ASYNC110  # the host is looking too
                await anyio.sleep(_POLL_S)
    except ArchiveError as error:
        problem = str(error)
    if currency is Currency.BEHIND:
        advice = "if it is an older copy, and the backup exists, move it away before the next start"
        raise not_restored(plan, f"is behind its backup ({advice})")
    if currency is Currency.UNKNOWN:
        finding = f"{plan.data_dir} is open without backup_restore, and cannot be compared with its backup ({problem})"
        # As at a start, a store that has owned or restored an archive does not depend on reaching it.
        if not ((tenure := read_tenure(plan.data_dir)) and (tenure.claim or tenure.source)):
            raise StoreConflictError(f"{finding}: check the backup with `trimaran backup status`, and try again")
        LOG.warning("%s. If the store is outdated, its next start sets the new writes aside", finding)


async def _compare(plan: Plan) -> Currency:
    url = make_options(trimaran_tasks(), plan.backup_options).url
    if "://" not in url:
        url = os.path.join(plan.working_directory, os.path.expanduser(url))  # noqa: ASYNC240
    return await anyio.to_thread.run_sync(currency_of, plan.data_dir, url, abandon_on_cancel=True)
