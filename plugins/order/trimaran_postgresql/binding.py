"""Binds a schema's functions to its current name and its cluster, so that it can be renamed, copied or moved.

PostgreSQL stores a function's body as text, so after ALTER SCHEMA RENAME it uses whichever schema has the old name. A starting
member rewrites such bodies. A running member passes its binding, a hash of the name and the cluster ID, to `check_binding`
in every call. A rename waits for no transaction, and can take effect between two statements of a function, so calls that
read or write the log or a snapshot check again before they commit.

Like chain.py, this keeps the format's number.
"""

from __future__ import annotations

import re
from hashlib import sha256
from typing import Any, Final

from psycopg import Connection, errors, sql

from trimaran.hooks.order import SharedLogError
from trimaran_postgresql import chain
from trimaran_postgresql.schema import SCRIPTS

_SCRIPT: Final = """
SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
SET LOCAL synchronous_commit = on;
SET LOCAL client_min_messages = warning;
SET LOCAL lock_timeout = '3s';
SELECT pg_advisory_xact_lock(hashtext('trimaran ' || {name}));
{rewritten}

CREATE OR REPLACE FUNCTION {s}.check_binding(_binding bigint) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
  IF _binding <> {binding} THEN
    RAISE EXCEPTION 'the schema was renamed or replaced after this member started' USING ERRCODE = 'TR005';
  END IF;
  RETURN true;
END $$;

-- _confirmed has the headers of views that the caller knows to be replicated.
CREATE OR REPLACE PROCEDURE {s}.read_chained(_after bigint, _confirmed bytea, INOUT _view bytea) LANGUAGE plpgsql AS $$
DECLARE
  _ text := {s}.begin_call();
BEGIN
  _view := {s}.chained_view(_after, -1);
  _ := {s}.check_binding({binding});
  IF current_setting('synchronous_standby_names') <> '' AND position(substr(_view, 1, 40) IN _confirmed) = 0 THEN
    _ := {s}.confirm();
    COMMIT;
  END IF;
END $$;

-- The view is taken before the commit, which therefore confirms all of it.
CREATE OR REPLACE PROCEDURE {s}.append_chained(
  _after bigint, _mark bigint, _entries bigint, _data bytea, _checksum bigint, _sender text, INOUT _view bytea
) LANGUAGE plpgsql AS $$
DECLARE
  _ text := {s}.begin_call();
BEGIN
  IF current_setting('transaction_isolation') <> 'read committed' THEN
    RAISE EXCEPTION 'the isolation level is "%"', current_setting('transaction_isolation') USING ERRCODE = 'TR002';
  END IF;
  _ := {s}.commit_synchronously();
  _view := {s}.insert_chained(_after, _mark, _entries::integer, _data, _checksum, _sender);
  _ := {s}.check_binding({binding});
  COMMIT;
END $$;

-- Logical replication copies the letters, but not their sequence. This runs before each send_letters, because a pooler can
-- switch servers at any time. It runs as the owner, because other roles need no privilege on an identity column's sequence.
CREATE OR REPLACE FUNCTION {s}.advance_sequence() RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  _ text := {s}.begin_call();
  _sequence regclass := pg_get_serial_sequence(quote_ident({name}) || '.letters', 'id');
  _newest bigint;
BEGIN
  SELECT max(id) INTO _newest FROM {s}.letters;
  IF nextval(_sequence) < _newest THEN
    _ := {s}.acquire({cluster} + 1);
    PERFORM setval(_sequence, greatest(nextval(_sequence), _newest));
  END IF;
  RETURN true;
EXCEPTION WHEN lock_not_available THEN
  RAISE EXCEPTION 'another server process holds a lock that members need' USING ERRCODE = 'TR004';
END $$;

DO $$ BEGIN
  IF NOT EXISTS (SELECT FROM {s}.head WHERE cluster = {cluster}) THEN
    RAISE serialization_failure USING MESSAGE = 'the schema was replaced while this member was starting';
  END IF;
END $$;
"""

#: As bytes, because psycopg does not decode the text of a database with the encoding SQL_ASCII.
_FUNCTIONS: Final = """
SELECT convert_to(proname, 'UTF8'), convert_to(prosrc, 'UTF8'), convert_to(pg_get_functiondef(oid), 'UTF8') FROM pg_proc
WHERE pronamespace = to_regnamespace(quote_ident(%s)) AND proname = ANY (%s) AND prokind IN ('f', 'p')
"""
#: A schema from before 0.9 still has these. After a rename, they must not lead to another schema's tables either.
_UNUSED: Final = ("read", "append", "attend", "post", "packed_view", "read_log", "insert_batch", "append_batch")
#: The log's tables and functions. The schema may also have those of other applications.
_OWN: Final = sorted({*re.findall(r"\{s\}\.(\w+)", "".join([*SCRIPTS.values(), chain.SCRIPT, _SCRIPT])), *_UNUSED})
#: Every release has quoted the schema's name.
_QUALIFIER: Final = re.compile(rf'(?<=[\s(])"(?:[^"%]|"")+"(?=\.(?:{"|".join(_OWN)})\b)')
#: Replacing the default schema's name throughout a dump also changes the prefix of the channels.
_CHANNEL: Final = re.compile(r"(?<=pg_notify\(')[^']*(?=_' \|\| (?:_|_head\.)?cluster\b)")


def binding_check(schema: str, cluster: int) -> sql.Composed:
    """An expression that is true, or fails unless the schema with this name is bound to this cluster."""
    return sql.SQL("{}.check_binding({})").format(sql.Identifier(schema), _binding(schema, cluster))


def bind(connection: Connection[Any], schema: str, cluster: int) -> None:
    """Bind a schema that has the chain, in one transaction, unless it is bound already. Raises SharedLogError."""
    s, binding = sql.Identifier(schema), _binding(schema, cluster)
    quoted = s.as_string(connection)
    functions = [[text.decode() for text in row] for row in connection.execute(_FUNCTIONS, [schema, _OWN])]
    stale = [definition for _, body, definition in functions if _rewritten(body, quoted) != body]
    if not stale and any(name == "check_binding" and str(binding) in body for name, body, _ in functions):
        return
    rewritten = sql.SQL("".join(f"{_rewritten(definition, quoted)};\n" for definition in stale))
    script = sql.SQL(_SCRIPT).format(s=s, name=schema, cluster=cluster, binding=binding, rewritten=rewritten)
    try:
        connection.execute(script, prepare=False)
    except errors.InsufficientPrivilege as error:
        raise SharedLogError(
            f'the functions of the schema "{schema}" must be updated after a rename or an upgrade: '
            f"{error.diag.message_primary}: start one member with the role that owns the schema and its functions"
        ) from error


def _binding(schema: str, cluster: int) -> int:
    return int.from_bytes(sha256(f"{cluster} {schema}".encode()).digest()[:8]) >> 1


def _rewritten(text: str, quoted_schema: str) -> str:
    return _CHANNEL.sub("trimaran", _QUALIFIER.sub(lambda _: quoted_schema, text))
