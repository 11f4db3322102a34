"""Compaction: removes records that no allowed read can see, in slices.

Which records are removed depends only on the history and the compaction revision: of each key, all records below the
revision except the newest, and also the newest if it is a tombstone. Records at the revision itself stay (a watch may
start there). Reads, writes and further compactions may run between slices; finishing a later compaction also finishes
an earlier one. The revision is stored when the compaction is scheduled and again when it is finished, each time with
the corresponding batch. After a restart, `resume` continues.
Source: etcd server/storage/mvcc/kvstore_compaction.go, key_index.go compact (behaviour).
"""

from __future__ import annotations

from bisect import insort
from typing import Final

from trimaran.mvcc.drop_order import DropOrder
from trimaran.mvcc.hash import HASHES_MAX
from trimaran.mvcc.hash_blocks import CompactionHash
from trimaran.mvcc.store import Store

#: An urgent compaction removes this many more records for each unsaved one, so that it outruns a burst of writes.
_RECORDS_PER_WRITE: Final = 4
_SLICES_MAX: Final = 8


class Compaction:
    """One compaction. Creating it schedules it: lower revisions can no longer be read. Then call `step` until it is
    True.

    Several may be pending; step them in the order of their creation. Raises CompactedRevision (also for the current
    compaction revision) or FutureRevision, with nothing changed.
    """

    def __init__(self, store: Store, revision: int, *, hashed: bool = True) -> None:
        """`hashed`: hash the whole history before removing anything. HashKV then returns this hash for the
        compaction revision, as in etcd.

        That reads all records up to the revision, except for unchanged blocks of the previous compaction.
        """
        previous, blocks = store.compact_revision, store.hash_blocks
        complete = store.finished_compact_revision == previous
        store.schedule_compaction(revision)
        # A hash that does not include everything since the previous compaction would be wrong (etcd issue 15919).
        covers = hashed and complete and revision != store.unhashed_revision
        self._set_up(store, revision, CompactionHash(store, previous, revision, blocks) if covers else None)

    def _set_up(self, store: Store, revision: int, work: CompactionHash | None) -> None:
        self.revision = revision
        self.done = False
        self._store = store
        self._hash = work
        self._hashed: CompactionHash | None = None
        self._order: DropOrder | None = None

    @classmethod
    def _scheduled(cls, store: Store) -> Compaction:
        compaction = cls.__new__(cls)
        compaction._set_up(store, store.compact_revision, None)
        return compaction

    def step(self, records_max: int) -> bool:
        """Read or remove about `records_max` records. Returns True when everything is done."""
        if self.done:
            return True
        if self._store.is_nearly_full:
            self._hash = None
        if self._hash is not None:
            self._step_hash(self._hash, records_max)
        else:
            self._step_drop(records_max)
        return self.done

    def _step_hash(self, work: CompactionHash, records_max: int) -> None:
        if self._store.dropping_revision > work.previous:
            self._hash = None  # a later compaction ran first and is removing the records
        elif work.step(records_max):
            self._hash = None
            self._hashed = work

    def _step_drop(self, records_max: int) -> None:
        store = self._store
        if self._order is None:
            self._order = DropOrder(store.index, store.finished_compact_revision, self.revision)
            store.dropping_revision = max(store.dropping_revision, self.revision)
        if store.compacts_urgently or store.is_nearly_full:
            records_max = min(_SLICES_MAX * records_max, records_max + _RECORDS_PER_WRITE * len(store.pending))
        store.drop(self._order.drop(records_max))
        if self._order.is_done:
            self._finish()

    def _finish(self) -> None:
        self.done = True
        self._order = None
        self._store.finish_compaction(self.revision)
        if self._hashed is not None:
            insort(self._store.hashes, self._hashed.result, key=lambda kept: kept.revision)
            del self._store.hashes[:-HASHES_MAX]
            if self._store.compact_revision == self.revision:
                self._store.hash_blocks = self._hashed.blocks


def resume(store: Store) -> Compaction | None:
    """The compaction that a restart interrupted, if any. Call this once, after `load`."""
    if store.finished_compact_revision == store.compact_revision:
        return None
    return Compaction._scheduled(store)
