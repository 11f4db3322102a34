"""Hashes of the history, equal on every member, and equal to etcd's for the same history.

HashKV is CRC-32C over the word "key" and then, in order, each record's 17 or 18 key bytes and its KeyValue. Which
records are included depends on the requested revision r and the compaction revision c:
* above c, up to r: all of them;
* up to c: those that are visible at r, except tombstones. If no key is visible at r, etcd includes those visible at c
  instead (which is what a finished compaction leaves).
So HashKV omits versions that are visible at c but not at r, and tombstones at c. Clients can still read those, so members
compare ReadableHash instead, which has every record up to r that a finished compaction at c leaves.
The key index decides all this, so the progress of a compaction, and of its commits, never changes a result.
Source: etcd server/storage/mvcc/hash.go, kvstore.go hashByRev, kvstore_compaction.go (behaviour).
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from trimaran import crc32c
from trimaran.mvcc.errors import CompactedRevision, FutureRevision
from trimaran.mvcc.revision import Revision, revision_key
from trimaran.mvcc.store import SLICE_RECORDS, KeyValueHash, Store

#: How many hashes of compactions a store keeps.
HASHES_MAX: Final = 10

SEED: Final[int] = crc32c.value(b"key")


class RecordHash:
    """Computes the hash for (c, r), in slices. No compaction above r may remove records meanwhile.

    `counts_tombstone`: a tombstone at r counts as visible, as it does for a compaction at r.
    """

    def __init__(self, store: Store, compact_revision: int, revision: int, *, counts_tombstone: bool = False) -> None:
        self.compact_revision = compact_revision
        self.revision = revision
        self._store = store
        self._counts_tombstone = counts_tombstone
        self._next = (0, 0)
        self._seen = SEED
        # The hash in case no key is visible at r; updated until a visible one is found.
        # Without a compaction, the two are equal.
        self._unseen = SEED
        self._sees = compact_revision <= 0

    @property
    def value(self) -> int:
        return self._seen if self._sees else self._unseen

    def skip_to(self, position: tuple[int, int], value: int) -> None:
        """The records before `position` have the hash `value`, and at least one of them is visible at r."""
        self._next, self._seen, self._sees = position, value, True

    def step(self, records_max: int) -> bool:
        """Read up to `records_max` records, fewer if they are large. Returns True at the end."""
        records, more = self._store.pending.page(self._next, records_max)
        done = not more
        seen: list[bytes] = []
        unseen: list[bytes] = []
        for record in records:
            if record.main > self.revision:
                done = True
                break
            self._add(record, seen, unseen)
        self._seen = crc32c.extend(self._seen, b"".join(seen))
        self._unseen = crc32c.extend(self._unseen, b"".join(unseen))
        if records:
            self._next = (records[-1].main, records[-1].sub + 1)
        return done

    def _add(self, record: Revision, seen: list[bytes], unseen: list[bytes]) -> None:
        main, sub, tombstone = record.main, record.sub, record.tombstone
        compacted = main <= self.compact_revision
        if compacted and tombstone:
            return
        visible = False
        if compacted or not self._sees:
            visible = is_newest(self._store, record, self.revision)
            if visible and (not tombstone or (self._counts_tombstone and main == self.revision)):
                self._sees = True
        data = (revision_key(main, sub, tombstone), record.wire)
        if not compacted or visible:
            seen += data
        if not self._sees and (not compacted or is_newest(self._store, record, self.compact_revision)):
            unseen += data


class ReadableHash(RecordHash):
    """Covers every record up to r that a read or a watch can return."""

    def _add(self, record: Revision, seen: list[bytes], unseen: list[bytes]) -> None:  # noqa: ARG002 - the base's signature
        compacted = self.compact_revision
        if record.main >= compacted or (not record.tombstone and is_newest(self._store, record, compacted)):
            seen += (revision_key(record.main, record.sub, record.tombstone), record.wire)
            self._sees = True


def is_newest(store: Store, record: Revision, revision: int) -> bool:
    """Whether this is the newest record of its key up to `revision`."""
    newest = store.index.newest(record.key, revision)
    return newest is not None and newest[0] == record.main and newest[1] == record.sub


class HashKV:
    """A HashKV request: call `step` until it returns True, then read `result`. Revision 0 is the current one.

    Raises CompactedRevision or FutureRevision. `step` also raises CompactedRevision if a compaction passes the revision
    meanwhile. After a compaction at a lower revision, the work restarts, because the result is different. If a finished
    compaction has left a hash for exactly this revision, that is the result, as in etcd. `fresh` computes it from the
    current data instead. `readable`, which needs `fresh`, computes ReadableHash.
    """

    def __init__(self, store: Store, revision: int = 0, *, fresh: bool = False, readable: bool = False) -> None:
        kept = () if fresh else store.hashes
        self.result: KeyValueHash | None = next((each for each in kept if each.revision == revision), None)
        self._store = store
        self._readable = readable
        self._revision = revision or store.revision
        if self.result is None:
            self._work = self._begin()

    def _begin(self) -> RecordHash:
        revision, store = self._revision, self._store
        if 0 < revision < store.compact_revision:
            raise CompactedRevision(revision, store.compact_revision)
        if revision > store.revision:
            raise FutureRevision(revision, store.revision)
        return (ReadableHash if self._readable else RecordHash)(store, store.compact_revision, revision)

    def step(self, records_max: int) -> bool:
        if self.result is not None:
            return True
        if self._work.compact_revision != self._store.compact_revision:
            self._work = self._begin()
        if not self._work.step(records_max):
            return False
        self.result = KeyValueHash(self._work.value, self._work.compact_revision, self._revision)
        return True


def hash_kv(store: Store, revision: int = 0) -> KeyValueHash:
    """HashKV in one step. Blocks while it reads the whole history."""
    work = HashKV(store, revision)
    while not work.step(SLICE_RECORDS):
        pass
    assert work.result is not None
    return work.result


def extend_hash(value: int, pairs: Iterable[tuple[bytes, bytes]]) -> int:
    """Continue a hash with pairs of other buckets (the Hash request includes all of a member's state)."""
    for key, stored in pairs:
        value = crc32c.extend(value, key + stored)
    return value
