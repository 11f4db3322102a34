"""Returns the free space of the state's file to the file system, in small transactions.

One large transaction, such as a VACUUM, ends with a long sync. The log's syncs on the same disk wait for it, and with
them all writes. So VACUUM is used only where steps are not possible, or would take too long.
Source: https://www.sqlite.org/pragma.html#pragma_incremental_vacuum, and allocateBtreePage in SQLite's btree.c.
"""

from __future__ import annotations

from trimaran.disk.space import check_space_to_defragment
from trimaran_sqlite.database import Writer, storage_errors
from trimaran_sqlite.rows import COLUMNS

#: The size of the pages that one transaction moves.
_MOVED_BYTES = 1 << 20
#: Free space that is kept for new records: a quarter of the used space, but no more than this. The list must stay
#: short, because SQLite searches it for every page that it removes.
_KEPT_BYTES_MAX = 16 << 20
#: With more free pages, these searches take longer than a VACUUM.
_STEPWISE_PAGES_MAX = 32_768
_INCREMENTAL = 2

#: Bytes of records that one step of a defragmentation rewrites.
_STEP_BYTES = _MOVED_BYTES * 3 // 4
#: The last position and the record count of the step after a given position. No row if less than a step remains.
_NEXT_STEP = f"""
SELECT position, records FROM (
  SELECT position, count(*) OVER so_far AS records, sum(length(record) + 64) OVER so_far AS size
  FROM revisions WHERE position > ? WINDOW so_far AS (ORDER BY position ROWS UNBOUNDED PRECEDING)
) WHERE size >= {_STEP_BYTES} LIMIT 1
"""  # noqa: S608 -- own constants


def step_pages(writer: Writer) -> int:
    """Pages per transaction."""
    return _MOVED_BYTES // writer.page_bytes


def shrink(writer: Writer, steps: int) -> bool:
    """Remove surplus free pages, in at most `steps` transactions. Returns whether some remain."""
    for done in range(steps + 1):
        free = _free_pages(writer)
        kept = min(_KEPT_BYTES_MAX // writer.page_bytes, (writer.numbers("PRAGMA page_count")[0] - free) // 4)
        if free < kept + step_pages(writer) or not _is_shrinkable(writer):
            return False
        if done < steps:
            _remove_free_pages(writer)
    return True


def defragment(writer: Writer, *, has_readers: bool = False) -> None:
    """Fill the pages again, and remove all free ones. `has_readers`: a snapshot makes the WAL keep every step."""
    if not _is_shrinkable(writer) or _free_pages(writer) > _STEPWISE_PAGES_MAX:
        _check_space(writer, copies=2)  # a temporary database, and the WAL
        writer.vacuum()
        return
    if has_readers:
        _check_space(writer, copies=1)
    _rewrite(writer, "pairs", "bucket, key, value", "1")
    after = -1
    while step := writer.numbers(_NEXT_STEP, after):
        last, records = step
        if records > _STEP_BYTES // (writer.page_bytes // 2):  # larger records cannot share a page
            _rewrite(writer, "revisions", COLUMNS, f"position > {after} AND position <= {last}")
            shrink(writer, 1)
        after = last
    _rewrite(writer, "revisions", COLUMNS, f"position > {after}")
    while _free_pages(writer):
        _remove_free_pages(writer)
    writer.checkpoint("TRUNCATE")


def _check_space(writer: Writer, copies: int) -> None:
    with storage_errors(writer.path, "defragmenting"):
        check_space_to_defragment(writer.path.parent, copies * writer.used_bytes())


def _rewrite(writer: Writer, table: str, columns: str, condition: str) -> None:
    """Delete rows and insert them again in order, which packs them tightly."""
    script = f"""
        CREATE TEMP TABLE moved AS SELECT {columns} FROM {table} WHERE {condition};
        DELETE FROM {table} WHERE {condition};
        INSERT INTO {table} ({columns}) SELECT * FROM moved;
        DROP TABLE moved"""  # noqa: S608 -- own constants and numbers
    writer.rearrange("defragmenting", script, _MOVED_BYTES)


def _remove_free_pages(writer: Writer) -> None:
    writer.rearrange("returning free space", f"PRAGMA incremental_vacuum({step_pages(writer)})", _MOVED_BYTES)


def _free_pages(writer: Writer) -> int:
    return writer.numbers("PRAGMA freelist_count")[0]


def _is_shrinkable(writer: Writer) -> bool:
    """False for a file of an earlier release, until its first VACUUM."""
    return writer.numbers("PRAGMA auto_vacuum")[0] == _INCREMENTAL
