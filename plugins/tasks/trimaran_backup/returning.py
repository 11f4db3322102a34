"""Finds out whether a data directory that already has a store is behind its archive, and so must be replaced.

For example, a container is killed, another one takes over on a new volume, and later the first volume is used again.
That store is *behind*, because another one has claimed the archive since. If no other store has, it is still current
and keeps its data, including the writes that it had not uploaded.

If the archive belongs to an unrelated store, neither may replace the other, and the start fails. Everything here
blocks.
"""

from __future__ import annotations

import random
import time
from enum import Enum, auto
from pathlib import Path
from typing import Final

from trimaran.hooks.log import QuietLog
from trimaran.node import WriteGate
from trimaran_backup.claims import Root
from trimaran_backup.destination import listing
from trimaran_backup.errors import ArchiveError
from trimaran_backup.latest import latest_folder
from trimaran_backup.ownership import Ownership
from trimaran_backup.tenure import TenureState, read_tenure
from trimaran_backup.urls import open_destination

_REOPENINGS_MAX: Final = 4
RETRY_S = 0.5


class UnrelatedError(Exception):
    """The archive must neither replace this store, nor be superseded by it. The text says what the archive has."""


class Currency(Enum):
    """Whether a store is up to date with its archive."""

    CURRENT = auto()
    BEHIND = auto()  # another store, or a later copy of this one, has owned the archive since
    UNKNOWN = auto()  # the store has not recorded its folder yet


def currency_of(data_dir: Path, url: str) -> Currency:
    """Compare a lone store, which may be running. Changes nothing. Raises ArchiveError, StorageError."""
    earlier = read_tenure(data_dir)
    if earlier and earlier.state is TenureState.DISPLACED:  # as at a start, this needs no archive
        return Currency.BEHIND
    destination = open_destination(url)
    root = Root(listing(destination))
    if earlier and (earlier.claim or earlier.source) and not root.names:
        raise ArchiveError(f"{destination} is empty or missing")
    # Read it again, because a running store saves its tenure before it writes to the archive.
    if (tenure := read_tenure(data_dir)) is None:
        return Currency.UNKNOWN if root.has_other_stores("") else Currency.CURRENT
    if not root.claim_of(tenure.folder_id):
        if not root.has_other_stores(tenure.folder_id):
            return Currency.CURRENT
        if tenure.source and tenure.source.was_left:
            return Currency.BEHIND
    ownership = Ownership(destination, tenure, lambda _: None, QuietLog(), WriteGate())  # the rules of `backup_restore`
    try:
        is_outdated = (
            _is_candidate_behind(ownership, root) if _is_candidate(ownership, root) else ownership.is_behind(root)
        )
    except UnrelatedError:
        return Currency.BEHIND
    return Currency.BEHIND if is_outdated or tenure.state is TenureState.DISPLACED else Currency.CURRENT


def is_behind(ownership: Ownership, older_cluster_id: int | None = None) -> bool:
    """Whether the archive must replace the store. The current one renews its claim instead.

    `older_cluster_id` is that of a directory without a tenure. Raises UnrelatedError, ArchiveError, StorageError.
    """
    for _ in range(_REOPENINGS_MAX):
        root, tenure = ownership.look(), ownership.tenure
        claim = root.claim_of(tenure.folder_id)
        if not (claim or root.has_other_stores(tenure.folder_id)):
            return False
        if older_cluster_id is not None:
            return _is_older_store_behind(ownership, root, older_cluster_id)
        if _is_candidate(ownership, root):
            return _is_candidate_behind(ownership, root)
        if not ownership.is_behind(root):
            if ownership.reopen(root):
                return False
        elif not ownership.may_be_withdrawn(root):
            return True
        time.sleep(RETRY_S * random.uniform(0.5, 1.5))  # noqa: S311  # rivals must not stay in step
    return False


def is_superseded(ownership: Ownership, root: Root) -> bool:
    """Whether a later copy of this directory, or an automatic restore of its folder, has owned the archive since.

    A restore by hand does not count: its person may change their mind, and put this directory back.
    """
    own = ownership.tenure.folder_id
    claim = root.claim_of(own)
    if claim is None or claim.number == root.last_number:
        return ownership.is_old_copy(root)
    latest = latest_folder(ownership.destination, root, lambda _: None)
    is_continued = latest is not None and latest.folder_id != own and own in latest.contained
    return is_continued or ownership.is_old_copy(root)


def _is_candidate(ownership: Ownership, root: Root) -> bool:
    own = ownership.tenure.folder_id
    return ownership.tenure.state is TenureState.STANDBY or not (root.claim_of(own) or root.is_older_release(own))


def _is_candidate_behind(ownership: Ownership, root: Root) -> bool:
    tenure = ownership.tenure
    is_restored = tenure.state is not TenureState.OWNER and tenure.source and tenure.source.folder_id in root.folders
    if not (tenure.state is TenureState.STANDBY or is_restored):
        raise UnrelatedError("has another store's backup")
    is_outdated = ownership.is_outdated(root)
    if is_outdated and root.is_aside(tenure.folder_id):
        raise UnrelatedError("has writes that this store lacks, and the reverse")
    return is_outdated


def _is_older_store_behind(ownership: Ownership, root: Root, cluster_id: int) -> bool:
    """Whether the latest folder is another cluster's.

    Only the store's log can prove that a folder is its own, once the task runs.
    """
    own = [each.id for each in root.folders.values() if each.cluster_id == cluster_id]
    if not own and cluster_id not in root.restores:
        raise UnrelatedError("has another store's backup")
    latest = latest_folder(ownership.destination, root, lambda _: None)
    return latest is not None and latest.folder_id not in own
