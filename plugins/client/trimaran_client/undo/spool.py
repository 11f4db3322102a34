"""Keeps the steps of a revert between the preview and the writes.

The writes are then exactly those of the preview, and a compaction meanwhile takes nothing away. Beyond MEMORY_BYTES the
steps go to a temporary file without a name, which only this process can read.
"""

from __future__ import annotations

import marshal
from collections.abc import Iterator, Sequence
from tempfile import SpooledTemporaryFile
from typing import Final

from trimaran_client.undo.steps import RevertAction, RevertStep

MEMORY_BYTES: Final = 16 * 1024 * 1024


class Spool:
    """Raises OSError. Its reads and writes block, each for one page."""

    def __init__(self) -> None:
        self._file = SpooledTemporaryFile(MEMORY_BYTES)  # noqa: SIM115 - see `close`
        self._sizes: list[int] = []

    def append(self, steps: Sequence[RevertStep]) -> None:
        """All pages must be appended before any is read."""
        if steps:
            self._sizes.append(self._file.write(marshal.dumps([(step.action.value, *step[1:]) for step in steps])))

    def pages(self) -> Iterator[list[RevertStep]]:
        offset = 0
        for size in self._sizes:
            self._file.seek(offset)
            offset += size
            rows = marshal.loads(self._file.read(size))  # noqa: S302 - written by `append`
            yield [RevertStep(RevertAction(action), *rest) for action, *rest in rows]

    def close(self) -> None:
        self._file.close()
