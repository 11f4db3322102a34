"""A copy of the entries that a member has applied most recently. Pure.

Invariants: the entries are contiguous and end at `last_index`; beyond BYTES_MAX, the oldest are dropped.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from trimaran.order import Entry
from trimaran_support.journal import decode_entries, encode_entries, offset_after

BYTES_MAX = 64 * 1024 * 1024
_BLOCK_BYTES: Final = 256 * 1024


@dataclass(slots=True)
class Block:
    """Encoded entries, from `first_index` up to `last_index`. `revision` and `made` are those of a Point after them."""

    first_index: int
    data: bytearray
    last_index: int
    revision: int
    made: int

    def entry(self, index: int) -> Entry:
        """Decoded each time: keeping even the last one would double the memory of large entries."""
        start = offset_after(self.data, index - self.first_index)
        return next(decode_entries(bytes(self.data[start:]), index))


class RecentEntries:
    def __init__(self, last_index: int) -> None:
        self.last_index = last_index
        self._blocks: deque[Block] = deque()
        self._size = 0

    @property
    def first_index(self) -> int:
        return self._blocks[0].first_index if self._blocks else self.last_index + 1

    def add(self, entries: Sequence[Entry], revision: int, made: int) -> None:
        blocks, data, last = self._blocks, encode_entries(entries), entries[-1]
        if blocks and len(blocks[-1].data) < _BLOCK_BYTES:
            block = blocks[-1]
            block.data += data
            block.last_index, block.revision, block.made = last.index, revision, made
        else:
            blocks.append(Block(entries[0].index, bytearray(data), last.index, revision, made))
        self.last_index = last.index
        self._size += len(data)
        while self._size > BYTES_MAX and len(blocks) > 1:
            self._size -= len(blocks.popleft().data)

    def entry(self, index: int) -> Entry | None:
        block = next((each for each in self._blocks if each.first_index <= index <= each.last_index), None)
        return None if block is None else block.entry(index)

    def size_after(self, index: int) -> int:
        """Approximate bytes of the entries after `index`."""
        return sum(len(block.data) for block in self._blocks if block.last_index > index)

    def after(self, index: int, size_bytes: int) -> tuple[list[bytes | bytearray], Block | None]:
        """Parts with the entries after `index`, until they have `size_bytes`, and their last block.

        Both may change with the next `add`.
        """
        parts: list[bytes | bytearray] = []
        last = None
        for block in self._blocks:
            if block.last_index > index and size_bytes > 0:
                start = offset_after(block.data, max(0, index + 1 - block.first_index))
                parts.append(block.data[start:] if start else block.data)
                size_bytes -= len(parts[-1])
                last = block
        return parts, last
