"""Finds the primary among the servers of a DSN.

Each address is probed with a query. libpq's `target_session_attrs` relies on what a server reports at login, and a
pooler repeats what it has cached from before a switchover.

A replaced primary that was not fenced still accepts writes, and they are lost. So the other addresses are probed too
whenever the primary is a new one, and at intervals. A primary on an older timeline counts as unreachable.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from threading import Event, Thread
from typing import Any, Final, NamedTuple

import psycopg
from psycopg.conninfo import conninfo_attempts, conninfo_to_dict, make_conninfo, timeout_from_conninfo

from trimaran.hooks.log import Logger
from trimaran.hooks.order import AwayError, SharedLogError
from trimaran_postgresql.deadline import Deadline
from trimaran_postgresql.dial import dial
from trimaran_postgresql.dsn import from_environment
from trimaran_postgresql.errors import UnreachableError, explained
from trimaran_postgresql.logins import Logins
from trimaran_postgresql.timeline import Identity, Timelines, identify

#: How often the servers other than the primary are probed, in seconds.
SURVEY_S: Final = 5.0
_ROLE: Final = "SELECT pg_backend_pid(), pg_is_in_recovery(), current_setting('transaction_read_only')::boolean"


class Link(NamedTuple):
    """A connection to the primary. `pooled`: through a pooler, which may run each transaction in another session."""

    connection: psycopg.Connection[Any]
    deadline: Deadline
    address: str
    pooled: bool
    server: Identity = Identity()

    def close(self) -> None:
        self.deadline.close()
        self.connection.close()


class Servers:
    """Shared by the sessions of a member, so that all follow when one finds a new primary.

    Attributes:
        primary: the address at which the primary was last found. It is tried first.
        timelines: what all probes have shown.
        logins: the pauses after refused logins.
    """

    def __init__(self, conninfo: str, log: Logger | None = None) -> None:
        self._parameters = conninfo_to_dict(conninfo)
        # Only libpq knows the hosts in a service file, so it has to choose among those.
        if "service" not in self._parameters and "PGSERVICE" not in os.environ:
            self._parameters["target_session_attrs"] = "any"
        self.primary = ""
        self.timelines = Timelines()
        self.logins = Logins()
        self._log = log
        self._server: Identity | None = None
        self._reported: set[frozenset[Identity]] = set()

    def are_several(self, used: Mapping[str, str]) -> bool:
        """Whether the DSN, PGHOST or a service file lists several servers. The addresses of one name count as one.

        Only the parameters that a connection has `used` show what a service file says.
        """
        given = {**from_environment(), **self._parameters}
        return any("," in str(each.get(name, "")) for each in (given, used) for name in ("host", "hostaddr"))

    def connect(self, cancelled: Callable[[], bool], watched: Callable[[Deadline], None], stalled: str = "") -> Link:
        """Raises SharedLogError if the servers that respond all refuse permanently, otherwise AwayError.

        `watched` gets the deadline of each connection before its first query, so that another thread can interrupt it.
        The address `stalled` is tried last: a primary that was replaced may still accept connections, but commit nothing.
        """
        errors: list[AwayError | SharedLogError] = []
        attempts = sorted(self._attempts(), key=lambda attempt: _address(attempt) == stalled)
        for tried, attempt in enumerate(attempts, 1):
            if cancelled():
                raise AwayError("the log is closed")
            try:
                others = [other for other in attempts[tried:] if _address(other) != stalled]
                link = self._open_newest(attempt, others, cancelled, watched)
            except (AwayError, SharedLogError) as error:
                errors.append(error)
            else:
                self._adopt(link)
                return link
        responses = [error for error in errors if not isinstance(error, UnreachableError)]
        permanent = responses and all(isinstance(error, SharedLogError) for error in responses)
        raise (SharedLogError if permanent else AwayError)("; ".join(dict.fromkeys(map(str, errors))))

    def _open_newest(
        self,
        attempt: Mapping[str, Any],
        others: Iterable[Mapping[str, Any]],
        cancelled: Callable[[], bool],
        watched: Callable[[Deadline], None],
    ) -> Link:
        """Raises AwayError if a newer timeline is known, or is found among the others."""
        link = _open(attempt, self.timelines, self.logins, cancelled, watched)
        try:
            self.timelines.check(link.server, link.address)
            if (link.address, link.server) != (self.primary, self._server):
                # No pause applies here: a server that is left out may have the newer timeline.
                self._report({link.server: link.address} | self._probe(others, Logins(), cancelled, watched))
                watched(link.deadline)
                self.timelines.check(link.server, link.address)
        except BaseException:
            link.close()
            raise
        return link

    def _adopt(self, link: Link) -> None:
        if self._log is not None and not link.server.timeline and link.server != self._server:
            self._log.warning(
                "order_timeline_unknown",
                reason=f"{link.address} does not reveal its timeline, so this member cannot recognize a replaced primary",
                next_step="GRANT EXECUTE on pg_current_wal_lsn and pg_walfile_name, or rely on fencing alone",
            )
        self.primary, self._server = link.address, link.server

    def survey(self, cancelled: Callable[[], bool], watched: Callable[[Deadline], None]) -> None:
        """Look for a newer timeline, and for a second primary. Raises AwayError, SharedLogError."""
        attempts, primary = self._attempts(), self.primary
        others = [each for each in attempts if _address(each) != primary]
        if found := self._probe(others, self.logins, cancelled, watched):
            own = [each for each in attempts if _address(each) == primary]
            self._report(self._probe(own, self.logins, cancelled, watched) | found)

    def _probe(
        self,
        attempts: Iterable[Mapping[str, Any]],
        logins: Logins,
        cancelled: Callable[[], bool],
        watched: Callable[[Deadline], None],
    ) -> dict[Identity, str]:
        """Record the timelines of these servers. Returns those that accept writes, with their addresses."""
        found = {}
        for attempt in attempts:
            if cancelled():
                break
            with suppress(AwayError, SharedLogError):
                link = _open(attempt, self.timelines, logins, cancelled, watched)
                link.close()
                found[link.server] = link.address
        return found

    def _report(self, primaries: Mapping[Identity, str]) -> None:
        if self._log is None or len(primaries) < 2 or frozenset(primaries) in self._reported:
            return
        self._reported.add(frozenset(primaries))
        described = (
            f"{address} (timeline {server.timeline or 'unknown'}, system {server.system or 'unknown'})"
            for server, address in primaries.items()
        )
        self._log.error(
            "order_several_primaries",
            reason=f"several servers accept writes: {', '.join(described)}",
            next_step="stop all but the right one: writes to the others are lost",
        )

    def _attempts(self) -> list[dict[str, Any]]:
        """The parameters for each address of each host."""
        try:
            attempts = conninfo_attempts(self._parameters)
        except psycopg.OperationalError as error:
            raise explained(error) from error
        except UnicodeError as error:
            raise SharedLogError(f"the dsn option has an invalid host name: {error}") from error
        return sorted(attempts, key=lambda attempt: _address(attempt) != self.primary)


class Surveyor:
    """Calls `Servers.survey` at intervals, on its own thread. With a single address, that opens no connection."""

    def __init__(self, servers: Servers) -> None:
        self._servers = servers
        self._closed = Event()
        self._deadline: Deadline | None = None
        self._thread = Thread(target=self._run, name="trimaran-postgresql-survey", daemon=True)
        self._thread.start()

    def _run(self) -> None:
        while not self._closed.wait(SURVEY_S):
            with suppress(AwayError, SharedLogError):  # the sessions report these
                self._servers.survey(self._closed.is_set, self._watch)

    def _watch(self, deadline: Deadline) -> None:
        self._deadline = deadline
        if self._closed.is_set():  # closed concurrently by another thread
            deadline.interrupt()

    def close(self) -> None:
        self._closed.set()
        if self._deadline is not None:
            self._deadline.interrupt()
        self._thread.join(1.0)  # a DNS lookup cannot be interrupted


def _address(attempt: Mapping[str, Any]) -> str:
    host, port = attempt.get("hostaddr") or attempt.get("host"), attempt.get("port")
    return "the server" + (f" at {host}" if host else "") + (f" port {port}" if port else "")


def _open(
    attempt: Mapping[str, Any],
    timelines: Timelines,
    logins: Logins,
    cancelled: Callable[[], bool],
    watched: Callable[[Deadline], None],
) -> Link:
    address = _address(attempt)
    with logins.attempt(address, cancelled):
        connection = dial(make_conninfo("", **attempt), address, timeout_from_conninfo(dict(attempt)), cancelled)
    link = Link(connection, Deadline(connection.fileno()), address, pooled=False)
    try:
        watched(link.deadline)
        process, server = _check_primary(link, timelines)
        # A pooler makes up a process ID for each client.
        return link._replace(pooled=process != connection.info.backend_pid, server=server)
    except BaseException:
        link.close()
        raise


def _check_primary(link: Link, timelines: Timelines) -> tuple[int, Identity]:
    """Record the server's timeline. Returns its process ID and identity. Raises AwayError unless it accepts writes."""
    link.deadline.start()
    try:
        [(process, standby, read_only)] = link.connection.execute(_ROLE).fetchall()
        server = identify(link.connection, standby=standby)
    except psycopg.Error as error:
        if link.deadline.missed_s:
            raise AwayError(
                f"{link.address} accepted a connection, but ran no query within {link.deadline.missed_s:g} s: if it is a "
                "pooler, its server is down or its pool is exhausted (in session mode each member needs five connections)"
            ) from error
        raise explained(error) from error
    link.deadline.stop()
    timelines.note(server, link.address)
    if standby:
        raise AwayError(
            f"{link.address}: this server is a standby: specify the primary, or list all servers (host=a,b,c)"
        )
    if read_only:
        raise AwayError(
            f"{link.address} is a primary, but read-only: turn off default_transaction_read_only for the server, the "
            "database and the role (hosted services turn it on when the disk is nearly full)"
        )
    return int(process), server
