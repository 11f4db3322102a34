"""Reads a point of an archive: into a new data directory, or key by key. Everything here blocks.

The point is first rebuilt in a temporary SQLite file, which is encrypted if the archive is. That takes as much disk as a
member with this state, and memory for its index.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

import trio

from trimaran.hooks.loader import Plugins
from trimaran.hooks.storage import StateSnapshot, StateStore, StorageOptions
from trimaran.mvcc.revision import Revision
from trimaran.node import NodeConfig
from trimaran_backup.catalog import Catalog, Plan, only_catalog
from trimaran_backup.catalog import Target as Target
from trimaran_backup.destination import open_destination
from trimaran_backup.replay import replay
from trimaran_encrypted import Encryption, Keyring
from trimaran_tools import Pairs, ReadState, Restored, StateSource, StoredKeys, restore_state

Progress = Callable[[int], None]


def _no_progress(_files: int) -> None:
    return


@contextmanager
def recover(url: str, target: Target, keys: Keyring | None = None) -> Iterator[StoredKeys]:
    """Raises ArchiveError, StorageError."""
    catalog = only_catalog(open_destination(url))
    with _rebuilt(catalog, catalog.plan(target), target, keys, None, _no_progress) as state:
        yield StoredKeys(state)


def restore_archive(
    url: str,
    target: Target,
    config: NodeConfig,
    keys: Keyring | None = None,
    bump_revision: int = 0,
    progress: Progress = _no_progress,
) -> Restored:
    """Like trimaran_tools.restore_snapshot, and also raises ArchiveError."""
    catalog = only_catalog(open_destination(url))
    plan = catalog.plan(target)

    @contextmanager
    def opened(scratch: Path) -> Iterator[ReadState]:
        with _rebuilt(catalog, plan, target, keys, scratch, progress) as state, ExitStack() as snapshots:
            yield lambda: _parts(snapshots.enter_context(closing(state.snapshot())))

    return trio.run(restore_state, StateSource(url, opened), config, bump_revision)


def _parts(snapshot: StateSnapshot) -> tuple[Pairs, Iterator[Revision]]:
    return {bucket: list(snapshot.scan(bucket)) for bucket in snapshot.buckets()}, snapshot.revisions()


@contextmanager
def _rebuilt(
    catalog: Catalog, plan: Plan, target: Target, keys: Keyring | None, scratch: Path | None, progress: Progress
) -> Iterator[StateStore]:
    with TemporaryDirectory(prefix="trimaran-", dir=scratch) as folder:
        open_state = Plugins().storage("sqlite").open_state
        assert open_state is not None
        plain = open_state(StorageOptions(Path(folder)))
        with closing(plain if keys is None else Encryption(keys).wrap_state(plain)) as state:
            replay(catalog, plan, target, keys, state, progress)
            yield state
