"""Schema version 1 of `state.db`, as it was released: never edited.

The current tables and views are defined in schema.py and views.py.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from sqlite_utils import Database

_SUB_BITS = 24
_SUB_MAX = (1 << _SUB_BITS) - 1
#: Values up to this many bytes are checked in full for UTF-8, character by character; longer ones are shown as text
#: if they are ASCII. The check is quadratic in the length.
_UTF8_CHECKED_BYTES = 1024


def _varint_size(value: str) -> str:
    """SQL for the bytes that protobuf spends on an integer; a negative one takes ten."""
    steps = " ".join(f"WHEN {value} < {1 << 7 * size} THEN {size}" for size in range(1, 9))
    return f"CASE WHEN {value} < 0 THEN 10 {steps} ELSE 9 END"


def _as_text(column: str) -> str:
    """SQL for a blob as text if it is valid text, otherwise unchanged.

    SQLite has no check for UTF-8, but char(unicode(c)) gives back a character's bytes only if they were well formed.
    """
    text = f"CAST({column} AS TEXT)"
    walk = f"SELECT i + 1, seen || char(unicode(substr({text}, i, 1))) FROM walk WHERE i <= length({text})"  # noqa: S608
    rebuilt = (
        f"(WITH RECURSIVE walk(i, seen) AS (SELECT 1, '' UNION ALL {walk}) "  # noqa: S608 -- own constants
        "SELECT CAST(seen AS BLOB) FROM walk ORDER BY i DESC LIMIT 1)"
    )
    return (
        f"CASE WHEN {text} NOT GLOB '*[^' || char(9, 10, 13) || ' -~]*' "
        f"AND length({text}) = length({column}) THEN {text} "
        f"WHEN length({column}) <= {_UTF8_CHECKED_BYTES} AND {rebuilt} = {column} THEN {text} ELSE {column} END"
    )


#: Bytes of a record before field 5 (value): fields 1 to 4, each a tag of one byte and its content.
_BEFORE_VALUE = (
    f"4 + length(key) + {_varint_size('length(key)')} + {_varint_size('create_revision')}"
    f" + {_varint_size('main')} + {_varint_size('version')}"
)
#: Bytes after it: field 6 (lease), left out when 0.
_AFTER_VALUE = f"CASE WHEN lease = 0 THEN 0 ELSE 1 + {_varint_size('lease')} END"

#: Raw columns and the value as a blob. `value_field` is field 5 whole, with its tag and length of 2 to 10 bytes, or
#: empty if the value is.
_RECORDS = f"""
SELECT main, sub, key, create_revision, version, lease, tombstone,
  CASE WHEN tombstone OR length(value_field) = 0 THEN x''
    ELSE substr(value_field, 2 + CASE
      WHEN length(value_field) < 2 + 128 THEN 1
      WHEN length(value_field) < 3 + 16384 THEN 2
      WHEN length(value_field) < 4 + 2097152 THEN 3
      WHEN length(value_field) < 5 + 268435456 THEN 4
      ELSE 5 END) END AS value
FROM (SELECT *, substr(record, 1 + {_BEFORE_VALUE},
    length(record) - ({_BEFORE_VALUE}) - ({_AFTER_VALUE})) AS value_field FROM revisions)
"""  # noqa: S608 -- built from this module's own constants

_HISTORY = f"""
SELECT main, sub, CASE WHEN tombstone THEN 'delete' WHEN version = 1 THEN 'create' ELSE 'put' END AS change,
  {_as_text("key")} AS key, {_as_text("value")} AS value, create_revision, version,
  CASE WHEN lease <> 0 THEN printf('%016x', lease) END AS lease
FROM ({_RECORDS}) ORDER BY main, sub
"""  # noqa: S608

_CURRENT = f"""
SELECT {_as_text("key")} AS key, {_as_text("value")} AS value, create_revision, main AS mod_revision, version,
  CASE WHEN lease <> 0 THEN printf('%016x', lease) END AS lease
FROM (SELECT *, row_number() OVER (PARTITION BY key ORDER BY main DESC, sub DESC) AS age FROM ({_RECORDS}))
WHERE age = 1 AND NOT tombstone ORDER BY key
"""  # noqa: S608

_LEASES = "SELECT lease, count(*) AS keys, min(key) AS first_key FROM current WHERE lease IS NOT NULL GROUP BY lease"


def state_1(database: Database) -> None:
    for statement in [
        f"""CREATE TABLE revisions (
              position INTEGER PRIMARY KEY,
              main INTEGER AS (position >> {_SUB_BITS}) VIRTUAL,
              sub INTEGER AS (position & {_SUB_MAX}) VIRTUAL,
              key BLOB NOT NULL,
              create_revision INTEGER NOT NULL,
              version INTEGER NOT NULL,
              lease INTEGER NOT NULL,
              tombstone INTEGER NOT NULL,
              record BLOB NOT NULL)""",
        """CREATE TABLE pairs (
              bucket TEXT NOT NULL,
              key BLOB NOT NULL,
              value BLOB NOT NULL,
              PRIMARY KEY (bucket, key)) WITHOUT ROWID""",
    ]:
        database.execute(statement)
    database.create_view("history", _HISTORY)
    database.create_view("current", _CURRENT)
    database.create_view("leases", _LEASES)
