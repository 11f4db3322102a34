"""A connection to the primary that is opened when it is needed, and again after it broke.

Every call has a deadline, and fails if a commit in it stopped waiting for the synchronous standby, or if its server
is known to have been replaced.
"""

from __future__ import annotations

import select
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from struct import Struct
from threading import Lock
from typing import Any, Final, TypeVar

import psycopg
from psycopg import sql
from psycopg.pq import DiagnosticField, ExecStatus, TransactionStatus
from psycopg.pq.abc import PGconn, PGresult

from trimaran.hooks.order import AwayError
from trimaran_postgresql.deadline import Deadline
from trimaran_postgresql.dsn import conninfo
from trimaran_postgresql.errors import STALLED, STANDBY_ADVICE, explained
from trimaran_postgresql.servers import Link, Servers
from trimaran_postgresql.timeline import CHANGED, pinned

__all__ = ["Session", "conninfo", "execute", "explained"]

T = TypeVar("T")

_NUMBER: Final = Struct(">q")

#: The SQLSTATE of a failed cast.
_INVALID_TEXT: Final = "22P02"

#: A query of this size fits into the buffer of an idle socket.
_ASKED_BYTES: Final = 16 * 1024

#: Each query finds its rows by an index. Without these settings the server plans some queries again each time, or reads
#: the whole log for each append, if it planned while the log was short. Versions before 12 lack some of the settings.
_PLANS: Final = """
SELECT set_config(name, wanted, false) FROM pg_settings JOIN (
  VALUES ('plan_cache_mode', 'force_generic_plan'), ('enable_seqscan', 'off'), ('jit', 'off')
) ours (name, wanted) USING (name)
"""


