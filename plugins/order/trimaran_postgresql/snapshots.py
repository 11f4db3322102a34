"""Loads and saves the snapshot, and trims the log.

The deadline applies to each statement, so a transfer may take any time as long as it progresses. A transfer holds no lock
that another member needs: the statement that takes one is sent in the same message as the COMMIT.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Iterator
from typing import Any, Final

import psycopg
from psycopg import sql

from trimaran.hooks.order import ChainedPosition, Position, TrimmedError, chain_of
from trimaran_postgresql.binding import binding_check
from trimaran_postgresql.servers import Servers
from trimaran_postgresql.session import Session, execute
from trimaran_postgresql.timeline import checked

#: One statement deletes batches up to about this size.
_TRIM_BYTES: Final = 1024 * 1024
#: The commit of a snapshot waits until all of it is on disk and on the standby. In seconds.
_COMMIT_S: Final = 60.0
#: A transfer is slow, but a member that stops in the middle must not keep the database from cleaning up. LZ4 is chosen
#: here and not for the column, so that any server can restore a dump. Settings that the server lacks are left out.
_SETTINGS: Final = """
SELECT {s}.begin_call(), {same_log};
SELECT set_config(name, wanted, true) FROM pg_settings JOIN (
  VALUES ('transaction_timeout', '0'), ('statement_timeout', '0'),
    ('idle_in_transaction_session_timeout', '60s'), ('default_toast_compression', 'lz4')
) ours (name, wanted) USING (name) WHERE enumvals IS NULL OR wanted = ANY (enumvals)
"""
_NEWEST: Final = "SELECT index, term, mark FROM {s}.snapshots ORDER BY index DESC LIMIT 1"
_CHAIN: Final = "SELECT {s}.chain_at({})"
_PARTS: Final = "SELECT data FROM {s}.snapshot_parts WHERE index = %s ORDER BY part"
_OLD_PARTS: Final = "SELECT index, part, pg_column_size(data) FROM {s}.snapshot_parts WHERE index < %s"
#: These check again that there is a newer snapshot: a pooler may send them to a new primary that lacks it.
_DELETE_PART: Final = """
DELETE FROM {s}.snapshot_parts WHERE index = %s AND part = %s AND index < (SELECT max(index) FROM {s}.snapshots)
  AND {same_log}
