"""The hash of a compaction, without reading the old records that have not changed since the previous one.

For a compaction at r after one at c, the hash begins with the records below c that are visible at r (hash.py). They are
hashed in blocks. The next compaction reuses the blocks in which no key was changed or deleted, and reads the rest.
Invariants: no block is empty; each begins where the one before it ends; no two neighbours would fit into one block.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator
from typing import Final

from trimaran.mvcc import crc, history
from trimaran.mvcc.hash import SEED, RecordHash, is_newest
from trimaran.mvcc.index import Position
from trimaran.mvcc.pending import SLICE_BYTES
from trimaran.mvcc.revision import revision_key
from trimaran.mvcc.store import SLICE_RECORDS, HashBlock, KeyValueHash, Store

#: Maximum number of records in a block. A block takes about 300 bytes of memory.
BLOCK_RECORDS: Final = 128


class CompactionHash:
    """Call `step` until it returns True, then read `result` and `blocks`. No records may be removed meanwhile.

    The compaction at `previous` must be finished. `known` has its blocks, or is empty.
    """

    def __init__(self, store: Store, previous: int, revision: int, known: list[HashBlock]) -> None:
        self.previous = previous
        self._rest = RecordHash(store, previous, revision, counts_tombstone=True)
        old = _OldRecords(store, self._rest)
        self.blocks = old.blocks
        self._work = old.hash(known)

    @property
    def result(self) -> KeyValueHash:
        return KeyValueHash(self._rest.value, self.previous, self._rest.revision)

    def step(self, records_max: int) -> bool:
        """Do about as much work as reading `records_max` records."""
        for cost in self._work:
            records_max -= cost
            if records_max <= 0:
                return False
        return self._rest.step(records_max)


class _OldRecords:
    """Hashes the records below c, and lets `rest` continue from there."""

    def __init__(self, store: Store, rest: RecordHash) -> None:
        self.blocks: list[HashBlock] = []
        self._store = store
        self._rest = rest
        self._value = SEED

    def hash(self, known: list[HashBlock]) -> Iterator[int]:
        """Yields the cost of each part of the work, in records."""
        ends = [block.end for block in known]
        changed: set[int] = set()
        if known:
            for past in list(self._store.index.older.values()):
                # The previous compaction has left at most one record of a key below its revision.
                main, sub, _ = history.position(past, 0)
                changed.add(bisect_right(ends, (main, sub)))
                yield 1
        start, end = (0, 0), (self._rest.compact_revision, 0)
        for number, block in enumerate(known):
            if number not in changed:
                if number - 1 in changed:
                    yield from self._read(start, ends[number - 1])
                self._add(block)
                start = block.end
                yield 1
        yield from self._read(start, end)
        if self.blocks:
            self._rest.skip_to(end, self._value)

    def _read(self, start: Position, end: Position) -> Iterator[int]:
        """Add blocks for the records in [start, end)."""
        while start < end:
            records, more = self._store.pending.page(start, BLOCK_RECORDS)
            cost = max(len(records), sum([len(record.wire) for record in records]) * SLICE_RECORDS // SLICE_BYTES)
            while records and records[-1].position >= end:
                records.pop()
                more = False
            start = (records[-1].main, records[-1].sub + 1) if more else end
            parts: list[bytes] = []
            for record in records:
                if not record.tombstone and is_newest(self._store, record, self._rest.revision):
                    parts += (revision_key(record.main, record.sub, False), record.wire)
            if parts:
                self._add(HashBlock(start, len(parts) // 2, crc.summary(b"".join(parts))))
            yield cost

    def _add(self, block: HashBlock) -> None:
        self._value = crc.extend(self._value, block.summary)
        if self.blocks and self.blocks[-1].records + block.records <= BLOCK_RECORDS:
            last = self.blocks.pop()
            block = HashBlock(block.end, last.records + block.records, crc.join(last.summary, block.summary))
        self.blocks.append(block)
