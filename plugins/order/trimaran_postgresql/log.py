"""The shared log in a PostgreSQL database. schema.py has the tables, and format4.py and binding.py the procedures.

A commit becomes visible before a synchronous standby has it if its wait is cancelled or the server crashes. So a view is
returned only after a later commit has waited for the standby: the append itself, or one that the read makes if the view is
new to this member.

Notifications only reduce latency: the data is always read from the tables. Under heavy write load each commit would wake
every member, so members then turn them off and poll the log instead.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from math import inf
from threading import Event
from typing import Any, Final

import psycopg
from psycopg import sql

from trimaran.clock import monotonic
from trimaran.hooks.log import Logger
from trimaran.hooks.order import AwayError, PendingCall, Position, SharedLog, SharedLogOptions, View
from trimaran_postgresql.binding import bind, binding_check
from trimaran_postgresql.chain import add_chain
from trimaran_postgresql.dsn import conninfo
from trimaran_postgresql.logins import Logins
from trimaran_postgresql.schema import ALIVE_S, prepare
from trimaran_postgresql.servers import Servers, Surveyor
from trimaran_postgresql.session import Session
from trimaran_postgresql.snapshots import Snapshots
from trimaran_postgresql.throttle import Throttle
from trimaran_postgresql.timeline import Timelines, checked
from trimaran_postgresql.view import HEADER, checksum_of, decode_view

#: Without notifications, the tables are read this often, in seconds.
_POLL_S: Final = 0.05
#: After this long without a new entry or a message, they are read less often. Renewals reach the leader by that poll, and
#: a leader waits only one election timeout for those at other members, so it cannot be much slower.
_IDLE_AFTER_S: Final = 10.0
_IDLE_POLL_S: Final = 0.4
#: The write load is heavy if a batch had this many entries within this time, in seconds.
_BUSY_BATCH_ENTRIES: Final = 8
_BUSY_S: Final = 0.1
#: Under heavy load, the log is read if it has not been seen for this long, in seconds.
_PAUSE_S: Final = 0.02
#: Messages older than this are deleted, in seconds.
_MESSAGE_TTL_S: Final = 60.0
#: Messages are read at least this often, in seconds: their notification may be lost.
_MESSAGES_POLL_S: Final = 0.5
_CLOCK: Final = b"SELECT (extract(epoch FROM clock_timestamp()) * 1e6)::bigint"
#: No message has a higher ID.
_ID_MAX: Final = (1 << 63) - 1

#: By DSN: what attempts to open a log have seen, until one succeeds. A starting member retries, and must not forget that.
_starting: Final[dict[str, Timelines]] = {}
#: The same for its pauses, but only after a temporary error. After another, an operator starts the next attempt.
_starting_logins: Final[dict[str, Logins]] = {}


@dataclass(frozen=True, slots=True)
class PostgresqlOptions:
    """The database and schema that store the cluster.

    Attributes:
        dsn: a libpq URL, or `host=... dbname=...`. Missing parameters come from `PGPASSWORD` and similar variables.
        schema: the cluster's schema. Clusters that share a database need different schemas.
        allow_async_replication: create a store although the DSN lists several servers, and `synchronous_standby_names`
            is empty. A failover can then lose acknowledged writes.
    """

    dsn: str = field(default="", repr=False)
    schema: str = "trimaran"
    allow_async_replication: bool = False

    def __post_init__(self) -> None:
        if not self.dsn:
            raise ValueError("dsn is missing: set dsn=postgresql://user@host/database")
        if not 0 < len(self.schema.encode()) < 64:
            raise ValueError(f"schema must be 1 to 63 bytes long; {self.schema!r} has {len(self.schema.encode())}")
        # Even quoted, `$$` would end a function's body, and psycopg treats `%` as a placeholder.
        if "$$" in self.schema or "%" in self.schema:
            raise ValueError(f"schema {self.schema!r} must not contain $$ or %: choose another name")


def open_log(options: SharedLogOptions) -> SharedLog:
    """Create or migrate the tables. Raises AwayError, SharedLogError."""
    own: PostgresqlOptions = options.options
    info = conninfo(own.dsn)
    servers = Servers(info, options.log)
    servers.timelines = _starting.setdefault(info, servers.timelines)
    servers.logins = _starting_logins.pop(info, servers.logins)
    session = Session(info, servers=servers)
    new_cluster = secrets.randbits(62) | 1

    def create_or_migrate(connection: psycopg.Connection[Any]) -> int:
        needs_synchronous = servers.are_several(connection.info.get_parameters()) and not own.allow_async_replication
        return prepare(connection, own.schema, new_cluster, needs_synchronous=needs_synchronous)

    try:
        cluster = session.run(create_or_migrate)
        session.run(lambda connection: add_chain(connection, own.schema))
        session.run(lambda connection: bind(connection, own.schema, cluster))
    except AwayError:
        _starting_logins[info] = servers.logins
        raise
    finally:
        session.close()
    _starting.pop(info, None)
    return PostgresqlLog(info, own.schema, cluster, options.log, servers)


class PostgresqlLog:
    def __init__(self, info: str, schema: str, cluster: int, log: Logger, servers: Servers | None = None) -> None:
        self.cluster_id = cluster
        self._sender = secrets.token_hex(8).encode()
        self._log = log
        self._mailbox = ""
        self._polls = False
        # Whether others notify this member of what they add.
        self._notified = False
        # When the log was last seen, and when it last had a batch from many clients.
        self._viewed_at = self._busy_at = 0.0
        # The headers of the last views of `append` and `read`. The standby has these states of the log.
        self._appended_header = self._read_header = b""
        # The first read lowers this to the newest message: earlier ones were not for this process.
        self._messages_seen = _ID_MAX
        self._messages_read_at = -inf
        # The newest message at some earlier time, and how far messages have been deleted.
        self._messages_at = (monotonic(), 0)
        self._messages_deleted = 0
        # The newest entry seen, and when an entry or a message was last new. That ends a slow poll immediately.
        self._last = 0
        self._active_at = monotonic()
        self._activated = Event()
        self._throttle = Throttle()
        self._closed = Event()

        s, bound = sql.Identifier(schema), binding_check(schema, cluster)

        def query(text: str, first: str) -> sql.Composed:
            argument = sql.SQL(checked(f"CASE WHEN {{bound}} THEN {first} END")).format(s=s, bound=bound)
            return sql.SQL(text).format(s=s, first=argument)

        self._attend_query = query("CALL {s}.heartbeat({first}, make_interval(secs => %s), NULL)", "%s::bigint")
        self._leave_query = query("CALL {s}.remove_member({first})", "%s::bigint")
        self._post_query = query(
            "CALL {s}.send_letters({first}, %s)", "CASE WHEN {s}.advance_sequence() THEN %s::bigint[] END"
        )
        self._delete_messages_query = query("CALL {s}.delete_letters({first}, %s, NULL)", "%s::bigint")

        # For Session.rows, which needs no connection to make its text.
        self._append_text = query("CALL {s}.append_chained({first}, $2, $3, $4, $5, $6, NULL)", "$1::bigint").as_bytes()
        self._read_text = query("CALL {s}.read_chained({first}, $2, NULL)", "$1::bigint").as_bytes()
        self._messages_text = query("SELECT * FROM {s}.letters_after({first}, $2)", "$1::bigint").as_bytes()

        self._lock_text = b"SELECT pg_try_advisory_lock_shared($1)"
        self._unlock_text = b"SELECT pg_advisory_unlock_shared($1)"
        #: A member that wants notifications holds this advisory lock in shared mode. An append notifies only if it cannot
        #: get the exclusive lock. It keeps that until its commit, so a member that locks later can read the batch.
        self._notified_lock = cluster + 3

        servers = servers or Servers(info, log)
        self._appending = Session(info, servers=servers)
        self._reading = Session(info, servers=servers)
        self._messaging = Session(info, servers=servers)
        self._waiting = Session(info, self._listen, servers)
        self._snapshots = Snapshots(info, servers, schema, cluster, self._pause)
        self._surveyor = Surveyor(servers)

    # Appending.

    def append(self, after: int, mark: int, count: int, data: bytes) -> View:
        checksum = checksum_of(mark, count, data)
        rows = self._appending.rows(self._append_text, after, mark, count, data, checksum, self._sender)
        return self._append_view(after, mark, len(data), rows)

    def ask_append(self, after: int, mark: int, count: int, data: bytes) -> PendingCall | None:
        checksum = checksum_of(mark, count, data)
        socket = self._appending.ask(self._append_text, after, mark, count, data, checksum, self._sender)
        return (
            None
            if socket is None
            else _PendingCall(socket, self._appending, partial(self._append_view, after, mark, len(data)))
        )

    def _append_view(self, after: int, mark: int, own_bytes: int, rows: list[list[bytes]]) -> View:
        self._appended_header = rows[0][0][: HEADER.size]
        return self._view(after, own_bytes, decode_view(rows[0][0], after, mark))

    # Reading.

    def read(self, after: int) -> View:
        rows = self._reading.rows(self._read_text, after, self._appended_header + self._read_header)
        return self._read_view(after, rows)

    def ask_read(self, after: int) -> PendingCall | None:
        socket = self._reading.ask(self._read_text, after, self._appended_header + self._read_header)
        return None if socket is None else _PendingCall(socket, self._reading, partial(self._read_view, after))

    def _read_view(self, after: int, rows: list[list[bytes]]) -> View:
        self._read_header = rows[0][0][: HEADER.size]
        return self._view(after, 0, decode_view(rows[0][0], after))

    def _view(self, after: int, own_bytes: int, view: View) -> View:
        """The view lacks the data that this call has added: `own_bytes`."""
        batches = view.batches
        self._viewed_at = monotonic()
        if view.last != self._last:
            self._last = view.last
            self._note_activity()
        if any(batch.count >= _BUSY_BATCH_ENTRIES for batch in batches if batch.last > after):
            self._busy_at = self._viewed_at
        if grown := own_bytes + sum([len(batch.data) for batch in batches]):
            self._throttle.grown(grown, self._viewed_at)
        return view

    def clock(self) -> float:
        [[microseconds]] = self._messaging.rows(_CLOCK)
        return int.from_bytes(microseconds, signed=True) / 1e6

    # Messages between members.

    def attend(self, member: int) -> Sequence[int]:
        def work(connection: psycopg.Connection[Any]) -> Sequence[int]:
            [(alive,)] = connection.execute(self._messaging.pinned(self._attend_query), [member, ALIVE_S]).fetchall()
            self._delete_messages(connection)
            return list(alive)

        return self._messaging.run(work)

    def _delete_messages(self, connection: psycopg.Connection[Any]) -> None:
        at, newest = self._messages_at
        if monotonic() - at < _MESSAGE_TTL_S:
            return
        query = self._messaging.pinned(self._delete_messages_query)
        [(newer,)] = connection.execute(query, [self._messages_deleted, newest]).fetchall()
        self._messages_deleted = newest if newer >= newest else 0  # IDs may go back in a crash or a failover
        self._messages_at = monotonic(), newer

    def leave(self, member: int) -> None:
        self._messaging.run(lambda connection: connection.execute(self._messaging.pinned(self._leave_query), [member]))

    def post(self, letters: Sequence[tuple[int, bytes]]) -> None:
        receivers, messages = [receiver for receiver, _ in letters], [message for _, message in letters]

        def work(connection: psycopg.Connection[Any]) -> None:
            # Only the notification fails with this error. The messages are committed, and receivers poll for them.
            with suppress(psycopg.errors.LockNotAvailable):
                connection.execute(self._messaging.pinned(self._post_query), [receivers, messages])

        self._messaging.run(work)
        self._note_activity()  # a response will follow

    # Waiting.

    def _note_activity(self) -> None:
        was_idle, self._active_at = self._is_idle, monotonic()
        if was_idle:
            self._activated.set()

    @property
    def _is_idle(self) -> bool:
        return monotonic() > self._active_at + _IDLE_AFTER_S

    def wait(self, member: int, timeout_s: float) -> Sequence[bytes]:
        self._mailbox = f"trimaran_{self.cluster_id}_{member}"
        self._waiting.connect()
        if self._polls:
            self._activated.clear()
            self._activated.wait(min(timeout_s, _IDLE_POLL_S if self._is_idle else _POLL_S))
        elif not self._messages_due(timeout_s) and monotonic() < self._messages_read_at + _MESSAGES_POLL_S:
            return ()
        return self._new_messages(member)

    def _new_messages(self, member: int) -> list[bytes]:
        rows = self._waiting.rows(self._messages_text, self._messages_seen, member)
        self._messages_read_at = monotonic()
        # The next read continues after the newest message, even if IDs have gone back in a crash or a failover.
        self._messages_seen = int.from_bytes(rows[0][0])
        messages = [data for _, number, data in rows if number]
        if messages:
            self._note_activity()
        return messages

    def _messages_due(self, timeout_s: float) -> bool:
        """Wait until there may be messages, or until another member may have added something."""
        until = monotonic() + timeout_s
        while (now := monotonic()) < until:
            busy = now < self._busy_at + _BUSY_S
            if busy == self._notified:
                [[done]] = self._waiting.rows(self._unlock_text if busy else self._lock_text, self._notified_lock)
                self._notified = not busy and done == b"\1"  # an append in progress keeps the lock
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
        """Notifications need a dedicated server session."""
        if self._waiting.pooled and not self._polls:
            self._log.warning(
                "order_polled",
                reason="the server is behind a connection pooler, which may not deliver notifications",
                interval_s=_POLL_S,
                next_step="if the server accepts direct connections, use those for faster watches and less load",
            )
        self._polls, self._notified, self._messages_read_at = self._waiting.pooled, False, -inf
        if not self._polls:
            for channel in (f"trimaran_{self.cluster_id}", self._mailbox):
                connection.execute(sql.SQL("LISTEN {}").format(sql.Identifier(channel)))

    # Snapshots.

    def load(self, write: Callable[[bytes], object]) -> Position | None:
        return self._snapshots.load(write)

    def save(self, position: Position, parts: Iterator[bytes]) -> bool:
        self._throttle.begin()
        return self._snapshots.save(position, parts)

    def trim(self, index: int) -> None:
        self._snapshots.trim(index)

    def _pause(self, size_bytes: int) -> None:
        self._closed.wait(self._throttle.pause_s(size_bytes, monotonic()))

    def close(self) -> None:
        self._closed.set()
        for part in (self._appending, self._reading, self._messaging, self._waiting, self._snapshots, self._surveyor):
            part.close()


class _PendingCall:
    """Implements trimaran.hooks.order.PendingCall."""

    def __init__(self, socket: int, session: Session, view: Callable[[list[list[bytes]]], View]) -> None:
        self._socket = socket
        self._session = session
        self._view = view

    def fileno(self) -> int:
        return self._socket

    def view(self) -> View | None:
        rows = self._session.poll_rows()
        return None if rows is None else self._view(rows)
