"""One checksum over a whole Raft log, for a log store that keeps it in a transactional database.

Each transaction stores a new *seal*: the log's random ID, the number of its writes, and a checksum of both with the hard
state, the start and all entries. So a changed, missing or outdated record is noticed.

A database whose newest pages are damaged may silently return to an earlier transaction, which has a valid seal. Therefore
the ID and the number are also written to a small file after each commit. That file is never synced: it may be behind the
log, missing or damaged, and then only proves less. Invariant: it is never ahead of a durable transaction.
"""

from __future__ import annotations

import os
from array import array
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from struct import Struct
from typing import Final

from trimaran import crc32c
from trimaran.hooks.storage import LogContents
from trimaran.order import Entry, HardState

#: The log's ID, and the number of its writes.
_COUNT: Final = Struct(">8sQ")
#: A seal that is cut to this size has no checksum: a release that knows no seals has changed the log since.
UNSEALED_BYTES: Final = _COUNT.size
#: The hard state, the start's index and term, the number of entries, and the sum of their checksums.
_CONTENTS: Final = Struct(">7Q")
_ENTRY: Final = Struct(">QQB")


def entry_checksum(entry: Entry) -> int:
    """The CRC-32C of the entry's index, term, kind and data."""
    checksum: int = crc32c.extend(crc32c.value(_ENTRY.pack(entry.index, entry.term, entry.kind)), entry.data)
    return checksum


class LogSeal:
    """Follows the changes of one log. Call `next` for each transaction, and `committed` once that is durable."""

    def __init__(self, path: Path) -> None:
        """`path` is the file for the number of writes."""
        self._path = path
        self._fd: int | None = None
        self._id, self._writes = os.urandom(8), 0
        self._checksums = array("I")
        self._sum = 0
        self.hard_state = HardState()
        self.start_index = self.start_term = 0

    @property
    def last_index(self) -> int:
        return self.start_index + len(self._checksums)

    def load(self, contents: LogContents, checksums: Sequence[int], seal: bytes | None) -> None:
        """Raises ValueError unless the contents match the stored seal, which is None if there has never been one."""
        self.reset(contents.start_index, contents.start_term, contents.hard_state)
        self.append(self.start_index + 1, checksums, None)
        if seal is None:
            return
        if len(seal) >= UNSEALED_BYTES:
            self._id, self._writes = _COUNT.unpack_from(seal)
        if len(seal) != UNSEALED_BYTES and seal != self._seal():
            raise ValueError(
                f"checksum mismatch in the log, which ends at entry {self.last_index}: "
                "entries are missing or damaged, or the hard state or the start is damaged"
            )
        if (known := self._known_writes()) > self._writes:
            raise ValueError(
                f"the log has lost its last writes and ends at entry {self.last_index}: "
                f"it has {self._writes} writes, but {self._path.name} has counted {known}"
            )

    def _known_writes(self) -> int:
        try:
            stored = self._path.read_bytes()
        except OSError:
            return 0
        count = stored[: _COUNT.size]
        is_valid = count.startswith(self._id) and stored == _with_checksum(count)
        return _COUNT.unpack(count)[1] if is_valid else 0

    def append(self, first: int, checksums: Sequence[int], hard_state: HardState | None) -> None:
        """Entries with these checksums, if there are any, replace those from index `first` on."""
        if checksums:
            self._drop(slice(first - self.start_index - 1, None))
            self._checksums.extend(checksums)
            self._sum += sum(checksums)
        if hard_state is not None:
            self.hard_state = hard_state

    def compact(self, index: int, term: int) -> None:
        self._drop(slice(index - self.start_index))
        self.start_index, self.start_term = index, term

    def reset(self, index: int, term: int, hard_state: HardState) -> None:
        self._drop(slice(None))
        self.start_index, self.start_term, self.hard_state = index, term, hard_state

    def _drop(self, part: slice) -> None:
        self._sum -= sum(self._checksums[part])
        del self._checksums[part]

    def next(self) -> bytes:
        """The seal to store together with the changes so far."""
        self._writes += 1
        return self._seal()

    def _seal(self) -> bytes:
        contents = _CONTENTS.pack(*self.hard_state, self.start_index, self.start_term, len(self._checksums), self._sum)
        return _with_checksum(_COUNT.pack(self._id, self._writes), contents)

    def committed(self) -> None:
        with suppress(OSError):  # the log is durable without this file
            if self._fd is None:
                self._fd = os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
            os.pwrite(self._fd, _with_checksum(_COUNT.pack(self._id, self._writes)), 0)

    def close(self) -> None:
        if self._fd is not None:
            os.close(self._fd)
            self._fd = None


def _with_checksum(data: bytes, also_covered: bytes = b"") -> bytes:
    checksum: int = crc32c.value(data + also_covered)
    return data + checksum.to_bytes(4)
