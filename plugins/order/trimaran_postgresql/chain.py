"""Adds the hash chain and the checksums to the batches of format 4, with the functions that return them.

The format's number stays 4, so the column `chain` shows whether a schema has them. A trigger chains any batch that is
inserted without one, so a member from before the chain that was left running cannot make the log unreadable.

`checksum` is the writer's CRC-32C of a batch's mark, count and data, or -1 if it gave none. `chain` is a hash of the
previous batch's `chain` and of the other columns except `data`; view.py verifies both. Batches that are older than the
chain all have one random negative number instead. It identifies their history just as well, and no row is rewritten.
"""

from __future__ import annotations

import secrets
from typing import Any, Final

from psycopg import Connection, errors, sql

_PRESENT: Final = """
SELECT FROM pg_attribute WHERE attrelid = to_regclass(quote_ident({name}) || '.batches') AND attname = 'chain'
"""

#: The batches of a view. It is part of two statements, which saves a function call in each.
_BATCHES: Final = """coalesce((
  SELECT string_agg({s}.packed_batch(last, entries, term, mark, checksum, chain, length(data)) || data, '') FROM (
    SELECT *, sum(length(data)) OVER (ORDER BY last ROWS UNBOUNDED PRECEDING) - length(data) AS bytes_before FROM (
      SELECT b.last, b.entries, b.term, b.mark, b.checksum, b.chain,
        CASE WHEN b.last > _after AND b.mark <> _mark THEN b.data ELSE '' END AS data
      FROM {s}.batches b WHERE b.last >= _after ORDER BY b.last LIMIT 32
    ) candidates
  ) sized WHERE bytes_before < 4 * 1024 * 1024
), '')"""

