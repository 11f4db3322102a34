"""A restored data directory that follows the store of its snapshot, before any member runs on it.

Owns how changes of another store get into the state, at their original revisions. They bypass the log: the directory's
log begins after the restored state (restore.py), which is this state once it is closed. No lease expires meanwhile,
because only running members have clocks.
Invariants: revisions follow one another without a gap; create revision and version of each change are equal to the
source's, or CatchUpError is raised and nothing of that change is kept; after `settle` every lease named by a key
exists. Methods block, and must be called one at a time.
Source: etcd server/storage/mvcc/kvstore_txn.go (behaviour); hooks/storage.py.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import closing
from struct import Struct
from typing import NamedTuple

from trimaran.hooks.loader import Plugins
from trimaran.mvcc.batch import WriteBatch
from trimaran.mvcc.compaction import Compaction, resume
from trimaran.mvcc.hash import hash_kv
from trimaran.mvcc.store import SLICE_RECORDS, KeyValueHash, Store
from trimaran.mvcc.txn import WriteTxn
from trimaran.runtime.base.config import NodeConfig
from trimaran.runtime.storage.identity import Identity, write_identity
from trimaran.runtime.storage.stores import open_directory
from trimaran.state import leases
from trimaran.state.membership import initial_members
from trimaran_tools.state_digest import StateDigest, store_cluster_id
from trimaran_tools.value_cache import VALUE_CACHE_BYTES

_LEASE_KEY = Struct(">Q")
_LEASE_VALUE = Struct(">qq")
_ID_MASK = (1 << 64) - 1


class CatchUpError(Exception):
    """A change does not fit the current state. The message names the revision and the difference."""


class Change(NamedTuple):
    """One change, as a watch reports it. `value` None is a deletion, which has neither version nor lease."""

    revision: int
    key: bytes
    value: bytes | None
    create_revision: int = 0
    version: int = 0
    lease: int = 0


class CatchUpDirectory:
    """Opens `config.data_dir`, which was restored but not yet used by a member, and loads its index.

    Raises StorageError, PluginError. Always close it.
    """

    def __init__(self, config: NodeConfig, plugins: Plugins) -> None:
        self._closed = False
        self._config = config
        self._opened = open_directory(config, plugins)
        try:
            self._store = Store(self._opened.state, WriteBatch(), VALUE_CACHE_BYTES, load_values=False)
            self._store.load()
            self._leased = self._store.leased
            self._finish(resume(self._store))
            self._commit()
        except BaseException:
            self._opened.close()
            raise

    @property
    def revision(self) -> int:
        return self._store.revision

    @property
    def keys(self) -> int:
        """The number of keys."""
        return len(self._store.index.live)

    def append(self, changes: Iterable[Change]) -> None:
        """Add whole revisions, in order.

        Raises StorageError, or CatchUpError; the revisions before the failed one are kept.
        """
        writing: WriteTxn | None = None
        try:
            for change in changes:
                if writing is None or writing.main != change.revision:
                    if writing is not None:
                        writing.commit()
                        writing = None
                    writing = self._begin(change)
                self._write(writing, change)
        except CatchUpError:
            if writing is not None:
                writing.abort()
            self._commit()
            raise
        if writing is not None:
            writing.commit()
        self._commit()

    def _begin(self, change: Change) -> WriteTxn:
        if change.revision != self._store.revision + 1:
            raise CatchUpError(f"revision {change.revision} does not follow {self._store.revision}")
        return self._store.write()

    def _write(self, writing: WriteTxn, change: Change) -> None:
        if change.value is None:
            if not writing.delete_range(change.key, b""):
                raise CatchUpError(f"revision {change.revision} deletes {change.key!r}, which does not exist")
            self._leased.pop(change.key, None)
            return
        writing.put(change.key, change.value, change.lease)
        record = writing.last
        if (record.create_revision, record.version) != (change.create_revision, change.version):
            raise CatchUpError(
                f"revision {change.revision} has {change.key!r} at version {change.version}, created at "
                f"{change.create_revision}, but the copy has {record.version}, created at {record.create_revision}"
            )
        if change.lease:
            self._leased[change.key] = change.lease
        else:
            self._leased.pop(change.key, None)

    def settle(self, granted: Mapping[int, tuple[int, int]], compact_revision: int) -> KeyValueHash:
        """Set the leases to `granted` (granted and remaining seconds by id), compact, and make everything durable.

        Returns the hash of the resulting state. May be called again after more changes.
        Raises StorageError, or CatchUpError if a key has a lease that is not in `granted`.
        """
        for key, lease in self._leased.items():
            if lease not in granted:
                raise CatchUpError(f"key {key!r} has lease {lease & _ID_MASK:x}, which does not exist")
        self._set_leases(granted)
        if compact_revision > self._store.compact_revision:
            self._finish(Compaction(self._store, compact_revision, hashed=False))
        self._commit()
        self._opened.state.sync()
        return hash_kv(self._store)

    def bind_identity(self) -> None:
        """After the last `settle`: derive the cluster ID from the final state, durably. Raises StorageError, OSError."""
        config, state = self._config, self._opened.state
        initial = initial_members(dict(config.initial_peer_urls()), config.initial_cluster_token)
        ids = {member.name: member.id for member in initial}
        # A single founder has no other to differ from, so the source's writers need not wait for this pass.
        if len(ids) == 1:
            return
        with closing(state.snapshot()) as snapshot:
            pairs = {bucket: list(snapshot.scan(bucket)) for bucket in snapshot.buckets()}
            # Only the granted TTLs: the remaining ones keep falling while the source has no writes.
            pairs[leases.BUCKET] = [(key, value[:8]) for key, value in pairs.get(leases.BUCKET, ())]
            digest = StateDigest(pairs)
            for record in snapshot.revisions():
                digest.add(record)
        cluster = digest.cluster_id(ids.values())
        store_cluster_id(state, cluster)
        write_identity(config.data_dir, Identity(ids[config.name], cluster), restored=True)

    def _set_leases(self, granted: Mapping[int, tuple[int, int]]) -> None:
        batch = self._store.batch
        wanted = {_LEASE_KEY.pack(lease & _ID_MASK): _LEASE_VALUE.pack(*times) for lease, times in granted.items()}
        for key, value in self._opened.state.scan(leases.BUCKET):
            if key not in wanted:
                batch.delete(leases.BUCKET, key)
            elif wanted[key] == value:
                del wanted[key]
        for key, value in sorted(wanted.items()):
            batch.put(leases.BUCKET, key, value)

    def _finish(self, compaction: Compaction | None) -> None:
        while compaction is not None and not compaction.step(SLICE_RECORDS):
            self._commit()

    def _commit(self) -> None:
        batch, self._store.batch = self._store.batch, WriteBatch()
        if batch:
            self._opened.state.commit(batch)
            self._store.committed(batch)

    def close(self) -> None:
        """Close the stores. May be called again."""
        if not self._closed:
            self._closed = True
            self._opened.close()
