"""A write transaction: changes that become visible together, at one revision.

Changes go directly into the index, so the transaction reads its own writes; `abort` undoes them one by one. Others
may read meanwhile only if it is paused (`Store.pause_txn`), and nothing else may write.
Source: etcd server/storage/mvcc/kvstore_txn.go (behaviour).
"""

from __future__ import annotations

from collections.abc import Generator
from typing import TYPE_CHECKING

from trimaran.api.wire import encode_kv, encode_tombstone, lineage
from trimaran.mvcc.pace import KEYS_PER_DELETION, Pace, to_end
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
    def store(self) -> Store:
        return self._store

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

    def whole_slices(self, wires: list[bytes], pace: Pace) -> Generator[None, None, list[bytes]]:
        return self._store.whole_slices(wires, pace)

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
        return to_end(self.delete_slices(key, range_end, Pace()))

    def delete_slices(self, key: bytes, range_end: bytes, pace: Pace) -> Generator[None, None, list[bytes]]:
        """`delete_range` in slices."""
        self.metrics.deletes += 1
        index, before = self._store.index, len(self.prevs)
        if not range_end:
            self._delete([key] if key in index.live else [])
            return self.prevs[before:]  # type: ignore[return-value]  # a deleted key had a KeyValue
        while True:
            first, last = index.bounds(key, None if range_end == b"\0" else range_end)
            stop = min(last, first + _part_keys(pace))
            self._delete(index.keys[first:stop])
            if pace.ends_slice((stop - first) * KEYS_PER_DELETION):
                yield
            if stop == last:
                return self.prevs[before:]  # type: ignore[return-value]

    def delete_keys(self, keys: list[bytes]) -> None:
        """Like `delete_range` for each of these keys, which must exist and be in ascending order."""
        self.metrics.deletes += len(keys)
        self._delete(keys)

    def delete_keys_in_slices(self, keys: list[bytes], pace: Pace) -> Generator[None, None, None]:
        for first in range(0, len(keys), _part_keys(pace)):
            part = keys[first : first + _part_keys(pace)]
            self.delete_keys(part)
            if pace.ends_slice(len(part) * KEYS_PER_DELETION):
                yield

    def _delete(self, keys: list[bytes]) -> None:
        if not keys:
            return
        index, records, main = self._store.index, self.records, self.main
        live = index.live
        self.prevs += [live[key] for key in keys]
        index.delete(keys, main, len(records))
        for key in keys:
            records.append(Revision(main, len(records), key, 0, 0, 0, True, encode_tombstone(key)))

    def commit(self) -> None:
        """Apply the changes to the store. The revision increases only if there are any."""
        self._store.end_txn(self, self.records)

    def abort(self) -> None:
        """Undo all changes."""
        for record, prev in zip(reversed(self.records), reversed(self.prevs), strict=True):
            self._store.index.undo(record, prev)
        self.records, self.prevs = [], []
        self._store.end_txn(self, [])


def _part_keys(pace: Pace) -> int:
    """How many keys to delete at a time."""
    return 1 + pace.slice_keys // KEYS_PER_DELETION
