"""Deletes the folders that automatic restores have superseded, once they are older than the retention.

Invariants: this member is current, its history has every revision that a deleted folder could restore, and its newest
snapshot has just been found intact. So the folders of other stores stay, and so do those with writes that a restore has
left behind.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from functools import partial
from itertools import compress, count
from typing import NamedTuple

import trio

from trimaran_backup.about import read_about
from trimaran_backup.catalog import Catalog
from trimaran_backup.expiry import is_intact, old_dates
from trimaran_backup.names import ABOUT, AGES, HEAD, FileKind, FolderName
from trimaran_backup.origins import contained_revisions
from trimaran_backup.run import Position, Run


class _Cutoff(NamedTuple):
    """A folder has expired if it ended by `second`. The `recent` ones stay, even if their clock was behind."""

    second: float
    recent: frozenset[FolderName] = frozenset()


async def delete_superseded(run: Run, position: Position, catalog: Catalog) -> None:
    """Delete expired, superseded folders. `catalog` must be complete. Raises ArchiveError, StorageError, ApiError."""
    root = await run.in_thread(run.ownership.look)
    folders, records, own = list(root.folders.values()), root.restores, root.folders.get(position.folder_id)
    claim = root.claim_of(position.folder_id)
    if not (records and own) or root.is_aside(own.id) or (claim and claim.number < root.last_number):
        return
    contained = contained_revisions(folders, records, own, catalog.snapshots[-1].end.revision)
    earlier = {
        each: records[each.cluster_id].second for each in contained if each <= own and each.cluster_id in records
    }
    cutoff = await _cutoff(run, position, catalog, earlier, run.retention_s)
    origins = {each: records[each.cluster_id].origin for each in contained if each.cluster_id in records}
    if any(each > own and at.folder_id != own.id and at != origins.get(own) for each, at in origins.items()):
        # Only the earlier folders show a restore that this later copy of an ancestor is outdated.
        contained = {each: revision for each, revision in contained.items() if each > own}
    remaining, is_verified = Counter(each.cluster_id for each in folders), False
    for folder_name, revision in contained.items():  # oldest first, because only a later folder links to an earlier one
        record = records.get(folder_name.cluster_id)
        if folder_name == own or folder_name in cutoff.recent or (record.second if record else 0) > cutoff.second:
            continue
        old = await run.in_thread(partial(Catalog.read, run.destination.folder(str(folder_name))))
        if not _has_expired(old, revision, cutoff.second):
            continue
        about = await run.in_thread(partial(read_about, old.folder))
        if about and about.retention_s > run.retention_s:
            longer = await _cutoff(run, position, catalog, earlier, about.retention_s)
            if folder_name in longer.recent or not _has_expired(old, revision, longer.second):
                break  # the later folders link to it
        is_verified = is_verified or await is_intact(run, catalog, catalog.snapshots[-1])
        if not is_verified:
            run.needs_review()
            return
        if not await _empty(run, old):
            return
        await run.in_thread(partial(run.destination.delete, str(folder_name)))
        for note in root.notes_of(folder_name.id):
            await run.in_thread(partial(run.destination.delete, note))
        run.log.info("backup_expired", files=len(old.files), folder=str(old.folder))
        remaining[folder_name.cluster_id] -= 1
        if record and not remaining[folder_name.cluster_id]:
            await run.in_thread(partial(run.destination.delete, str(records.pop(record.cluster_id))))
    # Without a folder, a restored store has not started yet. Its record matters for as long as its origin is here.
    present = {each.id for each in folders}
    for record in records.values():
        if (
            not remaining[record.cluster_id]
            and record.origin.folder_id not in present
            and record.second <= cutoff.second
        ):
            await run.in_thread(partial(run.destination.delete, str(record)))


async def _cutoff(
    run: Run, position: Position, catalog: Catalog, earlier: Mapping[FolderName, int], retention_s: float
) -> _Cutoff:
    """Find where the retention begins, by the rules of expiry.py.

    `earlier` has the dates at which this folder and those before it begin.
    """
    now = trio.current_time()
    if any(run.memory.ages.age_s(each, now) > retention_s for each in catalog.snapshots):
        return _Cutoff(position.tip.second - retention_s)
    points = await run.in_thread(lambda: sorted(file.end for file in catalog.files))
    dates = [*earlier.values(), *(each.second for each in (*points, position.tip))]
    is_old = await run.in_thread(partial(old_dates, dates, retention_s))
    if not any(is_old) or not await run.is_alone():
        return _Cutoff(-1)
    at = max(compress(count(), is_old))
    return _Cutoff(dates[at], frozenset(list(earlier)[at:]))


def _has_expired(old: Catalog, contained_revision: int, second: float) -> bool:
    if old.tip is None:
        return True
    return old.tip.second <= second and (old.tip.revision <= contained_revision or not old.has_snapshot)


async def _empty(run: Run, old: Catalog) -> bool:
    """Delete a folder's files; False if a review interrupts. The head goes last, so a restore can identify it."""
    files = sorted(old.files, key=lambda file: file.kind is not FileKind.SNAPSHOT)
    await run.in_thread(old.folder.tidy)
    for name in (*map(str, files), AGES, HEAD, ABOUT):
        if run.review.is_set():
            return False
        await run.in_thread(partial(old.folder.delete, name))
    return True
