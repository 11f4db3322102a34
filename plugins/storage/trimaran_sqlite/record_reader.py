"""Reads many records at a time on a connection of its own, for a thread that runs alongside a busy loop.

Python's sqlite3 releases the interpreter's lock for every row and every column, and a busy thread returns it up to 5 ms
later. So a statement returns its records as one blob: each has its length before it, in hexadecimal digits.
"""

from __future__ import annotations

import sqlite3
import threading
from collections.abc import Sequence
from pathlib import Path

from trimaran.hooks.storage import StorageCorruptError, StorageError
from trimaran_sqlite.database import connect_reader, storage_errors

#: No record has this position.
NOWHERE = -1
#: Larger records are read singly, because SQLite copies each part of the blob several times.
_JOINED_BYTES_MAX = 32 * 1024
_DIGITS = 4
_MISSING = 0xFFFF
_SINGLY = 0xFFFE
_PART = (
    f"coalesce((SELECT CASE WHEN typeof(record) = 'blob' AND length(record) <= {_JOINED_BYTES_MAX} "  # noqa: S608
    f"THEN printf('%04x', length(record)) || record ELSE '{_SINGLY:x}' END "
    f"FROM revisions WHERE position = ?), '{_MISSING:x}')"
)
_ONE = "SELECT record FROM revisions WHERE position = ?"
#: A statement for each number of positions, ascending.
_COUNTS = (1, 4, 16, 64, 128)


def _joined(count: int) -> str:
    """A balanced tree, as a chain would copy quadratically. `group_concat` of older versions stops at a NUL."""
    return _PART if count == 1 else f"({_joined(count // 2)} || {_joined(count // 2)})"


_SELECTS = {count: f"SELECT CAST({_joined(count)} AS BLOB)" for count in _COUNTS}


class RecordReader:
    """Thread-safe. Connects at the first read, when the file must have a `Writer`."""

    __slots__ = ("_closed", "_connection", "_lock", "_path")

    def __init__(self, path: Path) -> None:
        self._path = path
        self._lock = threading.Lock()
        self._connection: sqlite3.Connection | None = None
        self._closed = False

    def read(self, positions: Sequence[int]) -> list[bytes | None]:
        with storage_errors(self._path, "reading"), self._lock:
            if self._closed:
                raise StorageError(f"{self._path} is closed")
            if self._connection is None:
                self._connection = connect_reader(self._path)
            return read_records(self._path, self._connection, positions)

    def close(self) -> None:
        with self._lock:
            self._closed = True
            if self._connection is not None:
                self._connection.close()


def read_records(path: Path, connection: sqlite3.Connection, positions: Sequence[int]) -> list[bytes | None]:
    """The record at each position, or None. Raises sqlite3.Error, StorageCorruptError."""
    found: list[bytes | None] = []
    for start in range(0, len(positions), _COUNTS[-1]):
        part = positions[start : start + _COUNTS[-1]]
        count = next(count for count in _COUNTS if count >= len(part))
        [(blob,)] = connection.execute(_SELECTS[count], [*part, *[NOWHERE] * (count - len(part))]).fetchall()
        at = 0
        for position in part:
            size = int(blob[at : at + _DIGITS], 16)
            at += _DIGITS
            if size <= _JOINED_BYTES_MAX:
                found.append(blob[at : at + size])
                at += size
            else:
                found.append(_read_singly(path, connection, position) if size == _SINGLY else None)
    return found


def _read_singly(path: Path, connection: sqlite3.Connection, position: int) -> bytes | None:
    for (record,) in connection.execute(_ONE, (position,)).fetchall():
        if not isinstance(record, bytes):
            raise StorageCorruptError(f"{path} has an invalid record at {position}")
        return record
    return None
