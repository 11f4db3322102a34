"""A large temporary file that does not delay the log's syncs on the same disk.

Left alone, the operating system writes hundreds of megabytes in one burst, and frees them in another when the file is
closed. A sync that arrives meanwhile waits for all of it. This file does both in small steps.
"""

from __future__ import annotations

import io
import os
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO, Final

from trimaran.disk.fsync import fsync_data
from trimaran.disk.scratch import scratch_file

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer

SYNC_BYTES: Final = 2 * 1024 * 1024
_FREE_BYTES: Final = 8 * 1024 * 1024


def paced_temporary_file(directory: Path | None, check: Callable[[int], None] = lambda _: None) -> BinaryIO:
    """A file without a name. Writing and closing it wait for the disk, so do both on a worker thread.

    `check` is called after each step with the size of the next, and may raise to refuse it.
    """
    with scratch_file(directory) as file:
        return io.BufferedRandom(_PacedFile(os.dup(file.fileno()), check))


class _PacedFile(io.FileIO):
    def __init__(self, descriptor: int, check: Callable[[int], None]) -> None:
        super().__init__(descriptor, "r+")
        self._check = check
        self._unsynced_bytes = 0

    def write(self, data: ReadableBuffer, /) -> int:
        if self._unsynced_bytes >= SYNC_BYTES:
            self._unsynced_bytes = 0
            fsync_data(self.fileno())
            self._check(SYNC_BYTES)
        written = super().write(data)
        self._unsynced_bytes += written
        return written

    def close(self) -> None:
        try:
            if not self.closed:
                for size in range(os.fstat(self.fileno()).st_size - _FREE_BYTES, 0, -_FREE_BYTES):
                    self.truncate(size)
        finally:
            super().close()
