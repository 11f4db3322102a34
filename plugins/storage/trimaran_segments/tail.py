"""The end of a growing file, written in whole blocks. Such writes may bypass the page cache (O_DIRECT).

Owns the memory for writes, which the kernel requires to be aligned, and the contents of an incomplete last block. These
bytes are written again, unchanged, together with the next record.
"""

from __future__ import annotations

from mmap import mmap
from typing import Final

BLOCK_BYTES: Final = 4096
#: Size of the memory that is kept between writes; a longer write uses its own. Unused pages cost nothing.
_KEPT_BYTES: Final = 4 * 1024 * 1024


class Tail:
    """Starts at the end of a file. `last` is the content of its last block so far."""

    __slots__ = ("_last", "_memory")

    def __init__(self, last: bytes = b"") -> None:
        self._last = last
        self._memory = mmap(-1, _KEPT_BYTES)

    def blocks(self, record: bytes) -> memoryview:
        """The blocks to write in order to add the record, beginning with the last existing one.

        Valid until the next call.
        """
        start = len(self._last)
        end = start + len(record)
        size = end + -end % BLOCK_BYTES
        memory = self._memory if size <= _KEPT_BYTES else mmap(-1, size)
        memory[:start] = self._last
        memory[start:end] = record
        memory[end:size] = bytes(size - end)
        self._last = memory[end - end % BLOCK_BYTES : end]
        return memoryview(memory)[:size]
