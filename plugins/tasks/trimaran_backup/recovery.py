"""Restores a point of an archive into a new data directory, or makes the keys at that point available for reading.

The point is first rebuilt in a temporary SQLite file (replay.py), which is encrypted if the archive is. That takes as
much disk space as a member with this state, and memory for its index. Everything here blocks.
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

from trimaran.hooks.loader import Plugins
from trimaran.hooks.storage import StateSnapshot, StateStore, StorageOptions
from trimaran.mvcc.revision import Revision
from trimaran.node import NodeConfig
from trimaran_backup.catalog import Catalog, only_catalog
from trimaran_backup.claims import Root
from trimaran_backup.destination import Destination, listing
from trimaran_backup.errors import ArchiveError
from trimaran_backup.inspection import Inspector, Progress, no_progress
from trimaran_backup.latest import latest_folder
from trimaran_backup.ranges import Target as Target
from trimaran_backup.replay import Rebuilt, rebuilt
from trimaran_backup.tenure import RestoredFrom, Tenure, write_tenure
from trimaran_backup.urls import open_destination
from trimaran_cipher.keyring import Keyring
from trimaran_encrypted import Encryption
from trimaran_support.temporary import temporary_folder
from trimaran_support.trio_thread import run_trio
from trimaran_tools import Pairs, ReadState, Restored, StateSource, StoredKeys, member_count, restore_state


class RestoredPoint(NamedTuple):
    """The result of restoring from an archive. See replay.Rebuilt for `point` and `problems`."""

    restored: Restored
    point: Target
    problems: list[str]


@contextmanager
def recover(url: str, target: Target, keys: Keyring | None = None) -> Iterator[StoredKeys]:
    """Rebuild the keys at `target` in a temporary state, for the block to read. Raises ArchiveError, StorageError."""
    inspector = Inspector(only_catalog(open_destination(url), time.time), keys)
    with rebuilt(inspector, target, partial(_scratch_state, keys, None), no_progress) as found:
        yield StoredKeys(found.state)


def restore_archive(
    catalog: Catalog,
    target: Target,
    config: NodeConfig,
    keys: Keyring | None = None,
    bump_revision: int = 0,
    progress: Progress = no_progress,
    *,
    plugins: Plugins | None = None,
    refuses_cluster: bool = False,
    cluster_id: int = 0,
) -> RestoredPoint:
    """Like trimaran_tools.restore_snapshot, and also raises ArchiveError."""
    url = str(catalog.folder)
    results: list[Rebuilt] = []

    @contextmanager
    def opened(scratch: Path) -> Iterator[ReadState]:
        empty_state = partial(_scratch_state, keys, scratch)
        with rebuilt(Inspector(catalog, keys), target, empty_state, progress) as found, ExitStack() as snapshots:
            if refuses_cluster and (count := member_count(found.state)) > 1:
                raise ArchiveError(
                    f"{url} is the backup of a cluster of {count} members, which may still be running: replace this "
                    "member, or use `trimaran snapshot restore --adopt`"
                )
            results.append(found)
            yield lambda: _parts(snapshots.enter_context(closing(found.state.snapshot())))

    restored = run_trio(
        partial(restore_state, StateSource(url, opened), config, bump_revision, plugins, cluster_id=cluster_id)
    )
    return RestoredPoint(restored, results[0].point, results[0].problems)


def restore_by_hand(
    url: str, target: Target, config: NodeConfig, keys: Keyring | None, bump_revision: int, progress: Progress
) -> RestoredPoint:
    """Like `restore_archive`. The directory records its source, so that it can become the archive's current store."""
    problems: list[str] = []
    archive = open_destination(url)
    current = _current_catalog(archive, problems.append) if target == Target() else None
    catalog = current or only_catalog(archive, time.time)
    found = restore_archive(catalog, target, config, keys, bump_revision, progress)
    if catalog.tip is not None:
        folder_id, revision = catalog.files[0].folder_id, found.restored.revision - bump_revision
        is_rewind = revision < catalog.tip.revision or not (current or _is_current(str(catalog.folder), folder_id))
        source = RestoredFrom(folder_id, catalog.tip.index, revision, is_rewind)
        write_tenure(config.data_dir, Tenure(secrets.token_hex(4), source=source))
    return found._replace(problems=[*problems, *found.problems])


def _current_catalog(archive: Destination, warn: Callable[[str], None]) -> Catalog | None:
    """Pick the latest of the folders that automatic restores have begun, if the claims record it."""
    root = Root(listing(archive))
    if any(root.claim_of(each.id) and each.cluster_id in root.restores for each in root.candidates()[-1:]):
        with suppress(ArchiveError):  # then the restore lists the folders
            return latest.catalog if (latest := latest_folder(archive, root, warn)) else None
    return None


def _is_current(folder_url: str, folder_id: str) -> bool:
    with suppress(ArchiveError):  # if the archive is unreadable, treat the folder as a manual choice
        archive = open_destination(folder_url.rstrip("/").rpartition("/")[0] + "/")
        latest = latest_folder(archive, Root(listing(archive)), lambda _: None)
        return latest is not None and latest.folder_id == folder_id
    return False


def _parts(snapshot: StateSnapshot) -> tuple[Pairs, Iterator[Revision]]:
    return {bucket: list(snapshot.scan(bucket)) for bucket in snapshot.buckets()}, snapshot.revisions()


@contextmanager
def _scratch_state(keys: Keyring | None, parent: Path | None) -> Iterator[StateStore]:
    with temporary_folder(parent) as folder:
        open_state = Plugins().storage("sqlite").open_state
        assert open_state is not None
        plain = open_state(StorageOptions(folder))
        with closing(plain if keys is None else Encryption(keys).wrap_state(plain)) as state:
            yield state
