"""Fills a new shared log with the state of a data directory, such as one that was just restored or migrated.

The state becomes the log's first snapshot, before any entry. What belongs to the old cluster stays behind.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from trimaran.hooks.loader import Plugins, make_options
from trimaran.hooks.log import QuietLog
from trimaran.hooks.order import Position, SharedLog, SharedLogError, SharedLogOptions
from trimaran.hooks.storage import StateSnapshot
from trimaran.mvcc.revision import Revision
from trimaran.runtime.base.config import NodeConfig
from trimaran.runtime.storage.stores import open_directory
from trimaran.runtime.storage.wrappers import open_wrappers
from trimaran.state import leases, meta
from trimaran.state.dump import dump
from trimaran_server.shared_log.initial_state import FirstState
from trimaran_tools.state_digest import LEFT_BEHIND, OWN_META

_TAKEN = "a cluster already exists there: choose another location for the new one, such as another schema"
#: The member ID under which a restore attends.
_RESTORER = 1


def open_new_log(config: NodeConfig, plugins: Plugins) -> SharedLog:
    """Open the log of `config.order`. Raises SharedLogError if it has a cluster already, AwayError, PluginError."""
    plugin = plugins.order(config.order)
    if plugin.open_shared_log is None:
        raise SharedLogError(f"--order {plugin.name} does not use a shared log: use --data-dir instead")
    wrappers = open_wrappers(config, plugins)
    log = plugin.open_shared_log(SharedLogOptions(QuietLog(), make_options(plugin, config.order_options)))
    if log.load(lambda _: None) is not None:
        log.close()
        raise SharedLogError(_TAKEN)
    return wrappers.shared_log(log)


def reserve_for_restore(log: SharedLog) -> None:
    """Keep members from starting until the log is filled. Blocks, and raises SharedLogError, AwayError.

    A member saves a snapshot before it attends, so it takes a log with a term but no snapshot as reserved.
    """
    log.attend(_RESTORER)
    log.leave(_RESTORER)


def fill_log(log: SharedLog, config: NodeConfig, plugins: Plugins) -> None:
    """Save the data directory's state as the shared log's first snapshot.

    Blocks. No member may use `config.data_dir`. Raises StorageError, SharedLogError, AwayError, PluginError.
    """
    opened = open_directory(config, plugins)
    try:
        snapshot = opened.state.snapshot()
        try:
            if not log.save(Position(0, 0, 0), dump(_ExportedState(snapshot, log.cluster_id))):
                raise SharedLogError(_TAKEN)
        finally:
            snapshot.close()
    finally:
        opened.close()


class _ExportedState:
    """A state without its old cluster, as a source for `dump`."""

    def __init__(self, snapshot: StateSnapshot, cluster_id: int) -> None:
        self._snapshot = snapshot
        self._meta = FirstState(cluster_id).meta

    def buckets(self) -> Sequence[str]:
        return sorted({meta.BUCKET, *self._snapshot.buckets()} - LEFT_BEHIND)

    def scan(self, bucket: str) -> Iterator[tuple[bytes, bytes]]:
        if bucket == leases.BUCKET:
            # Only a lone member with a log of its own uses deadlines, and older releases could not load them.
            return ((key, leases.restored_value(value, b"")) for key, value in self._snapshot.scan(bucket))
        if bucket != meta.BUCKET:
            return self._snapshot.scan(bucket)
        kept = {key: value for key, value in self._snapshot.scan(bucket) if key not in OWN_META}
        return iter(sorted({**kept, **self._meta}.items()))

    def revisions(self) -> Iterator[Revision]:
        return self._snapshot.revisions()
