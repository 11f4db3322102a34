"""A write transaction: changes that become visible together, at one revision.

Changes go directly into the index, so the transaction reads its own writes; `abort` undoes them one by one. Nothing
else may use the store meanwhile: the apply loop opens, uses and ends a transaction without interruption.
Source: etcd server/storage/mvcc/kvstore_txn.go (behaviour).
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from trimaran.api.wire import encode_kv, encode_tombstone, lineage
from trimaran.mvcc.revision import Revision

if TYPE_CHECKING:
    from trimaran.mvcc.store import RangeResult, Store


class WriteTxn:
    """Made by Store.write; ends with `commit` or `abort`.

    Attributes:
        records: its changes, in order.
        prevs: for each change the replaced KeyValue or its stub, which may be from the same transaction.
    """

    __slots__ = ("_store", "main", "metrics", "prevs", "records")

    def __init__(self, store: Store) -> None:
        self._store = store
        self.records: list[Revision] = []
        self.prevs: list[bytes | None] = []
        self.main = store.revision + 1
        self.metrics = store.metrics

    @property
    def changed(self) -> bool:
        return bool(self.records)

    @property
    def last(self) -> Revision:
        """The newest change; there must be one."""
        return self.records[-1]

    @property
    def revision(self) -> int:
        """What reads at revision 0 see: the store's revision, or the transaction's own once it has written."""
        return self.main if self.records else self.main - 1

    def peek(self, key: bytes) -> bytes | None:
        return self._store.peek(key)

    def get(self, key: bytes) -> bytes | None:
        return self._store.get(key)

    def whole(self, wire: bytes) -> bytes:
        return self._store.whole(wire)

    def range(
        self,
        key: bytes,
        range_end: bytes,
        *,
        revision: int = 0,
        limit: int = 0,
        count_only: bool = False,
        stubs: bool = False,
    ) -> RangeResult:
        """Like Store.range. Own writes are visible at revision 0 and at `main`, but not at the revision before."""
        return self._store.range_at(key, range_end, revision, limit, count_only, self.revision, stubs)

    def put(self, key: bytes, value: bytes, lease: int) -> bytes | None:
        """Write a key; returns its previous KeyValue or stub."""
        prev = self.peek(key)
        main, sub = self.main, len(self.records)
        if prev is None:
            created, prev_main, version = main, 0, 1
        else:
            created, prev_main, version = lineage(prev)
            version += 1
        wire = encode_kv(key, created, main, version, value, lease)
        self._store.index.put(key, wire, main, sub, prev_main)
        self.records.append(Revision(main, sub, key, created, version, lease, False, wire))
        self.prevs.append(prev)
        metrics = self.metrics
        metrics.puts += 1
        metrics.put_bytes += len(key) + len(value)
        return prev

    def delete_range(self, key: bytes, range_end: bytes) -> list[bytes]:
        """Delete the keys that `range` finds for the same bounds; returns their KeyValues or stubs, in key order."""
        self.metrics.deletes += 1
        index = self._store.index
        if not range_end:
            keys = [key] if key in index.live else []
        else:
            first, last = index.bounds(key, None if range_end == b"\0" else range_end)
            keys = index.keys[first:last]
        return self._delete(keys)

    def delete_keys(self, keys: list[bytes]) -> None:
        """Like `delete_range` for each of these keys, which must exist and be in ascending order."""
        self.metrics.deletes += len(keys)
        self._delete(keys)

    def _delete(self, keys: list[bytes]) -> list[bytes]:
        if not keys:
            return []
        index, records, main = self._store.index, self.records, self.main
        live = index.live
        prevs = [live[key] for key in keys]
        index.delete(keys, main, len(records))
        for key in keys:
            records.append(Revision(main, len(records), key, 0, 0, 0, True, encode_tombstone(key)))
        self.prevs += prevs
        return prevs

    def commit(self) -> None:
        """Apply the changes to the store. The revision increases only if there are any."""
        self._store.end_txn(self, self.records)

    def abort(self) -> None:
        """Undo all changes."""
        for record, prev in zip(reversed(self.records), reversed(self.prevs), strict=True):
            self._store.index.undo(record, prev)
        self.records, self.prevs = [], []
        self._store.end_txn(self, [])
