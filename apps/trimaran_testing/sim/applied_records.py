"""The revision records that the members have applied, whether or not they ever reach a disk."""

from __future__ import annotations

from trimaran.mvcc.batch import WriteBatch
from trimaran.mvcc.revision import Revision
from trimaran.mvcc.store import Store


class AppliedRecords:
    """Collects records from the members' unsaved batches, because a compaction may remove one before it is ever saved."""

    def __init__(self) -> None:
        self.by_position: dict[tuple[int, int], Revision] = {}
        self._seen: dict[object, tuple[int, WriteBatch]] = {}

    def collect(self, host: object, store: Store) -> None:
        """Call this after each turn. The batch of the turn before may have been taken for saving since."""
        revision, batch = self._seen.get(host, (0, store.batch))
        self._seen[host] = store.revision, store.batch
        for record in (*batch.revisions, *store.batch.revisions) if store.revision != revision else ():
            self.by_position.setdefault(record.position, record)
