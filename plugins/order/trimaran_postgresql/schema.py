"""The tables of a shared log, and the functions that change them.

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

_FIRST: Final = """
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

-- The log from entry _after on. Data is left out of a batch that ends there, and of the one with this mark. Few batches
-- at a time: each may have a megabyte.
CREATE FUNCTION {s}.read(_after bigint, _mark bigint) RETURNS TABLE (
  term bigint, leader bigint, trimmed bigint, newest bigint,
  last bigint, entries integer, batch_term bigint, mark bigint, data bytea
) LANGUAGE plpgsql STABLE AS $$
BEGIN
  RETURN QUERY SELECT h.term, h.leader, h.trimmed, coalesce((SELECT b.last FROM {s}.batches b ORDER BY b.last DESC LIMIT 1), 0),
    b.last, b.entries, b.term, b.mark, CASE WHEN b.last > _after AND b.mark <> _mark THEN b.data ELSE '' END
  FROM {s}.head h LEFT JOIN LATERAL (
    SELECT * FROM {s}.batches b WHERE b.last >= _after ORDER BY b.last LIMIT 32
  ) b ON true ORDER BY b.last;
END $$;

CREATE FUNCTION {s}.append(_after bigint, _mark bigint, _entries integer, _data bytea, _sender text)
RETURNS TABLE (
  term bigint, leader bigint, trimmed bigint, newest bigint,
  last bigint, entries integer, batch_term bigint, mark bigint, data bytea
) LANGUAGE plpgsql AS $$
DECLARE
  _cluster bigint;
BEGIN
  IF current_setting('transaction_isolation') <> 'read committed' THEN
    RAISE EXCEPTION 'the isolation level is "%"', current_setting('transaction_isolation') USING ERRCODE = 'TR002';
  END IF;
  IF current_setting('synchronous_commit') IN ('off', 'local') THEN
    PERFORM set_config('synchronous_commit', 'on', true);
  END IF;
  SELECT h.cluster INTO _cluster FROM {s}.head h;
  PERFORM pg_advisory_xact_lock(_cluster);
  INSERT INTO {s}.batches SELECT
    coalesce((SELECT b.last FROM {s}.batches b ORDER BY b.last DESC LIMIT 1), 0) + _entries,
    _entries, h.term, _mark, _data
    FROM {s}.head h
    WHERE h.trimmed <= _after AND NOT EXISTS (SELECT FROM {s}.batches b WHERE b.mark = _mark);
  IF FOUND THEN
    PERFORM pg_notify('trimaran_' || _cluster, _sender);
  ELSIF NOT EXISTS (SELECT FROM {s}.batches b WHERE b.mark = _mark) THEN
    RAISE EXCEPTION 'entries after % have been trimmed', _after USING ERRCODE = 'TR001';
  ELSE
    -- The server may have crashed before its standby had the batch. Any write waits for all before it.
    UPDATE {s}.head SET trimmed = head.trimmed;
  END IF;
  RETURN QUERY SELECT * FROM {s}.read(_after, _mark);
END $$;

CREATE FUNCTION {s}.attend(member bigint, alive interval) RETURNS SETOF bigint LANGUAGE plpgsql AS $$
DECLARE
  cluster bigint;
BEGIN
  PERFORM set_config('synchronous_commit', 'off', true);
  INSERT INTO {s}.members VALUES (member, clock_timestamp())
    ON CONFLICT (id) DO UPDATE SET seen = clock_timestamp();
  IF NOT EXISTS (SELECT FROM {s}.members m JOIN {s}.head h ON m.id = h.leader WHERE m.seen > clock_timestamp() - alive)
  THEN
    SELECT h.cluster INTO cluster FROM {s}.head h;
    PERFORM pg_advisory_xact_lock(cluster);
    UPDATE {s}.head h SET term = h.term + 1, leader = member
      WHERE NOT EXISTS (SELECT FROM {s}.members m WHERE m.id = h.leader AND m.seen > clock_timestamp() - alive);
    IF FOUND THEN
      PERFORM set_config('synchronous_commit', 'on', true);
      DELETE FROM {s}.members WHERE seen < clock_timestamp() - interval '1 hour';
      PERFORM pg_notify('trimaran_' || cluster, '');
    END IF;
  END IF;
  RETURN QUERY SELECT m.id FROM {s}.members m WHERE m.seen > clock_timestamp() - alive;
END $$;

