"""Reads a point of an archive: into a new data directory, or key by key. Everything here blocks.

The point is first rebuilt in a temporary SQLite file, which is encrypted if the archive is. That takes as much disk as a
member with this state, and memory for its index.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

import trio

from trimaran.hooks.loader import Plugins
from trimaran.hooks.storage import StateSnapshot, StateStore, StorageOptions
from trimaran.mvcc.revision import Revision
from trimaran.node import NodeConfig
from trimaran_backup.catalog import only_catalog
from trimaran_backup.errors import ArchiveError
from trimaran_backup.inspection import Inspector, Progress, no_progress
from trimaran_backup.ranges import Target as Target
from trimaran_backup.replay import Rebuilt, rebuilt
from trimaran_backup.urls import open_destination
from trimaran_encrypted import Encryption, Keyring
from trimaran_support.temporary import temporary_folder
from trimaran_tools import Pairs, ReadState, Restored, StateSource, StoredKeys, member_count, restore_state


class RestoredPoint(NamedTuple):
    """See replay.Rebuilt for `point` and `problems`."""

    restored: Restored
    point: Target
    problems: list[str]


def _inspector(url: str, keys: Keyring | None) -> Inspector:
    return Inspector(only_catalog(open_destination(url), time.time), keys)


@contextmanager
def recover(url: str, target: Target, keys: Keyring | None = None) -> Iterator[StoredKeys]:
    """Raises ArchiveError, StorageError."""
    with rebuilt(_inspector(url, keys), target, partial(_scratch_state, keys, None), no_progress) as found:
        yield StoredKeys(found.state)


def restore_archive(
    url: str,
    target: Target,
    config: NodeConfig,
    keys: Keyring | None = None,
    bump_revision: int = 0,
    progress: Progress = no_progress,
    *,
    plugins: Plugins | None = None,
    refuses_cluster: bool = False,
) -> RestoredPoint:
    """Like trimaran_tools.restore_snapshot, and also raises ArchiveError."""
    results: list[Rebuilt] = []

    @contextmanager
    def opened(scratch: Path) -> Iterator[ReadState]:
        empty_state = partial(_scratch_state, keys, scratch)
        with rebuilt(_inspector(url, keys), target, empty_state, progress) as found, ExitStack() as snapshots:
            if refuses_cluster and (count := member_count(found.state)) > 1:
                raise ArchiveError(
                    f"{url} is the backup of a cluster of {count} members, which may still be running: replace this "
                    "member, or use `trimaran snapshot restore`"
                )
            results.append(found)
            yield lambda: _parts(snapshots.enter_context(closing(found.state.snapshot())))

    restored = trio.run(restore_state, StateSource(url, opened), config, bump_revision, plugins)
    return RestoredPoint(restored, results[0].point, results[0].problems)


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
