"""The hash of a compaction, without reading the old records that have not changed since the previous one.

For a compaction at r after one at c, the hash begins with the records below c that are visible at r (hash.py). They are
hashed in blocks, which the next compaction gets. It reads only the blocks in which a key was changed or deleted.
Invariant: no block is empty, and each begins where the one before it ends.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator
from typing import Final

from trimaran.mvcc import crc, history
from trimaran.mvcc.hash import SEED, RecordHash, is_newest
from trimaran.mvcc.index import Position
from trimaran.mvcc.revision import revision_key
from trimaran.mvcc.store import HashBlock, KeyValueHash, Store

#: Maximum number of records in a block. A block takes about 300 bytes of memory.
BLOCK_RECORDS: Final = 128


class CompactionHash:
    """Call `step` until it returns True, then read `result` and `blocks`. No records may be removed meanwhile.

    The compaction at `previous` must be finished. `known` has its blocks, or is empty.
    """

    def __init__(self, store: Store, previous: int, revision: int, known: list[HashBlock]) -> None:
        self.previous = previous
        self.blocks: list[HashBlock] = []
        self._store = store
        self._revision = revision
        self._value = SEED
        self._rest = RecordHash(store, previous, revision, counts_tombstone=True)
        self._work = self._hash_old_records(known)

    @property
    def result(self) -> KeyValueHash:
        return KeyValueHash(self._rest.value, self.previous, self._revision)

    def step(self, records_max: int) -> bool:
        """Do about as much work as reading `records_max` records."""
        for cost in self._work:
            records_max -= cost
            if records_max <= 0:
                return False
        self._work = iter(())  # compiled, a finished generator still refers to this object
        return self._rest.step(records_max)

    def _hash_old_records(self, known: list[HashBlock]) -> Iterator[int]:
        """Yields the cost of each part of the work, in records."""
        ends = [end for end, _ in known]
        # The last block is always read, so that it fills up.
        changed = {len(known) - 1}
        if known:
            for past in list(self._store.index.older.values()):
                # The previous compaction has left at most one record of a key below its revision.
                main, sub, _ = history.position(past, 0)
                changed.add(bisect_right(ends, (main, sub)))
                yield 1
        start = (0, 0)
        for number, block in enumerate(known):
            if number not in changed:
                if number - 1 in changed:
                    yield from self._read(start, ends[number - 1])
                self._add(block)
                start = ends[number]
                yield 1
        yield from self._read(start, (self.previous, 0))
        if self.blocks:
            self._rest.skip_to((self.previous, 0), self._value)

    def _read(self, start: Position, end: Position) -> Iterator[int]:
        """Add blocks for the records in [start, end)."""
        while start < end:
            records = self._store.pending.records(start, BLOCK_RECORDS)
            cost = len(records)
            while records and records[-1].position >= end:
                records.pop()
            start = end if len(records) < BLOCK_RECORDS else (records[-1].main, records[-1].sub + 1)
            parts: list[bytes] = []
            for record in records:
                if not record.tombstone and is_newest(self._store, record, self._revision):
                    parts += (revision_key(record.main, record.sub, False), record.wire)
            if parts:
                self._add((start, crc.summary(b"".join(parts))))
            yield cost

    def _add(self, block: HashBlock) -> None:
        self.blocks.append(block)
        self._value = crc.extend(self._value, block[1])