"""
_DELETE_SNAPSHOTS: Final = """
DELETE FROM {s}.snapshots WHERE index < least(%s, (SELECT max(index) FROM {s}.snapshots)) AND {same_log}
"""
#: The result is one row, so the server never waits for the client while it holds the locks of the deleted rows.
_DELETE_BATCHES: Final = """
WITH deleted AS (
  DELETE FROM {s}.batches WHERE last = ANY (ARRAY(SELECT last FROM (
    SELECT last, sum(length(data)) OVER (ORDER BY last) - length(data) AS bytes_before FROM {s}.batches
    WHERE last > %s AND last < least(%s, (SELECT trimmed FROM {s}.head)) ORDER BY last LIMIT 1000
  ) b WHERE bytes_before < %s)) AND {same_log} RETURNING last, length(data) AS size
) SELECT max(last), sum(size) FROM deleted HAVING count(*) > 0
"""


class Snapshots:
    """The snapshot calls of a SharedLog. `pause` is called with the size of each piece of work, and may sleep."""

    def __init__(self, info: str, servers: Servers, schema: str, cluster: int, pause: Callable[[int], None]) -> None:
        self._session = Session(info, self._forget_progress, servers)
        self._schema = sql.Identifier(schema)
        self._bound = binding_check(schema, cluster)
        self._pause = pause
        # This member has deleted the batches up to here.
        self._deleted = 0

    def _forget_progress(self, _: psycopg.Connection[Any]) -> None:
        """Deleted batches may be back after a crash or a failover."""
        self._deleted = 0

    def _query(self, text: str, *values: int) -> bytes:
        same_log = sql.SQL(f"(SELECT {checked('{}')})").format(self._bound)
        return self._session.pinned(sql.SQL(text).format(*values, s=self._schema, bound=self._bound, same_log=same_log))

    def load(self, write: Callable[[bytes], object]) -> Position | None:
        def work(connection: psycopg.Connection[Any]) -> Position | None:
            connection.execute(self._query("BEGIN ISOLATION LEVEL REPEATABLE READ;" + _SETTINGS))
            found = connection.execute(self._query(_NEWEST)).fetchone()
            if found is None:
                connection.execute(self._query("SELECT {bound}; COMMIT"))
                return None
            with connection.cursor("parts", binary=True) as parts:
                parts.itersize = 8
                for (data,) in parts.execute(self._query(_PARTS), [found[0]]):
                    with self._session.between_statements():
                        write(data)
            chain = self._chain_at(connection, found[0])
            connection.execute(self._query("SELECT {s}.confirm(); SELECT {bound}; COMMIT"))
            return ChainedPosition(found[0], found[1], found[2], chain)

        return self._session.run(work)

    def save(self, position: Position, parts: Iterator[bytes]) -> bool:
        def work(connection: psycopg.Connection[Any]) -> bool:
            connection.execute(self._query("BEGIN ISOLATION LEVEL READ COMMITTED;" + _SETTINGS))
            if connection.execute(self._query("SELECT {s}.snapshot_wanted({}, {}, {})", *position)).fetchone() != (
                True,
            ):
                connection.execute(self._query("SELECT {s}.confirm(); COMMIT"))
                return False
            if chain_of(position) not in (0, self._chain_at(connection, position.index)):
                connection.execute("ROLLBACK")
                raise TrimmedError(f"the log no longer has the history up to entry {position.index}")
            upload = self._upload(connection, parts)
            self._session.allow(_COMMIT_S)
            publish = self._query(
                "SELECT {s}.publish_snapshot({}, {}, {}, {}); SELECT {bound}; COMMIT", upload, *position
            )
            return connection.execute(publish).fetchone() == (True,)

        return self._session.run(work)

    def _chain_at(self, connection: psycopg.Connection[Any], index: int) -> int:
        """It stays valid for the transaction, which cannot outlast a failover. The snapshot's batch is never trimmed."""
        [(chain,)] = connection.execute(self._query(_CHAIN, index)).fetchall()
        return int(chain)

    def _upload(self, connection: psycopg.Connection[Any], parts: Iterator[bytes]) -> int:
        """Returns the temporary index of the parts."""
        upload = -1 - secrets.randbits(62)
        connection.execute(self._query("INSERT INTO {s}.snapshots VALUES (%s, 0, 0)"), [upload])
        insert = self._query("INSERT INTO {s}.snapshot_parts VALUES ($1, $2::bigint, $3)")
        with self._session.between_statements():
            for number, data in enumerate(parts):
                with self._session.statement():
                    execute(connection, insert, upload, number, data)
                self._pause(len(data))
        return upload

    def trim(self, index: int) -> None:
        def work(connection: psycopg.Connection[Any]) -> None:
            argument = checked("CASE WHEN {bound} THEN %s::bigint END")
            connection.execute(self._query("CALL {s}.mark_trimmed(" + argument + ")"), [index])
            self._delete_old_snapshots(connection)
            # In slices, so that no transaction is long. Each begins after the last one: while a long transaction runs in the
            # database, deleted rows stay, and finding the remaining ones among them would take longer each time.
            delete = self._query(_DELETE_BATCHES)
            while deleted := connection.execute(delete, [self._deleted, index, _TRIM_BYTES]).fetchone():
                self._deleted, size_bytes = deleted
                with self._session.between_statements():
                    self._pause(size_bytes)

        self._session.run(work)

    def _delete_old_snapshots(self, connection: psycopg.Connection[Any]) -> None:
        """Part by part. `load` reads only the newest snapshot, as it was when it began."""
        newest = connection.execute(self._query(_NEWEST)).fetchone()
        if newest is None:
            return
        delete_part = self._query(_DELETE_PART)
        for index, number, size_bytes in connection.execute(self._query(_OLD_PARTS), [newest[0]]).fetchall():
            connection.execute(delete_part, [index, number])
            with self._session.between_statements():
                self._pause(size_bytes)
        connection.execute(self._query(_DELETE_SNAPSHOTS), [newest[0]])

    def close(self) -> None:
        self._session.close()