class Session:
    """One call at a time, from any thread; `close` may run concurrently. `greet` is called with each new connection.

    Attributes:
        pooled: whether the server is behind a pooler. It may give each transaction another session of the server.
    """

    def __init__(
        self,
        conninfo: str,
        greet: Callable[[psycopg.Connection[Any]], object] = lambda _: None,
        servers: Servers | None = None,
    ) -> None:
        self._servers = servers or Servers(conninfo)
        self._greet = greet
        self._link: Link | None = None
        # Belongs to the newest connection, which may not be set up yet.
        self._deadline: Deadline | None = None
        # The address at which the last call made no progress, if any.
        self._stalled = ""
        self._in_use = Lock()
        self._closed = False
        self.pooled = False
        # By query: the name of its prepared statement.
        self._prepared: dict[bytes, bytes] = {}
        self._pending_rows: list[list[bytes]] = []
        self._unreplicated = False

    def connect(self) -> None:
        """Open the connection if there is none. Raises what `run` raises."""
        self.run(lambda _: None)

    def run(self, work: Callable[[psycopg.Connection[Any]], T]) -> T:
        """Raises AwayError, SharedLogError, TrimmedError. A transaction that `work` leaves open by raising is rolled back."""
        with self._in_use:
            try:
                link = self._connected()
                with self.statement():
                    result = work(link.connection)
            except psycopg.Error as error:
                raise self._failed(error) from error
            except BaseException:
                if self._link is not None and self._link.connection.info.transaction_status != TransactionStatus.IDLE:
                    self._drop()
                raise
            self._check_replicated()
            self._check_timeline(link)
            return result

    def pinned(self, query: bytes | sql.Composed) -> bytes:
        """Within `run`: a query with a `checked` expression, such that a pooler cannot run it on another timeline."""
        link = self._open_link()
        text = query if isinstance(query, bytes) else query.as_bytes(link.connection)
        return pinned(text, link.server.timeline) if link.pooled and link.server.timeline else text

    def allow(self, seconds: float = 0.0) -> None:
        """Within `run`: restart the deadline, with at least this much time."""
        self._open_link().deadline.start(seconds)

    @contextmanager
    def statement(self) -> Iterator[None]:
        """Within `run`: the server has to respond before the deadline."""
        link = self._open_link()
        self._check_timeline(link)
        link.deadline.start()
        try:
            yield
        finally:
            link.deadline.stop()

    @contextmanager
    def between_statements(self) -> Iterator[None]:
        """Within `run`: the time that the client takes does not count, and the next statement gets a new deadline."""
        link = self._open_link()
        link.deadline.stop()
        try:
            yield
        finally:
            link.deadline.start()
        self._check_timeline(link)

    def rows(self, query: bytes, *values: int | bytes) -> list[list[bytes]]:
        """Run a query with $1 and so on for the values; numbers are 64 bits. Returns the rows in PostgreSQL's binary format.

        For calls that are made hundreds of times a second: libpq alone takes a third of a cursor's time.
        """

        def work(connection: psycopg.Connection[Any]) -> list[list[bytes]]:
            if self.pooled:
                return execute(connection, self.pinned(query), *values)
            if query not in self._prepared:
                name = b"trimaran_%d" % len(self._prepared)
                _rows(connection.pgconn.prepare(name, query))
                self._prepared[query] = name
            return _rows(connection.pgconn.exec_prepared(self._prepared[query], *_packed(values), 1))

        return self.run(work)

    def ask(self, query: bytes, *values: int | bytes) -> int | None:
        """Send a query without waiting. Returns the socket that becomes readable with its result, or at the deadline.

        None if `rows` must be called: there is no connection to the primary yet, it has not run the query before, or the
        query may be too large to be sent without blocking.
        """
        given, binary = _packed(values)
        if sum(map(len, given)) > _ASKED_BYTES:
            return None
        with self._in_use:
            link = self._link
            if link is None or self._is_superseded(link) or query not in self._prepared:
                return None
            line = link.connection.pgconn
            try:
                line.send_query_prepared(self._prepared[query], given, binary, 1)
                sent = not line.flush()
            except psycopg.Error:
                sent = False
            if not sent:
                self._drop()
                return None
            link.deadline.start()
            return line.socket

    def poll_rows(self) -> list[list[bytes]] | None:
        """The rows for `ask`, or None until they are complete. Raises what `rows` raises."""
        with self._in_use:
            link = self._open_link()
            line = link.connection.pgconn
            try:
                line.consume_input()
                while not line.is_busy():
                    result = line.get_result()
                    if result is None:  # only now has the server committed
                        link.deadline.stop()
                        self._check_replicated()
                        self._check_timeline(link)
                        return self._pending_rows
                    self._pending_rows = _rows(result)
            except psycopg.Error as error:
                raise self._failed(error) from error
            return None

    def notices(self, timeout_s: float) -> list[tuple[bytes, bytes]]:
        """Channel and payload of each notification received. Waits for the first; none after the timeout."""

        def work(connection: psycopg.Connection[Any]) -> list[tuple[bytes, bytes]]:
            line = connection.pgconn
            with self.between_statements():
                return _noticed(line) or (_noticed(line) if _readable(line, timeout_s) else [])

        return self.run(work)

    def _connected(self) -> Link:
        link = self._link
        if link is not None and (self._is_superseded(link) or _disconnected(link.connection.pgconn)):
            self._drop()
        if self._link is None and not self._closed:
            self._link = self._servers.connect(lambda: self._closed, self._watch, self._stalled)
            self._stalled = ""
            self._set_up(self._open_link())
        return self._open_link()

    def _is_superseded(self, link: Link) -> bool:
        return link.address != self._servers.primary or self._servers.timelines.is_outdated(link.server)

    def _check_timeline(self, link: Link) -> None:
        """Another thread may find a newer timeline during a call, whose result must then not be used."""
        self._servers.timelines.check(link.server, link.address)

    def _watch(self, deadline: Deadline) -> None:
        self._deadline = deadline
        if self._closed:  # closed concurrently by another thread
            deadline.interrupt()

    def _open_link(self) -> Link:
        if self._closed or self._link is None:
            raise AwayError("the log is closed")
        return self._link

    def _set_up(self, link: Link) -> None:
        self._prepared, self.pooled = {}, link.pooled
        link.connection.add_notice_handler(self._note_warning)
        with self.statement():
            if not self.pooled:  # a pooler would give the session with its settings to others
                link.connection.execute(_PLANS)
            self._greet(link.connection)

    def _note_warning(self, notice: psycopg.errors.Diagnostic) -> None:
        """A cancelled wait for the standby has the SQLSTATE of any warning, and a translated text, but its own source file."""
        if notice.severity_nonlocalized == "WARNING" and notice.source_file == "syncrep.c":
            self._unreplicated = True

    def _check_replicated(self) -> None:
        if self._unreplicated:
            self._unreplicated = False
            raise AwayError(f"a commit was cancelled while it was waiting for a synchronous standby: {STANDBY_ADVICE}")

    def _failed(self, error: psycopg.Error) -> Exception:
        """Close the connection. Returns the error for the kernel."""
        link = self._link
        self._drop()
        if link is not None and (link.deadline.missed_s or error.sqlstate in STALLED):
            self._stalled = link.address
        if link is not None and error.sqlstate == _INVALID_TEXT and CHANGED in str(error):
            return AwayError(f"{link.address} is a pooler, and no longer leads to timeline {link.server.timeline}")
        if link is None or not link.deadline.missed_s:
            return explained(error)
        return AwayError(
            f"{link.address} did not respond within {link.deadline.missed_s:g} s: a commit is waiting for a synchronous "
            "standby, or the server is frozen or overloaded" + (", or the pool is exhausted" if link.pooled else "")
        )

    def _drop(self) -> None:
        link, self._link, self._unreplicated = self._link, None, False
        if link is not None:
            link.close()

    def close(self) -> None:
        """End the call in progress on another thread, if any, and close the connection."""
        self._closed = True
        if self._deadline is not None and self._in_use.locked():
            self._deadline.interrupt()
        with self._in_use:
            self._drop()


