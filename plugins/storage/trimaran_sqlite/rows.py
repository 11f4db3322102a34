"""Converts revision records to parameters of the statements that write them, and rows to records.

Separate from state.py because every change passes here: compiled, it takes a third of the time per record.
"""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from typing import Final

from trimaran.hooks.storage import StorageCorruptError, StorageError
from trimaran.mvcc.revision import Revision
from trimaran_sqlite.schema import MAIN_MAX, SUB_BITS, SUB_MAX

INDEX_COLUMNS: Final = "position, key, create_revision, version, lease, tombstone"
COLUMNS: Final = INDEX_COLUMNS + ", record"


def check_positions(revisions: list[Revision]) -> None:
    """Raises StorageError for a revision that SQLite cannot store."""
    for revision in revisions:
        _position(revision)


def _position(revision: Revision) -> int:
    main, sub = revision.main, revision.sub
    if sub > SUB_MAX or main > MAIN_MAX:
        raise StorageError(
            f"revision {main}.{sub} exceeds SQLite's maximum ({MAIN_MAX}.{SUB_MAX}): use another storage backend"
        )
    return main << SUB_BITS | sub


def parameters(revisions: Iterable[Revision]) -> list[object]:
    """COLUMNS of each record, one after another. Raises StorageError for a revision that SQLite cannot store.

    sqlite3 first searches for an adapter for every bytes and bool object, without success; it does not do that for
    bytearrays and numbers.
    """
    found: list[object] = []
    for revision in revisions:
        found.append(_position(revision))
        found.append(bytearray(revision.key))
        found.append(revision.create_revision)
        found.append(revision.version)
        found.append(revision.lease)
        found.append(1 if revision.tombstone else 0)
        found.append(bytearray(revision.wire))
    return found


def records(path: Path, rows: Iterable[tuple[int, bytes, int, int, int, int, bytes]]) -> list[Revision]:
    """The records of rows with COLUMNS. Raises StorageCorruptError."""
    try:
        return [
            Revision(position >> SUB_BITS, position & SUB_MAX, key, created, version, lease, tombstone == 1, wire)
            for position, key, created, version, lease, tombstone, wire in rows
        ]
    except (
        TypeError
    ) as error:  # when compiled, a Revision accepts only the right types, but a damaged file may have others
        raise StorageCorruptError(f"{path} has an invalid record: {error}") from error


def index_records(path: Path, rows: list[tuple[int, bytes, int, int, int, int]]) -> list[Revision]:
    """The records of rows with INDEX_COLUMNS, with an empty `wire`. Raises StorageCorruptError."""
    try:
        return [
            Revision(position >> SUB_BITS, position & SUB_MAX, key, created, version, lease, tombstone == 1, b"")
            for position, key, created, version, lease, tombstone in rows
        ]
    except TypeError as error:
        raise StorageCorruptError(f"{path} has an invalid record: {error}") from error
