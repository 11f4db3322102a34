"""Deletes the files before the newest snapshot that is older than the retention.

Invariants: in a cluster, the time of day has no part in this (ages.py); that snapshot has just been read and found intact.
It writes nothing, so it works on a full destination.

A lone member may run only for moments, so the dates in its archive count too. A jump of its clock cannot be told from a
time in which it was closed. So each step between two dates counts only up to a limit, and one such step is subtracted.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from itertools import accumulate, pairwise
from typing import Final

import trio

from trimaran_backup.catalog import Catalog
from trimaran_backup.errors import ArchiveError, UnusableError
from trimaran_backup.files import damaged, stored_digest
from trimaran_backup.names import ArchiveFile
from trimaran_backup.run import Run

#: A snapshot restores only the seconds after its own.
_MARGIN_S: Final = 1.0
#: One step between two dates counts for at most the retention divided by this: a day, by default.
_STEPS: Final = 7
#: Earlier releases advised a short retention for a program that rarely runs, so dates expire nothing sooner than this.
_BY_DATE_S_MIN: Final = 7 * 24 * 3600


async def expire(run: Run, catalog: Catalog) -> bool:
    """Delete expired files; return whether the catalog is outdated. Raises ArchiveError, StorageError, ApiError."""
    now, has_found_damage = trio.current_time(), False
    for base in reversed(catalog.snapshots):
        is_old = run.memory.ages.age_s(base, now) >= run.retention_s + _MARGIN_S
        if not is_old and not await _is_old_by_date(run, catalog, base):
            continue
        expired = await run.in_thread(partial(catalog.replaced_by, base))
        if not expired:
            break
        if not await is_intact(run, catalog, base):
            has_found_damage = True
            continue
        for file in expired:
            await run.in_thread(partial(catalog.folder.delete, str(file)))
        run.log.info("backup_expired", files=len(expired))
        return True
    return has_found_damage


async def _is_old_by_date(run: Run, catalog: Catalog, base: ArchiveFile) -> bool:
    retention_s, tip = run.retention_s, catalog.tip or base.end

    def is_old() -> bool:
        points = sorted(file.end for file in catalog.files if file.end >= base.end)
        return old_dates([each.second for each in (*points, tip)], retention_s)[0]

    return tip.second - base.end.second > retention_s and await run.is_alone() and await run.in_thread(is_old)


def old_dates(dates: Sequence[int], retention_s: float) -> list[bool]:
    """For each of a lone member's dates, in log order: whether it is older than the retention at the last one.

    Backward steps count too, so a clock that is corrected after each jump expires nothing.
    """
    retention_s = max(retention_s, _BY_DATE_S_MIN)
    step_max_s = retention_s / _STEPS
    steps_s = (max(-step_max_s, min(after - before, step_max_s)) for after, before in pairwise(reversed(dates)))
    ages_s = reversed(list(accumulate(steps_s, initial=0.0)))
    needed_s = retention_s + step_max_s + _MARGIN_S
    return [min(age_s, dates[-1] - date) >= needed_s for date, age_s in zip(dates, ages_s, strict=True)]


async def is_intact(run: Run, catalog: Catalog, snapshot: ArchiveFile) -> bool:
    """Reads the snapshot, and reports it if it is damaged."""
    try:
        await run.in_thread(partial(_verify, run, catalog, snapshot))
    except UnusableError as error:
        run.found_unusable(snapshot, str(error))
        return False
    return True


def _verify(run: Run, catalog: Catalog, snapshot: ArchiveFile) -> None:
    """Raise unless the snapshot is intact. Blocks. The recorded digest also works if its key has been retired."""
    expected, path = run.memory.ages.digest(snapshot), f"{catalog.folder}{snapshot}"
    if expected and stored_digest(catalog.folder, snapshot) == expected:
        return
    inspector = run.inspector(catalog)
    if inspector.can_read(snapshot):  # a repeated upload may have replaced it with other ciphertext
        with inspector.open(snapshot, rereads=True):
            return
    if expected:
        raise damaged(path)
    raise ArchiveError(f"the files before {path} are kept, because verifying it needs key {snapshot.key_id}")
