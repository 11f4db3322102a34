"""The shared log in a PostgreSQL. schema.py has the tables.

Notifications only save waiting: what they announce is read from the tables, and also without them. While many clients write,
each commit would wake every member. So then members want none, and read when they have not seen the log for a moment.
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from threading import Event
from typing import Any, Final

import psycopg
from psycopg import sql

from trimaran.hooks.frontend import Logger
from trimaran.hooks.order import Asked, Batch, Position, SharedLog, SharedLogError, SharedLogOptions, TrimmedError, View
from trimaran_postgresql.schema import ALIVE_S, prepare
from trimaran_postgresql.session import Session, conninfo, execute
from trimaran_postgresql.throttle import Throttle

#: Without notifications, the tables are read this often, in seconds.
_POLL_S: Final = 0.05
#: Many clients write, if there was a batch of so many entries within this time, in seconds.
_CROWD: Final = 8
_CROWDED_S: Final = 0.1
#: Then the log is read if it has not been seen for this long, in seconds.
_PAUSE_S: Final = 0.02
#: Letters older than this are deleted, in seconds.
_LETTERS_S: Final = 60.0
#: One statement deletes batches up to about this size.
_TRIM_BYTES: Final = 1024 * 1024
#: Saving or loading a snapshot takes long, and a new leader may wait for the old one's. But a member that stops in the middle
#: must not keep the database from cleaning up. LZ4 is chosen here and not for the column, so that any server can restore a
#: dump. Settings that the server does not have are left out.
_SNAPSHOT_SETTINGS: Final = """
SELECT set_config(name, wanted, true) FROM pg_settings JOIN (
  VALUES ('transaction_timeout', '0'), ('statement_timeout', '0'), ('lock_timeout', '0'),
    ('idle_in_transaction_session_timeout', '60s'), ('default_toast_compression', 'lz4')
) ours (name, wanted) USING (name) WHERE enumvals IS NULL OR wanted = ANY (enumvals)
"""


@dataclass(frozen=True, slots=True)
class PostgresqlOptions:
    """`dsn` as libpq has it: a URL, or `host=... dbname=...`; what it lacks comes from PGPASSWORD and the like.

    Clusters in one database have different schemas.
    """

    dsn: str = ""
    schema: str = "trimaran"

    def __post_init__(self) -> None:
        if not self.dsn:
            raise ValueError("dsn is missing: write dsn=postgresql://user@host/database")
        if not 0 < len(self.schema.encode()) < 64:
            raise ValueError(f"schema must have 1 to 63 bytes, and {self.schema!r} has {len(self.schema.encode())}")
        # Even within quotes, the first would end the text of a function, and psycopg takes the second for a value.
        if "$$" in self.schema or "%" in self.schema:
            raise ValueError(f"schema must not contain $$ or %, and is {self.schema!r}: choose another name")


def open_log(options: SharedLogOptions) -> SharedLog:
    """Create or migrate the tables. Raises AwayError, SharedLogError."""
    own: PostgresqlOptions = options.options
    info = conninfo(own.dsn)
    session = Session(info)
    try:
        cluster = session.run(lambda connection: prepare(connection, own.schema, secrets.randbits(62) | 1))
    finally:
        session.close()
    return PostgresqlLog(info, own.schema, cluster, options.log)


class PostgresqlLog:
    def __init__(self, info: str, schema: str, cluster: int, log: Logger) -> None:
        self.cluster_id = cluster
        self._sender = secrets.token_hex(8).encode()
        self._log = log
        self._mailbox = ""
        self._polls = False
        # Whether others notify this member of what they add.
        self._notified = False
        # When the log was last seen, and when it last had a batch from many clients.
        self._viewed_at = self._crowded_at = 0.0
        self._letters_seen = 0
        # The newest letter at some time, and those deleted before.
        self._letters_at = (time.monotonic(), 0)
        self._letters_deleted = 0
        # This member has deleted the batches up to here.
        self._deleted = 0
        self._throttle = Throttle()
        self._closed = Event()

        def query(text: str) -> sql.Composed:
            return sql.SQL(text).format(s=sql.Identifier(schema))

        self._attend_query = query("SELECT {s}.attend(%s, make_interval(secs => %s))")
        self._leave_query = query("DELETE FROM {s}.members WHERE id = %s")
        self._post_query = query("SELECT {s}.post(%s, %s)")
        self._newest_letter_query = query("SELECT coalesce(max(id), 0) FROM {s}.letters")
        self._delete_letters_query = query("DELETE FROM {s}.letters WHERE id > %s AND id <= %s")
        self._snapshot_query = query("SELECT index, term, mark FROM {s}.snapshots ORDER BY index DESC LIMIT 1")
        self._parts_query = query("SELECT data FROM {s}.snapshot_parts WHERE index = %s ORDER BY part")
        self._newer_query = query("SELECT FROM {s}.snapshots WHERE index >= %s")
        self._position_query = query(
            "SELECT FROM (SELECT * FROM {s}.batches WHERE last >= %s ORDER BY last LIMIT 1) b "
            "WHERE last - entries < %s AND term = %s AND mark = %s"
        )
        self._new_snapshot_query = query("INSERT INTO {s}.snapshots VALUES (%s, %s, %s)")
        self._old_parts_query = query(
            "SELECT index, part, pg_column_size(data) FROM {s}.snapshot_parts WHERE index < %s"
        )
        self._delete_part_query = query("DELETE FROM {s}.snapshot_parts WHERE index = %s AND part = %s")
        self._old_snapshots_query = query("DELETE FROM {s}.snapshots WHERE index < %s")
        # After a crash, a primary shows commits that its synchronous standby may not have. A write waits for all of them.
        self._settle_query = query("UPDATE {s}.head SET trimmed = trimmed")
        self._trimmed_query = query("UPDATE {s}.head SET trimmed = greatest(trimmed, %s)")
        self._trim_query = query(
            "DELETE FROM {s}.batches WHERE last = ANY (ARRAY(SELECT last FROM ("
            "SELECT last, sum(length(data)) OVER (ORDER BY last) - length(data) AS bytes_before "
            "FROM {s}.batches WHERE last > %s AND last < %s ORDER BY last LIMIT 1000"
            ") b WHERE bytes_before < %s)) RETURNING last, length(data)"
        )

        # For Session.rows, which needs no connection to make its text.
        self._append_text = query("SELECT * FROM {s}.append($1, $2, $3::bigint::integer, $4, $5)").as_bytes()
        self._letters_text = query(
            "SELECT id, data FROM {s}.letters WHERE id > $1 AND receiver = $2 ORDER BY id"
        ).as_bytes()
        self._new_part_text = query("INSERT INTO {s}.snapshot_parts VALUES ($1, $2::bigint, $3)").as_bytes()
        self._read_text = query("SELECT * FROM {s}.read($1, -1)").as_bytes()

        self._lock_text = b"SELECT pg_try_advisory_lock_shared($1)"
        self._unlock_text = b"SELECT pg_advisory_unlock_shared($1)"
        self._notified_lock = cluster + 3

        self._appending = Session(info)
        self._reading = Session(info, lambda connection: connection.execute(self._settle_query))
        self._telling = Session(info)
        self._waiting = Session(info, self._listen)
        self._copying = Session(info)

    # Appending.

    def append(self, after: int, mark: int, count: int, data: bytes) -> View:
        rows = self._appending.rows(self._append_text, after, mark, count, data, self._sender)
        return self._view(after, len(data), rows)

    def ask_append(self, after: int, mark: int, count: int, data: bytes) -> Asked | None:
        socket = self._appending.ask(self._append_text, after, mark, count, data, self._sender)
        return None if socket is None else _Asked(socket, self._appending, partial(self._view, after, len(data)))

    # Reading.

    def read(self, after: int) -> View:
        return self._view(after, 0, self._reading.rows(self._read_text, after))

    def ask_read(self, after: int) -> Asked | None:
        socket = self._reading.ask(self._read_text, after)
        return None if socket is None else _Asked(socket, self._reading, partial(self._view, after, 0))

    def _view(self, after: int, own_bytes: int, rows: list[list[bytes]]) -> View:
        """The rows lack the data that this call has added: `own_bytes`."""
        if not rows:
            raise SharedLogError("the table head has no row: restore a backup of the schema")
        number = int.from_bytes
        term, leader, trimmed, last = map(number, rows[0][:4])
        batches = [
            Batch(number(row[4]), number(row[5]), number(row[6]), number(row[7]), row[8]) for row in rows if row[4]
        ]
        self._viewed_at = time.monotonic()
        if any(batch.count >= _CROWD for batch in batches if batch.last > after):
            self._crowded_at = self._viewed_at
        if grown := own_bytes + sum([len(batch.data) for batch in batches]):
            self._throttle.grown(grown, self._viewed_at)
        return View(last, term, leader, trimmed, batches)

    # What members tell each other.

    def attend(self, member: int) -> Sequence[int]:
        def work(connection: psycopg.Connection[Any]) -> Sequence[int]:
            alive = [row[0] for row in connection.execute(self._attend_query, [member, ALIVE_S])]
            self._delete_letters(connection)
            return alive

        return self._telling.run(work)

    def _delete_letters(self, connection: psycopg.Connection[Any]) -> None:
        at, newest = self._letters_at
        if time.monotonic() - at < _LETTERS_S:
            return
        connection.execute(self._delete_letters_query, [self._letters_deleted, newest])
        self._letters_deleted = newest
        self._letters_at = time.monotonic(), _one(connection.execute(self._newest_letter_query).fetchone())[0]

    def leave(self, member: int) -> None:
        self._telling.run(lambda connection: connection.execute(self._leave_query, [member]))

    def post(self, letters: Sequence[tuple[int, bytes]]) -> None:
        receivers, messages = [receiver for receiver, _ in letters], [message for _, message in letters]
        self._telling.run(lambda connection: connection.execute(self._post_query, [receivers, messages]))

    # Waiting.

    def wait(self, member: int, timeout_s: float) -> Sequence[bytes]:
        self._mailbox = f"trimaran_{self.cluster_id}_{member}"
        self._waiting.connect()
        if self._polls:
            time.sleep(min(timeout_s, _POLL_S))
        elif not self._letters_due(timeout_s):
            return ()
        seen = self._waiting.rows(self._letters_text, self._letters_seen, member)
        if seen:
            self._letters_seen = int.from_bytes(seen[-1][0])
        return [data for _, data in seen]

    def _letters_due(self, timeout_s: float) -> bool:
        """Wait until there may be letters, or until another member may have added something."""
        until = time.monotonic() + timeout_s
        while (now := time.monotonic()) < until:
            crowded = now < self._crowded_at + _CROWDED_S
            if crowded == self._notified:
                [[done]] = self._waiting.rows(self._unlock_text if crowded else self._lock_text, self._notified_lock)
                self._notified = not crowded and done == b"\1"  # an append that is under way keeps the lock
                if self._notified:
                    return False  # entries that were added before the lock came without a notification
            wake = until if self._notified else min(until, self._viewed_at + _PAUSE_S)
            if wake <= now:
                self._viewed_at = now  # the kernel reads next
                return False
            notices = self._waiting.notices(wake - now)
            if any(channel == self._mailbox.encode() for channel, _ in notices):
                return True
            if self._notified and any(payload != self._sender for _, payload in notices):
                return False  # not for what this member itself has added: the kernel has it
        return True

    def _listen(self, connection: psycopg.Connection[Any]) -> None:
        """Notifications need a session of the server's own."""
        if self._waiting.pooled and not self._polls:
            self._polls = True
            self._log.warning(
                "order_polled",
                reason="there is a pooler before the server, which may keep its notifications back",
                interval_s=_POLL_S,
                next_step="give the server's own address for faster watches and less load",
            )
        self._notified = False
        for channel in (f"trimaran_{self.cluster_id}", self._mailbox):
            connection.execute(sql.SQL("LISTEN {}").format(sql.Identifier(channel)))
        self._letters_seen = _one(connection.execute(self._newest_letter_query).fetchone())[0]

    # Snapshots.

    def load(self, write: Callable[[bytes], object]) -> Position | None:
        def work(connection: psycopg.Connection[Any]) -> Position | None:
            with connection.transaction():
                connection.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
                connection.execute(_SNAPSHOT_SETTINGS)
                found = connection.execute(self._snapshot_query).fetchone()
                if found is None:
                    return None
                with connection.cursor("parts", binary=True) as parts:
                    parts.itersize = 8
                    for (data,) in parts.execute(self._parts_query, [found[0]]):
                        write(data)
            return Position(*found)

        return self._copying.run(work)

    def save(self, position: Position, parts: Iterator[bytes]) -> bool:
        def work(connection: psycopg.Connection[Any]) -> bool:
            with connection.transaction():
                connection.execute(_SNAPSHOT_SETTINGS)
                connection.execute("SELECT pg_advisory_xact_lock(%s)", [self.cluster_id + 2])
                if connection.execute(self._newer_query, [position.index]).rowcount:
                    return False
                where = [position.index, position.index, position.term, position.mark]
                if position.index and not connection.execute(self._position_query, where).rowcount:
                    raise TrimmedError(f"the log has no entry {position.index} of term {position.term} any more")
                connection.execute(self._new_snapshot_query, position)
                self._throttle.begin()
                for number, data in enumerate(parts):
                    execute(connection, self._new_part_text, position.index, number, data)
                    self._pause(len(data))
            return True

        return self._copying.run(work)

    def trim(self, index: int) -> None:
        def work(connection: psycopg.Connection[Any]) -> None:
            connection.execute(self._trimmed_query, [index])
            self._delete_old_snapshots(connection)
            # In slices, so that no transaction is long. Each begins after the last one: while a long transaction runs in the
            # database, deleted rows stay, and finding what is left among them would take longer each time.
            while deleted := connection.execute(self._trim_query, [self._deleted, index, _TRIM_BYTES]).fetchall():
                self._deleted = max(last for last, _ in deleted)
                self._pause(sum(size_bytes for _, size_bytes in deleted))

        self._copying.run(work)

    def _delete_old_snapshots(self, connection: psycopg.Connection[Any]) -> None:
        """Part by part. `load` reads only the newest snapshot, as it was when it began."""
        newest = connection.execute(self._snapshot_query).fetchone()
        if newest is not None:
            for index, number, size_bytes in connection.execute(self._old_parts_query, [newest[0]]).fetchall():
                connection.execute(self._delete_part_query, [index, number])
                self._pause(size_bytes)
            connection.execute(self._old_snapshots_query, [newest[0]])

    def _pause(self, size_bytes: int) -> None:
        self._closed.wait(self._throttle.pause_s(size_bytes, time.monotonic()))

    def close(self) -> None:
        self._closed.set()
        for session in (self._appending, self._reading, self._telling, self._waiting, self._copying):
            session.close()


class _Asked:
    """Implements trimaran.hooks.order.Asked."""

    def __init__(self, socket: int, session: Session, view: Callable[[list[list[bytes]]], View]) -> None:
        self._socket = socket
        self._session = session
        self._view = view

    def fileno(self) -> int:
        return self._socket

    def view(self) -> View | None:
        rows = self._session.answer()
        return None if rows is None else self._view(rows)


def _one(row: tuple[Any, ...] | None) -> tuple[Any, ...]:
    assert row is not None, "the query always has a row"
    return row
