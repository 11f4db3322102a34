"""The tables of a shared log, and the migrations between their formats.

There is no row that every append changes: while any long transaction runs in the database, such as a backup or a report,
PostgreSQL keeps all versions of a row, and reading it would become slower with each. Batches are only inserted, and
appends are serialized by an advisory lock.

Only notifications depend on the state of a session. So a pooler may give each transaction a different one, and the log is polled.

Invariants: `last` of the batches has no gap; batches become visible in the order of `last`, as the lock is held until
the commit; `term` never decreases along the batches. A visible batch may not be replicated yet (format4.py).
"""

from __future__ import annotations

from typing import Any, Final

from psycopg import Connection, errors, sql

from trimaran.hooks.order import AwayError, SharedLogError
from trimaran_postgresql import format4

#: Members that were seen within this time are alive.
ALIVE_S: Final = 3

_TABLES: Final = """
CREATE TABLE {s}.head (
  one boolean PRIMARY KEY DEFAULT true CHECK (one),
  format integer NOT NULL,
  cluster bigint NOT NULL,
  term bigint NOT NULL DEFAULT 0,
  leader bigint NOT NULL DEFAULT 0,
  trimmed bigint NOT NULL DEFAULT 0
);
COMMENT ON TABLE {s}.head IS 'trimaran: the cluster, its leader since term, and up to where batches may be missing';

CREATE TABLE {s}.batches (
  last bigint PRIMARY KEY,
  entries integer NOT NULL,
  term bigint NOT NULL,
  mark bigint NOT NULL UNIQUE,
  data bytea NOT NULL
);
ALTER TABLE {s}.batches ALTER data SET STORAGE EXTERNAL, SET (toast_tuple_target = 8160);
COMMENT ON TABLE {s}.batches IS 'trimaran: the log; last is the index of a batch''s last entry';

CREATE TABLE {s}.snapshots (
  index bigint PRIMARY KEY,
  term bigint NOT NULL,
  mark bigint NOT NULL
);
CREATE TABLE {s}.snapshot_parts (
  index bigint REFERENCES {s}.snapshots ON DELETE CASCADE,
  part integer,
  data bytea NOT NULL,
  PRIMARY KEY (index, part)
);
ALTER TABLE {s}.snapshot_parts ALTER data SET STORAGE EXTERNAL;
COMMENT ON TABLE {s}.snapshots IS 'trimaran: the state after the entry with this index';

CREATE TABLE {s}.members (
  id bigint PRIMARY KEY,
  seen timestamptz NOT NULL
);
COMMENT ON TABLE {s}.members IS 'trimaran: processes, and when they last said that they run';

CREATE TABLE {s}.letters (
  id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
  receiver bigint NOT NULL,
  data bytea NOT NULL
);
COMMENT ON TABLE {s}.letters IS 'trimaran: messages between processes; they may be lost';
"""

#: Snapshots are compressed if the server has LZ4; its other method is too slow.
_COMPRESSION: Final = """
DO $$ BEGIN
  IF EXISTS (SELECT FROM pg_settings WHERE name = 'default_toast_compression' AND 'lz4' = ANY (enumvals)) THEN
    ALTER TABLE {s}.snapshot_parts ALTER data SET STORAGE EXTENDED;
  END IF;
END $$;
"""

#: The last part that `pg_dump` restores. Before it, a member would find a log without its snapshot.
_WHOLE: Final = (
    "SELECT FROM pg_constraint "
    "WHERE conname = 'snapshot_parts_index_fkey' AND connamespace = to_regnamespace(quote_ident(%s))"
)

#: The script that leads to each format; format 2 changed no table. A new log runs all of them, and an older one those
#: that it lacks.
SCRIPTS: Final = {1: _TABLES, 3: _COMPRESSION, 4: format4.SCRIPT}

_HEAD: Final = "SELECT FROM pg_tables WHERE schemaname = {name} AND tablename = 'head'"

#: The start of a migration. It fails if another member has migrated the schema since this one looked at it.
_MIGRATE: Final = """
SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
SET LOCAL lock_timeout = '3s';
SET LOCAL synchronous_commit = on;
SET LOCAL client_min_messages = warning;
SELECT pg_advisory_xact_lock(hashtext('trimaran ' || {name}));
DO $$
DECLARE
  _format integer := 0;
BEGIN
  IF EXISTS ({head}) THEN
    SELECT format INTO _format FROM {s}.head;
  END IF;
  IF _format <> {found} THEN
    RAISE serialization_failure;
  END IF;
  IF NOT EXISTS (SELECT FROM pg_namespace WHERE nspname = {name}) THEN
    CREATE SCHEMA {s};
  END IF;
END $$
"""


def prepare(connection: Connection[Any], schema: str, new_cluster: int, *, needs_synchronous: bool = False) -> int:
    """Create or migrate the tables, in one transaction. Returns the id of the cluster.

    Raises SharedLogError for a newer format, and AwayError while the schema is being restored. `needs_synchronous`
    applies only to a new log: Patroni turns synchronous replication off while no standby is fit, and then promotes none.
    """
    newest = max(SCRIPTS)
    while True:
        found, cluster = _inspect(connection, schema)
        if found == newest:
            return cluster
        if found > newest:
            raise SharedLogError(
                f'the schema "{schema}" has format {found}; this build supports up to {newest}: upgrade trimaran'
            )
        if not found and needs_synchronous:
            _require_synchronous(connection)
        try:
            connection.execute(_migration(schema, found, new_cluster), prepare=False)
        except errors.SerializationFailure:
            continue  # another member was faster


def _require_synchronous(connection: Connection[Any]) -> None:
    [(standbys,)] = connection.execute("SELECT current_setting('synchronous_standby_names')").fetchall()
    if not standbys:
        raise SharedLogError(
            "no store was created, because the dsn lists several servers, but replication is not synchronous: a failover "
            "could lose acknowledged writes. Set synchronous_standby_names, or accept the loss with the option "
            "allow_async_replication=true"
        )


def _inspect(connection: Connection[Any], schema: str) -> tuple[int, int]:
    """The schema's format and cluster ID; both 0 if it has no tables."""
    if not connection.execute(sql.SQL(_HEAD).format(name=schema)).rowcount:
        return 0, 0
    if not connection.execute(_WHOLE, [schema]).rowcount:
        raise AwayError(f'the schema "{schema}" is incomplete: it is being restored, or a restore has failed')
    query = sql.SQL("SET LOCAL lock_timeout = '3s'; SELECT format, cluster FROM {s}.head")
    results = connection.execute(query.format(s=sql.Identifier(schema)), prepare=False)
    results.nextset()
    row = results.fetchone()
    if row is None:
        raise SharedLogError(f'the schema "{schema}" has no row in its head table: restore it from a backup')
    return row[0], row[1]


def _migration(schema: str, found: int, new_cluster: int) -> sql.Composed:
    """One query, which the server runs as one transaction without waiting for the client while it holds locks."""
    s = sql.Identifier(schema)
    begin = sql.SQL(_MIGRATE).format(s=s, name=schema, found=found, head=sql.SQL(_HEAD).format(name=schema))
    scripts = [sql.SQL(script).format(s=s) for number, script in SCRIPTS.items() if number > found]
    if found:
        end = sql.SQL("UPDATE {s}.head SET format = {}").format(max(SCRIPTS), s=s)
    else:
        end = sql.SQL("INSERT INTO {s}.head (format, cluster) VALUES ({}, {})").format(max(SCRIPTS), new_cluster, s=s)
    return sql.SQL(";\n").join([begin, *scripts, end])
