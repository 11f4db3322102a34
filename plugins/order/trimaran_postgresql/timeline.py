"""Recognizes a primary that has been replaced, by its timeline.

Each promotion starts a timeline with a higher number ("Timelines" in PostgreSQL's manual). Numbers are comparable only
among servers with the same system identifier: copies of one `initdb`. A primary keeps its timeline while it runs, so a
direct connection is checked once. A pooler may send each transaction to another server, so there each statement checks it.
"""

from __future__ import annotations

from threading import Lock
from typing import Any, Final, NamedTuple

import psycopg

from trimaran.hooks.order import AwayError
from trimaran_postgresql.errors import explained

#: A WAL file's name begins with the timeline in hexadecimal. pg_control_checkpoint() would have the old timeline until the
#: first checkpoint after a promotion has finished, which may take minutes.
_CURRENT: Final = "substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8)"
_OF_PRIMARY: Final = f"SELECT CASE WHEN pg_is_in_recovery() THEN '' ELSE {_CURRENT} END"
#: May lag, but proves that this timeline exists.
_OF_STANDBY: Final = """
SELECT to_hex(greatest(timeline_id, min_recovery_end_timeline)) FROM pg_control_checkpoint(), pg_control_recovery()
"""
_SYSTEM: Final = "SELECT system_identifier::text FROM pg_control_system()"
_STARTED: Final = "SELECT extract(epoch FROM pg_postmaster_start_time())::text"

#: An expression cannot raise an error, except by failing: this text is cast to a boolean, and quoted in the message.
CHANGED: Final = "trimaran: the timeline has changed"
_BEGIN, _END = "/*check*/", "/*checked*/"


class Identity(NamedTuple):
    """Identifies a running server. A value that the server does not reveal is 0 or empty."""

    system: str = ""
    timeline: int = 0
    started: str = ""


def identify(connection: psycopg.Connection[Any], *, standby: bool) -> Identity:
    """Raises psycopg.Error if the failure is temporary, and AwayError."""
    timeline = _optional(connection, _OF_STANDBY if standby else _OF_PRIMARY)
    if timeline == "":
        raise AwayError("the connection no longer leads to the primary")
    system, started = _optional(connection, _SYSTEM), _optional(connection, _STARTED)
    return Identity(system or "", int(timeline or "0", 16), started or "")


def _optional(connection: psycopg.Connection[Any], query: str) -> str | None:
    """None if the function is denied or not supported, as on some hosted services."""
    try:
        [(value,)] = connection.execute(query).fetchall()
    except psycopg.Error as error:
        if isinstance(explained(error), AwayError):
            raise
        return None
    return value.decode() if isinstance(value, bytes) else str(value)  # bytes if the encoding is SQL_ASCII


class Timelines:
    """The newest timeline that a member has seen of each system. May be used on any thread."""

    def __init__(self) -> None:
        self._newest: dict[str, tuple[int, str]] = {}
        self._lock = Lock()

    def note(self, server: Identity, address: str) -> None:
        with self._lock:
            if server.timeline > self._newest.get(server.system, (0, ""))[0]:
                self._newest[server.system] = (server.timeline, address)

    def is_outdated(self, server: Identity) -> bool:
        return server.timeline > 0 and server.timeline < self._newest[server.system][0]

    def check(self, server: Identity, address: str) -> None:
        """Raises AwayError for a recorded server that has been replaced."""
        if self.is_outdated(server):
            newest, seen_at = self._newest[server.system]
            raise AwayError(
                f"{address} is a primary on timeline {server.timeline}, but this member has seen timeline {newest} on "
                f"{seen_at}: stop the old primary and make the new one reachable; if the database was restored on "
                "purpose, stop the servers on the newer timeline and restart all members"
            )


def checked(expression: str) -> str:
    """Mark an expression that a statement evaluates before it has any effect. `pinned` puts its check there."""
    return f"{_BEGIN}{expression}{_END}"


def pinned(query: bytes, timeline: int) -> bytes:
    """The query, changed to fail with CHANGED on a primary that is on another timeline. Procedures detect standbys."""
    check = (
        f"CASE WHEN (CASE WHEN pg_is_in_recovery() THEN 'true' WHEN {_CURRENT} = '{timeline:08X}' THEN 'true' "
        f"ELSE '{CHANGED}' END)::boolean THEN "
    )
    return query.replace(_BEGIN.encode(), check.encode()).replace(_END.encode(), b" END")