def execute(connection: psycopg.Connection[Any], query: bytes, *values: int | bytes) -> list[list[bytes]]:
    """Like `Session.rows`, without preparing the query. Other threads run while the values are copied and sent."""
    given, binary = _packed(values)
    return _rows(connection.pgconn.exec_params(query, given, None, binary, 1))


def _readable(line: PGconn, timeout_s: float) -> bool:
    ready = select.poll()
    ready.register(line.socket, select.POLLIN)
    return bool(ready.poll(timeout_s * 1000))


def _disconnected(line: PGconn) -> bool:
    """Whether the other end has closed an idle connection. A call that finds out before it sends anything loses nothing."""
    try:
        for _ in range(2):  # the server's last message, then the end of the stream
            if not _readable(line, 0):
                break
            line.consume_input()
    except psycopg.OperationalError:
        return True
    return False


def _noticed(line: PGconn) -> list[tuple[bytes, bytes]]:
    line.consume_input()
    return [(notice.relname, notice.extra) for notice in iter(line.notifies, None)]


def _packed(values: Sequence[int | bytes]) -> tuple[list[bytes], list[int]]:
    """The values in PostgreSQL's binary format, and their formats."""
    return [_NUMBER.pack(value) if isinstance(value, int) else value for value in values], [1] * len(values)


def _rows(result: PGresult) -> list[list[bytes]]:
    if result.status not in (ExecStatus.COMMAND_OK, ExecStatus.TUPLES_OK):
        text = result.error_field(DiagnosticField.MESSAGE_PRIMARY) or result.error_message
        state = result.error_field(DiagnosticField.SQLSTATE)
        error = psycopg.DatabaseError(text.decode(errors="replace"))
        error.sqlstate = state.decode() if state else None
        raise error
    columns = range(result.nfields)
    return [[result.get_value(row, column) or b"" for column in columns] for row in range(result.ntuples)]