#: Running members wait while this waits for its lock, for example behind pg_dump, so the timeout is short.
SCRIPT: Final = """
SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
SET LOCAL synchronous_commit = on;
SET LOCAL client_min_messages = warning;
SET LOCAL lock_timeout = '3s';
SELECT pg_advisory_xact_lock(hashtext('trimaran ' || {name}));
SET LOCAL lock_timeout = '200ms';
ALTER TABLE {s}.batches ADD chain bigint NOT NULL DEFAULT {seed}, ADD checksum bigint NOT NULL DEFAULT -1;
ALTER TABLE {s}.batches ALTER chain SET DEFAULT 0;

CREATE FUNCTION {s}.chain_after(_chain bigint, _last bigint, _entries integer, _term bigint, _mark bigint, _checksum bigint)
RETURNS bigint LANGUAGE sql AS $$
  SELECT ('x' || encode(sha256(
    int8send(_chain) || int8send(_last) || int4send(_entries) || int8send(_term) || int8send(_mark) || int8send(_checksum)
  ), 'hex'))::bit(63)::bigint | 1
$$;

CREATE FUNCTION {s}.extend_chain() RETURNS trigger LANGUAGE plpgsql SET enable_seqscan = off SET jit = off AS $$
BEGIN
  NEW.chain := {s}.chain_after(
    coalesce((SELECT b.chain FROM {s}.batches b WHERE b.last = NEW.last - NEW.entries), 0),
    NEW.last, NEW.entries, NEW.term, NEW.mark, NEW.checksum
  );
  RETURN NEW;
END $$;

CREATE TRIGGER extend_chain BEFORE INSERT ON {s}.batches FOR EACH ROW WHEN (NEW.chain = 0)
EXECUTE FUNCTION {s}.extend_chain();

CREATE FUNCTION {s}.packed_batch(
  _last bigint, _entries integer, _term bigint, _mark bigint, _checksum bigint, _chain bigint, _data_bytes integer
) RETURNS bytea LANGUAGE sql AS $$
  SELECT int8send(_last) || int4send(_entries) || int8send(_term) || int8send(_mark) || int8send(_checksum)
    || int8send(_chain) || int4send(_data_bytes)
$$;

-- The log from entry _after on, as view.py reads it; NULL if head has no row. Data is left out of a batch that ends there,
-- and of the one with this mark. The size is limited so that the result arrives within the client's deadline.
CREATE FUNCTION {s}.chained_view(_after bigint, _mark bigint) RETURNS bytea
LANGUAGE plpgsql SET enable_seqscan = off SET jit = off AS $$
BEGIN
  RETURN (
    SELECT int8send(h.term) || int8send(h.leader) || int8send(h.trimmed) || coalesce(
      (SELECT int8send(b.last) || int8send(b.chain) FROM {s}.batches b ORDER BY b.last DESC LIMIT 1),
      int8send(0) || int8send(0)
    ) || {batches} FROM {s}.head h
  );
END $$;

-- A procedure that commits cannot have a SET clause, so this part of append_chained is a function. It has to read the
-- newest batch anyway, so it extends the chain faster than the trigger would. If the caller has all earlier entries, the
-- view needs no query either.
CREATE FUNCTION {s}.insert_chained(_after bigint, _mark bigint, _entries integer, _data bytea, _checksum bigint, _sender text)
RETURNS bytea LANGUAGE plpgsql SET enable_seqscan = off SET jit = off AS $$
DECLARE
  _ text;
  _cluster bigint;
  _term bigint;
  _leader bigint;
  _trimmed bigint;
  _newest record;
  _last bigint;
  _chain bigint;
  _header bytea;
BEGIN
  SELECT h.cluster INTO _cluster FROM {s}.head h;
  IF NOT FOUND THEN
    RETURN NULL;
  END IF;
  _ := {s}.acquire(_cluster);
  SELECT h.term, h.leader, h.trimmed INTO _term, _leader, _trimmed FROM {s}.head h;
  SELECT b.last, b.entries, b.term, b.mark, b.checksum, b.chain INTO _newest FROM {s}.batches b ORDER BY b.last DESC LIMIT 1;
  _last := coalesce(_newest.last, 0) + _entries;
  _chain := {s}.chain_after(coalesce(_newest.chain, 0), _last, _entries, _term, _mark, _checksum);
  PERFORM FROM {s}.batches b WHERE b.mark = _mark;
  IF FOUND THEN
    _ := {s}.confirm();  -- the earlier attempt may not be replicated
    RETURN {s}.chained_view(_after, _mark);
  ELSIF _trimmed > _after THEN
    RAISE EXCEPTION 'entries after % have been trimmed', _after USING ERRCODE = 'TR001';
  END IF;
  INSERT INTO {s}.batches VALUES (_last, _entries, _term, _mark, _data, _chain, _checksum);
  IF NOT pg_try_advisory_xact_lock(_cluster + 3) THEN
    PERFORM pg_notify('trimaran_' || _cluster, _sender);
  END IF;
  _header := int8send(_term) || int8send(_leader) || int8send(_trimmed) || int8send(_last) || int8send(_chain);
  IF _newest.last = _after THEN
    RETURN _header
      || {s}.packed_batch(_newest.last, _newest.entries, _newest.term, _newest.mark, _newest.checksum, _newest.chain, 0)
      || {s}.packed_batch(_last, _entries, _term, _mark, _checksum, _chain, 0);
  END IF;
  -- A trim does not take the lock, so its index is read again, together with the batches.
  RETURN (SELECT overlay(_header PLACING int8send(h.trimmed) FROM 17) || {batches} FROM {s}.head h);
END $$;

-- The chain of the batch with this entry, as members know it; 0 if there is none.
CREATE FUNCTION {s}.chain_at(_index bigint) RETURNS bigint
LANGUAGE plpgsql STABLE SET enable_seqscan = off SET jit = off AS $$
BEGIN
  RETURN coalesce((
    SELECT abs(chain) FROM (SELECT * FROM {s}.batches WHERE last >= _index ORDER BY last LIMIT 1) b
    WHERE last - entries < _index
  ), 0);
END $$;
"""


def add_chain(connection: Connection[Any], schema: str) -> None:
    """Add the chain to a prepared schema that lacks it, in one transaction."""
    if connection.execute(sql.SQL(_PRESENT).format(name=schema)).rowcount:
        return
    s, seed = sql.Identifier(schema), -1 - secrets.randbits(62)
    script = sql.SQL(SCRIPT).format(s=s, name=schema, seed=seed, batches=sql.SQL(_BATCHES).format(s=s))
    try:
        connection.execute(script, prepare=False)
    except errors.DuplicateColumn:
        return  # another member was faster
