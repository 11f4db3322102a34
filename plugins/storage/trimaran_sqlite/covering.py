"""The optional index with every column of `revisions` but the record, so that a start need not read the values' pages.

Owns the decision to create it. It is not part of the schema's version: every release's SQLite keeps it up to date, and
every query works without it. It is never dropped.
Invariants: a commit creates it only while the file is small enough to be read in a moment. A larger file gets it with
the next install or defragmentation, which take far longer anyway.
"""

from __future__ import annotations

from trimaran.disk.space import check_space_to_defragment
from trimaran_sqlite.database import Writer, storage_errors
from trimaran_sqlite.rows import INDEX_COLUMNS

NAME = "revisions_without_values"
EXISTS = f"SELECT 1 FROM sqlite_master WHERE type = 'index' AND name = '{NAME}'"  # noqa: S608 -- own constants
#: A smaller state is read completely in a few dozen milliseconds.
STATE_BYTES_MIN = 64 << 20
#: Creating the index reads the whole file, and commits wait meanwhile.
COMMIT_STATE_BYTES_MAX = 256 << 20
#: The index must be smaller than the state by this factor.
_GAIN_MIN = 8
#: The size of an entry besides its key.
_ENTRY_BYTES = 40
_CHECKSUM_BYTES = 4
#: The size of the file is checked after this much was written.
_CHECK_BYTES = 1 << 20
_TOTALS = "SELECT count(*), coalesce(sum(size), 0) FROM (SELECT length(key) AS size FROM revisions LIMIT ?)"
_CREATE = f"CREATE INDEX {NAME} ON revisions ({INDEX_COLUMNS})"


class CoveringIndex:
    """Its methods raise StorageError, which is final only if the writer says so."""

    __slots__ = ("_due_bytes", "_unchecked_bytes")

    def __init__(self) -> None:
        self._due_bytes = STATE_BYTES_MIN
        self._unchecked_bytes = 0

    def after_commit(self, writer: Writer, written_bytes: int) -> None:
        """Consider the index when the state has become large, and again whenever it has doubled."""
        self._unchecked_bytes += written_bytes
        if self._unchecked_bytes < _CHECK_BYTES:
            return
        self._unchecked_bytes = 0
        used_bytes = writer.used_bytes()
        if self._due_bytes <= used_bytes <= COMMIT_STATE_BYTES_MAX:
            self.create_if_useful(writer)

    def create_if_useful(self, writer: Writer) -> bool:
        """Returns whether it was created."""
        used_bytes = writer.used_bytes()
        if used_bytes < STATE_BYTES_MIN or writer.numbers(EXISTS):
            return False
        self._due_bytes = 2 * used_bytes
        bytes_max = used_bytes // _GAIN_MIN
        records, key_bytes = writer.numbers(_TOTALS, bytes_max // _ENTRY_BYTES + 1)
        index_bytes = key_bytes + records * _ENTRY_BYTES
        # Without keys, or with only a checksum for each, the records are encrypted, and a start has to read them all.
        if key_bytes <= _CHECKSUM_BYTES * records or index_bytes > bytes_max:
            return False
        with storage_errors(writer.path, "creating an index"):
            check_space_to_defragment(writer.path.parent, 3 * index_bytes)  # the sort, the WAL and the file
        writer.rearrange("creating an index", _CREATE, index_bytes)
        return True
