"""A connection to the database that is opened when it is needed, and again after it broke.

Owns what an error means: whether to try again or whether somebody has to act, and what to do.
"""

from __future__ import annotations

import os
import re
import select
import socket
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from struct import Struct
from threading import Lock
from typing import Any, Final, TypeVar

import psycopg
from psycopg.conninfo import conninfo_to_dict, make_conninfo
from psycopg.pq import DiagnosticField, ExecStatus
from psycopg.pq.abc import PGconn, PGresult

from trimaran.hooks.order import AwayError, SharedLogError, TrimmedError

T = TypeVar("T")

_NUMBER: Final = Struct(">q")

#: A query of this size fits into the buffer of an idle socket.
_ASKED_BYTES: Final = 16 * 1024

#: A server that has gone without a word is noticed after 10 seconds. The DSN may say otherwise.
_DEFAULTS: Final[Mapping[str, str]] = {
    "connect_timeout": "5",
    "target_session_attrs": "read-write",
    "keepalives_idle": "4",
    "keepalives_interval": "2",
    "keepalives_count": "3",
    "tcp_user_timeout": "10000",
    "application_name": "trimaran",
}
#: Each query finds its rows by an index. Without these settings the server plans some queries anew each time, or reads the
#: whole log for each append, if it made the plan while the log was short. Versions before 12 know some of the settings.
_PLANS: Final = """
SELECT set_config(name, wanted, false) FROM pg_settings JOIN (
  VALUES ('plan_cache_mode', 'force_generic_plan'), ('enable_seqscan', 'off'), ('jit', 'off')
) ours (name, wanted) USING (name)
"""
#: Parts of a server's answer to a connection that it will accept later, or another server at once.
_LATER: Final = (
    "read-only",
    "starting up",
    "shutting down",
    "recovery",
    "not yet accepting",
    "too many clients",
    "remaining connection",
)
#: Errors that pass: a standby now, too many connections, and what another process has made at the same time.
_PASSING: Final = ("25006", "53300", "23505", "42P06", "42P07", "42723")
#: What libpq and psycopg write of attempts to connect.
_ALL: Final = "All failures were:"
_ATTEMPT: Final = re.compile(
    r"connection to server (?:at|on) (.+?) failed: (.+?)"
    r"(?: Is the server running[^?]*\?)?(?= (?:Multiple connection|connection to server)| - host: |$)"
)
#: Parts of an error's text, and what to do.
_ADVICE: Final = (
    ("password", "give the right one in the DSN, in PGPASSWORD or in ~/.pgpass"),
    ("read-only", "this server is a standby: name the primary, or all servers (host=a,b,c)"),
    ("does not exist", "create it, or correct the DSN"),
    ("pg_hba", "allow this host in the server's pg_hba.conf"),
)


def conninfo(dsn: str) -> str:
    """The DSN with the defaults above. Raises SharedLogError."""
    try:
        given = conninfo_to_dict(dsn)
    except psycopg.ProgrammingError:
        # The reason would have parts of the DSN, and so of the password.
        raise SharedLogError("the option dsn cannot be read: write postgresql://user@host/database") from None
    if any("@" in host for host in str(given.get("host", "")).split(",") if not host.startswith(("/", "@"))):
        raise SharedLogError("the option dsn has an @ in its password: write %40 for it")
    return make_conninfo("", **{**_DEFAULTS, **given})