CREATE FUNCTION {s}.post(receivers bigint[], messages bytea[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
  cluster bigint;
BEGIN
  PERFORM set_config('synchronous_commit', 'off', true);
  SELECT h.cluster INTO cluster FROM {s}.head h;
  -- Ids must become visible in their order: a reader continues after the last one it has seen.
  PERFORM pg_advisory_xact_lock(cluster + 1);
  INSERT INTO {s}.letters (receiver, data) SELECT * FROM unnest(receivers, messages);
  PERFORM pg_notify('trimaran_' || cluster || '_' || receiver, '') FROM unnest(receivers) receiver;
END $$;
"""

#: `append` sends a notification only while a member wants one. Such members hold the advisory lock `cluster + 3` in shared
#: mode. If `append` gets the exclusive lock, no member wants one. It keeps the lock until the commit, so a member that
#: takes the shared lock later can read the batch.
_SECOND: Final = """
CREATE OR REPLACE FUNCTION {s}.append(_after bigint, _mark bigint, _entries integer, _data bytea, _sender text)
RETURNS TABLE (
  term bigint, leader bigint, trimmed bigint, newest bigint,
  last bigint, entries integer, batch_term bigint, mark bigint, data bytea
) LANGUAGE plpgsql AS $$
DECLARE
  _cluster bigint;
BEGIN
  IF current_setting('transaction_isolation') <> 'read committed' THEN
    RAISE EXCEPTION 'the isolation level is "%"', current_setting('transaction_isolation') USING ERRCODE = 'TR002';
  END IF;
  IF current_setting('synchronous_commit') IN ('off', 'local') THEN
    PERFORM set_config('synchronous_commit', 'on', true);
  END IF;
  SELECT h.cluster INTO _cluster FROM {s}.head h;
  PERFORM pg_advisory_xact_lock(_cluster);
  INSERT INTO {s}.batches SELECT
    coalesce((SELECT b.last FROM {s}.batches b ORDER BY b.last DESC LIMIT 1), 0) + _entries,
    _entries, h.term, _mark, _data
    FROM {s}.head h
    WHERE h.trimmed <= _after AND NOT EXISTS (SELECT FROM {s}.batches b WHERE b.mark = _mark);
  IF FOUND THEN
    IF NOT pg_try_advisory_xact_lock(_cluster + 3) THEN
      PERFORM pg_notify('trimaran_' || _cluster, _sender);
    END IF;
  ELSIF NOT EXISTS (SELECT FROM {s}.batches b WHERE b.mark = _mark) THEN
    RAISE EXCEPTION 'entries after % have been trimmed', _after USING ERRCODE = 'TR001';
  ELSE
    -- The server may have crashed before its standby had the batch. Any write waits for all before it.
    UPDATE {s}.head SET trimmed = head.trimmed;
  END IF;
  RETURN QUERY SELECT * FROM {s}.read(_after, _mark);
END $$;
"""

#: The functions keep their plans, and one that was made while the log was short would read all of it. Behind a pooler,
#: members cannot prevent that for their sessions (session.py). Snapshots are compressed if the server has LZ4; its other
#: method is too slow.
_THIRD: Final = """
ALTER FUNCTION {s}.append SET enable_seqscan = off SET jit = off;
ALTER FUNCTION {s}.read SET enable_seqscan = off SET jit = off;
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

#: The scripts that lead from one format to the next. A new log runs all of them, an older one those that it lacks. They
#: share no text, so that a later change cannot alter a script that was released.
SCRIPTS: Final = (_FIRST, _SECOND, _THIRD, format4.SCRIPT)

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


def prepare(connection: Connection[Any], schema: str, new_cluster: int) -> int:
    """Create or migrate the tables, in one transaction. Returns the id of the cluster.

    Raises SharedLogError for a newer format, and AwayError while the schema is being restored.
    """
    while True:
        found, cluster = _inspect(connection, schema)
        if found == len(SCRIPTS):
            return cluster
        if found > len(SCRIPTS):
            raise SharedLogError(
                f'the schema "{schema}" has format {found}; this build supports up to {len(SCRIPTS)}: upgrade trimaran'
            )
        try:
            connection.execute(_migration(schema, found, new_cluster), prepare=False)
        except errors.SerializationFailure:
            continue  # another member was faster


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
    scripts = [sql.SQL(script).format(s=s) for script in SCRIPTS[found:]]
    if found:
        end = sql.SQL("UPDATE {s}.head SET format = {}").format(len(SCRIPTS), s=s)
    else:
        end = sql.SQL("INSERT INTO {s}.head (format, cluster) VALUES ({}, {})").format(len(SCRIPTS), new_cluster, s=s)
    return sql.SQL(";\n").join([begin, *scripts, end])
