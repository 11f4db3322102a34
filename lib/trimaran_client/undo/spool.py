"""Keeps pages of rows in bounded memory, such as the steps of a revert between the preview and the writes.

Beyond MEMORY_BYTES they go to a temporary file without a name. The store may be encrypted at rest, so the file is too,
with a key that exists only in memory. The cipher is SHAKE-256 as a key stream, because the client needs no crypto library.
"""

from __future__ import annotations

import hashlib
import marshal
import secrets
from collections.abc import Iterator
from tempfile import SpooledTemporaryFile
from typing import Final, Generic, TypeVar

MEMORY_BYTES: Final = 16 * 1024 * 1024
R = TypeVar("R")


class Spool(Generic[R]):
    """Rows are made of plain tuples, bytes, text and numbers. Raises OSError. Reads and writes block, for one page."""

    def __init__(self) -> None:
        self._file = SpooledTemporaryFile(MEMORY_BYTES)  # noqa: SIM115 - see `close`
        self._key = secrets.token_bytes(32)
        self._sizes: list[int] = []

    def append(self, rows: list[R]) -> None:
        """All pages must be appended before any is read."""
        if rows:
            data = marshal.dumps(rows)
            self._sizes.append(self._file.write(self._crypt(len(self._sizes), data)))

    def pages(self) -> Iterator[list[R]]:
        offset = 0
        for number, size in enumerate(self._sizes):
            self._file.seek(offset)
            offset += size
            yield marshal.loads(self._crypt(number, self._file.read(size)))  # noqa: S302 - written by `append`

    def close(self) -> None:
        self._file.close()

    def _crypt(self, page: int, data: bytes) -> bytes:
        stream = hashlib.shake_256(self._key + page.to_bytes(8)).digest(len(data))
        return (int.from_bytes(data) ^ int.from_bytes(stream)).to_bytes(len(data))