class Session:
    """Makes one call at a time, from any thread; `close` may come meanwhile. `greet` is called with each new connection.

    Attributes:
        pooled: whether there is a pooler before the server. It may give each transaction another session of the server.
    """

    def __init__(self, conninfo: str, greet: Callable[[psycopg.Connection[Any]], object] = lambda _: None) -> None:
        self._conninfo = conninfo
        self._greet = greet
        self._connection: psycopg.Connection[Any] | None = None
        self._in_use = Lock()
        self._closed = False
        self.pooled = False
        # By query: the name of its prepared statement.
        self._prepared: dict[bytes, bytes] = {}
        self._answer: list[list[bytes]] = []

    def connect(self) -> None:
        """Open the connection if there is none. Raises what `run` raises."""
        self.run(lambda _: None)

    def run(self, work: Callable[[psycopg.Connection[Any]], T]) -> T:
        """Raises AwayError, SharedLogError, TrimmedError."""
        with self._in_use:
            try:
                return work(self._connected())
            except psycopg.Error as error:
                self._drop()
                raise explained(error) from error

    def rows(self, query: bytes, *values: int | bytes) -> list[list[bytes]]:
        """Run a query with $1 and so on for the values; numbers are 64 bits. Returns the rows in PostgreSQL's binary format.

        For calls that are made hundreds of times a second: libpq alone takes a third of a cursor's time.
        """

        def work(connection: psycopg.Connection[Any]) -> list[list[bytes]]:
            if self.pooled:
                return execute(connection, query, *values)
            if query not in self._prepared:
                name = b"trimaran_%d" % len(self._prepared)
                _rows(connection.pgconn.prepare(name, query))
                self._prepared[query] = name
            return _rows(connection.pgconn.exec_prepared(self._prepared[query], *_packed(values), 1))

        return self.run(work)

    def ask(self, query: bytes, *values: int | bytes) -> int | None:
        """Send a query without waiting. Returns the socket that becomes readable with its answer.

        None if `rows` must be called: there is no connection yet, it has not run the query before, or the query may be
        too large to be sent at once.
        """
        given, binary = _packed(values)
        if sum(map(len, given)) > _ASKED_BYTES:
            return None
        with self._in_use:
            connection = self._connection
            if connection is None or query not in self._prepared:
                return None
            line = connection.pgconn
            try:
                line.send_query_prepared(self._prepared[query], given, binary, 1)
                sent = not line.flush()
            except psycopg.Error:
                sent = False
            if not sent:
                self._drop()
                return None
            return line.socket

    def answer(self) -> list[list[bytes]] | None:
        """The rows for `ask`, or None as long as they are not complete. Raises what `rows` raises."""

        def work(connection: psycopg.Connection[Any]) -> list[list[bytes]] | None:
            line = connection.pgconn
            line.consume_input()
            while not line.is_busy():
                result = line.get_result()
                if result is None:  # only now has the server committed
                    return self._answer
                self._answer = _rows(result)
            return None

        return self.run(work)

    def notices(self, timeout_s: float) -> list[tuple[bytes, bytes]]:
        """Channel and payload of each notification that has come. Waits for the first; none after the timeout."""

        def work(connection: psycopg.Connection[Any]) -> list[tuple[bytes, bytes]]:
            line = connection.pgconn
            found = _noticed(line)
            if not found:
                readable = select.poll()
                readable.register(line.socket, select.POLLIN)
                if readable.poll(timeout_s * 1000):
                    found = _noticed(line)
            return found

        return self.run(work)

    def _connected(self) -> psycopg.Connection[Any]:
        if self._closed:
            raise AwayError("the log is closed")
        if self._connection is None:
            self._connection = psycopg.connect(self._conninfo, autocommit=True, prepare_threshold=None)
            if self._closed:  # meanwhile, by another thread
                raise AwayError("the log is closed")
            self._prepared = {}
            # A pooler has a process id of its own for each client.
            row = self._connection.execute("SELECT pg_backend_pid()").fetchone()
            self.pooled = row != (self._connection.info.backend_pid,)
            if not self.pooled:  # a pooler would give the session with its settings to others
                self._connection.execute(_PLANS)
            self._greet(self._connection)
        return self._connection

    def _drop(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()

    def close(self) -> None:
        """End the call in progress on another thread, if any, and close the connection."""
        self._closed = True
        connection = self._connection
        if connection is not None and self._in_use.locked():
            with suppress(OSError, psycopg.Error), socket.socket(fileno=os.dup(connection.fileno())) as line:
                line.shutdown(socket.SHUT_RDWR)
        with self._in_use:
            self._drop()


def execute(connection: psycopg.Connection[Any], query: bytes, *values: int | bytes) -> list[list[bytes]]:
    """Like `Session.rows`, without preparing the query. Other threads run while the values are copied and sent."""
    given, binary = _packed(values)
    return _rows(connection.pgconn.exec_params(query, given, None, binary, 1))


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


def explained(error: psycopg.Error) -> AwayError | SharedLogError | TrimmedError:
    """The error for the kernel, with advice."""
    text, state = _line(error), error.sqlstate
    if state == "TR001":
        return TrimmedError(text)
    if state is None:  # no connection, or a broken one
        advice = next((advice for part, advice in _ADVICE if part in text), "")
        refused = ("FATAL" in text or advice) and not any(part in text for part in _LATER)
        return (SharedLogError if refused else AwayError)(f"{text}: {advice}" if advice else text)
    if state[:2] in ("08", "57", "40") or state in _PASSING:
        return AwayError(text)
    if state == "42501":
        advice = "let an administrator run CREATE SCHEMA ... AUTHORIZATION with this role, or GRANT it what is missing"
    elif state == "TR002":
        advice = "members need read committed: ALTER ROLE ... SET default_transaction_isolation = 'read committed'"
    elif state[:2] == "53":
        advice = "give the server more room; members go on by themselves"
    elif state in ("42P01", "3F000", "42883"):
        advice = "the log's tables are gone or changed: restore a backup of the schema"
    else:
        advice = f"SQLSTATE {state}"
    return SharedLogError(f"{text}: {advice}")


def _line(error: psycopg.Error) -> str:
    """The text in one line. Of several servers, the reason of each."""
    text = " ".join((error.diag.message_primary or str(error)).split())
    reasons = dict.fromkeys(f"{server}: {reason}" for server, reason in _ATTEMPT.findall(text.rpartition(_ALL)[2]))
    return "; ".join(reasons) or text or type(error).__name__
