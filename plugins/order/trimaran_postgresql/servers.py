"""Finds the primary among the servers of a DSN.

Each address is probed with a query. libpq's `target_session_attrs` relies on what a server reports at login, and a
pooler repeats what it has cached from before a switchover.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

import psycopg
from psycopg.conninfo import conninfo_attempts, conninfo_to_dict, make_conninfo, timeout_from_conninfo

from trimaran.hooks.order import AwayError, SharedLogError
from trimaran_postgresql.deadline import Deadline
from trimaran_postgresql.dial import UnreachableError, dial
from trimaran_postgresql.errors import explained

_ROLE: Final = "SELECT pg_backend_pid(), pg_is_in_recovery(), current_setting('transaction_read_only')::boolean"


class Link(NamedTuple):
    """A connection to the primary. `pooled`: through a pooler, which may run each transaction in another session."""

    connection: psycopg.Connection[Any]
    deadline: Deadline
    address: str
    pooled: bool

    def close(self) -> None:
        self.deadline.close()
        self.connection.close()


class Servers:
    """Shared by the sessions of a member, so that all follow when one finds a new primary.

    Attributes:
        primary: the address at which the primary was last found. It is tried first.
    """

    def __init__(self, conninfo: str) -> None:
        self._parameters = conninfo_to_dict(conninfo)
        # Only libpq knows the hosts in a service file, so it has to choose among those.
        if "service" not in self._parameters and "PGSERVICE" not in os.environ:
            self._parameters["target_session_attrs"] = "any"
        self.primary = ""

    def connect(self, cancelled: Callable[[], bool], watched: Callable[[Deadline], None], stalled: str = "") -> Link:
        """Raises SharedLogError if the servers that respond all refuse permanently, otherwise AwayError.

        `watched` gets the deadline of each connection before its first query, so that another thread can interrupt it.
        The address `stalled` is tried last: a primary that was replaced may still accept connections, but commit nothing.
        """
        errors: list[AwayError | SharedLogError] = []
        for attempt in sorted(self._attempts(), key=lambda attempt: _address(attempt) == stalled):
            if cancelled():
                raise AwayError("the log is closed")
            try:
                link = _open(attempt, cancelled, watched)
            except (AwayError, SharedLogError) as error:
                errors.append(error)
            else:
                self.primary = link.address
                return link
        responses = [error for error in errors if not isinstance(error, UnreachableError)]
        permanent = responses and all(isinstance(error, SharedLogError) for error in responses)
        raise (SharedLogError if permanent else AwayError)("; ".join(dict.fromkeys(map(str, errors))))

    def _attempts(self) -> list[dict[str, Any]]:
        """The parameters for each address of each host."""
        try:
            attempts = conninfo_attempts(self._parameters)
        except psycopg.OperationalError as error:
            raise explained(error) from error
        except UnicodeError as error:
            raise SharedLogError(f"the dsn option has an invalid host name: {error}") from error
        return sorted(attempts, key=lambda attempt: _address(attempt) != self.primary)


def _address(attempt: Mapping[str, Any]) -> str:
    host, port = attempt.get("hostaddr") or attempt.get("host"), attempt.get("port")
    return "the server" + (f" at {host}" if host else "") + (f" port {port}" if port else "")


def _open(attempt: Mapping[str, Any], cancelled: Callable[[], bool], watched: Callable[[Deadline], None]) -> Link:
    address = _address(attempt)
    connection = dial(make_conninfo("", **attempt), address, timeout_from_conninfo(dict(attempt)), cancelled)
    link = Link(connection, Deadline(connection.fileno()), address, pooled=False)
    try:
        watched(link.deadline)
        # A pooler makes up a process ID for each client.
        return link._replace(pooled=_check_primary(link) != connection.info.backend_pid)
    except BaseException:
        link.close()
        raise


def _check_primary(link: Link) -> int:
    """Returns the ID of the server's process. Raises AwayError unless the server accepts writes."""
    link.deadline.start()
    try:
        [(process, standby, read_only)] = link.connection.execute(_ROLE).fetchall()
    except psycopg.Error as error:
        if link.deadline.missed_s:
            raise AwayError(
                f"{link.address} accepted a connection, but ran no query within {link.deadline.missed_s:g} s: if it is a "
                "pooler, its server is down or its pool is exhausted (in session mode each member needs five connections)"
            ) from error
        raise explained(error) from error
    link.deadline.stop()
    if standby:
        raise AwayError(
            f"{link.address}: this server is a standby: specify the primary, or list all servers (host=a,b,c)"
        )
    if read_only:
        raise AwayError(
            f"{link.address} is a primary, but read-only: turn off default_transaction_read_only for the server, the "
            "database and the role (hosted services turn it on when the disk is nearly full)"
        )
    return int(process)
