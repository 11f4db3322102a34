"""Decides whether an error is temporary or needs an operator, and adds the next step to its message.

Decisions depend on the SQLSTATE alone, because the server translates its messages; only poolers do not. The codes are
those of "PostgreSQL Error Codes" in the manual; class TR is raised by the schema's own functions.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Final

import psycopg

from trimaran.hooks.order import AwayError, SharedLogError, TrimmedError

#: The holder of a lock waits for the standby, or is stuck for another reason.
STALLED: Final = ("TR003", "TR004")
#: Classes and codes with which a statement may succeed when it is retried.
_TEMPORARY: Final = (
    *("08", "40", "57"),  # connection errors, rollbacks, shutdowns and cancellations
    *("25006", "25P03", "25P04", "72000"),  # a read-only server, transactions that took too long
    *("53200", "53300", "55006", "55P03"),  # out of memory or connections, objects in use
    *("23505", "42P06", "42P07", "42723"),  # another process created the same object concurrently
    *STALLED,
)
#: Classes with which a server refuses a connection that it may accept later. PgBouncer reports its own errors as
#: 08P01, a wrong password as well as a server that is down, so they are retried.
_TEMPORARY_REFUSALS: Final = ("08", "40", "53", "55", "57", "58", "XX")
#: Only the text tells a pooler's failed logins from its other errors.
_POOLERS_LOGIN: Final = re.compile(r"authentication (failed|failures|errors)")

PASSWORD_ADVICE: Final = "set the correct password in the DSN, PGPASSWORD or ~/.pgpass"  # noqa: S105 - not a password
STANDBY_ADVICE: Final = "check the standby, pg_stat_replication and synchronous_standby_names"
_RENAMED: Final = "restart the member with the option schema set to the current name of its cluster's schema"
_GONE: Final = (
    f"the log's tables are missing or were altered: restore a backup of the schema, or after a rename, {_RENAMED}"
)
_ADVICE: Final[Mapping[str, str]] = {
    "25006": "the server is a standby, or default_transaction_read_only is on",
    "3F000": _GONE,
    "42501": "have an administrator run CREATE SCHEMA ... AUTHORIZATION for this role, or GRANT the missing privileges",
    "42883": _GONE,
    "42P01": _GONE,
    "53000": "give the server more resources; members resume automatically",
    "53100": "free up disk space on the server; members resume automatically",
    "55P03": "another session holds a lock that members need; see pg_locks",
    "TR002": "members need read committed: ALTER ROLE ... SET default_transaction_isolation = 'read committed'",
    "TR003": STANDBY_ADVICE,
    "TR004": "terminate that process with pg_terminate_backend if it is stuck",
    "TR005": _RENAMED,
}
_REFUSAL_ADVICE: Final[Mapping[str, str]] = {
    "28000": "check that the role exists and may log in, and that pg_hba.conf allows this host",
    "28P01": PASSWORD_ADVICE,
    "3D000": "create it, or correct the DSN",
    "42501": "GRANT CONNECT on the database to this role",
    "53300": "each member needs five connections; check max_connections and the CONNECTION LIMIT of role and database",
}


class UnreachableError(AwayError):
    """No server has responded at an address."""


class FailedLogin(Exception):
    """A refusal that a server may count against this client."""

    #: Whether libpq has logged in twice: with and without TLS.
    is_repeated = False


class _PermanentRefusal(FailedLogin, SharedLogError):
    """It needs an operator."""


class _TemporaryRefusal(FailedLogin, AwayError):
    """It has the SQLSTATE of an outage, so a starting member retries it too."""


def explained(error: psycopg.Error) -> AwayError | SharedLogError | TrimmedError:
    """The error of a statement as the kernel expects it, with advice."""
    text = " ".join((error.diag.message_primary or str(error)).split()) or type(error).__name__
    state = error.sqlstate
    if state is None:  # from libpq: the connection is broken
        return AwayError(text)
    if state == "TR001":
        return TrimmedError(text)
    if state.startswith(_TEMPORARY):
        return AwayError(f"{text}: {_ADVICE[state]}" if state in _ADVICE else text)
    return SharedLogError(f"{text}: {_ADVICE.get(state, f'SQLSTATE {state}')}")


def refusal(text: str, states: Sequence[str]) -> AwayError | SharedLogError:
    """The error for a connection that a server refused. There are two states if libpq tried with and without TLS."""
    temporary = [state for state in states if state.startswith(_TEMPORARY_REFUSALS)]
    advice = _REFUSAL_ADVICE.get((temporary or states)[0])
    message = f"{text}: {advice}" if advice else text
    is_about_login = any(state.startswith("28") for state in states) or _POOLERS_LOGIN.search(text)
    if temporary and not is_about_login:
        return AwayError(message)
    error = _TemporaryRefusal(message) if temporary else _PermanentRefusal(message)
    error.is_repeated = len(states) > 1
    return error
