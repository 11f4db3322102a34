"""The order in which a compaction removes records: roughly that of their positions, without reading any.

A store keeps records by position. Removing neighbours together writes each of its pages once, instead of once for each
of its records, and frees pages long before the compaction ends. So the keys are sorted into *stages* by their oldest
record. A stage covers a range of revisions, and passes a key on to a later one if it has more to lose. The order in which
versions were replaced would be cheaper to keep, but it is random if the writes are.
"""

from __future__ import annotations

from typing import Final

from trimaran.mvcc.index import KeyIndex, Position

#: The average number of old versions in a stage.
_STAGE_RECORDS: Final = 256
#: Finding the stages of this many keys takes as long as removing one record.
_KEYS_PER_RECORD: Final = 4


class DropOrder:
    """For a compaction at `revision`, after one that has finished at `previous`."""

    def __init__(self, index: KeyIndex, previous: int, revision: int) -> None:
        self._index = index
        self._revision = revision
        self._first = max(0, previous)
        # Only keys with older records now are affected: later writes are above the revision.
        self._unsorted = list(index.older)
        count = 1 + max(index.old_versions.last_compacted, len(self._unsorted)) // _STAGE_RECORDS
        self._width = 1 + (revision - self._first) // count
        self._stages: list[list[bytes]] = [[] for _ in range(count)]
        self._at = 0

    @property
    def is_done(self) -> bool:
        return self._at == len(self._stages)

    def drop(self, records_max: int) -> list[Position]:
        """Do the work of removing about that many records from the index. Returns their positions, ascending."""
        left = records_max - self._sort_keys(records_max * _KEYS_PER_RECORD) // _KEYS_PER_RECORD
        positions: list[Position] = []
        while not self._unsorted and not self.is_done and left > 0:
            keys = self._stages[self._at]
            stage_end = self._first + (self._at + 1) * self._width
            while keys and left > 0:
                key = keys.pop()
                count_before = len(positions)
                next_main = self._index.drop(key, self._revision, stage_end, left, positions)
                if next_main:
                    self._assign(key, next_main)
                left -= max(1, len(positions) - count_before)
            if not keys:
                self._at += 1
        positions.sort()  # the store then finds each record, and its checksum, next to the previous one
        return positions

    def _sort_keys(self, keys_max: int) -> int:
        """Give keys their first stage, and return their number. Only that stage finds out whether a key loses anything."""
        count = min(keys_max, len(self._unsorted))
        for _ in range(count):
            key = self._unsorted.pop()
            main = self._index.oldest_main(key)
            if 0 < main < self._revision:
                self._assign(key, main)
        return count

    def _assign(self, key: bytes, main: int) -> None:
        self._stages[max(self._at, (main - self._first) // self._width)].append(key)
