"""Parses and validates the `dsn` option.

No error quotes the DSN or passes on libpq's parse errors: if a password is not escaped, libpq takes its parts for a host,
a port, a database or a parameter, and would print them. The syntax is libpq's ("Connection Strings" in its manual).
"""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from typing import Final
from urllib.parse import unquote

import psycopg
from psycopg.conninfo import conninfo_to_dict, make_conninfo
from psycopg.pq import Conninfo

from trimaran.hooks.order import SharedLogError

#: A host that disappears is noticed after 10 seconds. The DSN and libpq's variables override these.
_DEFAULTS: Final[Mapping[str, str]] = {
    "connect_timeout": "5",
    "target_session_attrs": "read-write",
    "keepalives_idle": "4",
    "keepalives_interval": "2",
    "keepalives_count": "3",
    "tcp_user_timeout": "10000",
    "application_name": "trimaran",
}
#: libpq checks these only while it connects, where a bad value looks like a network error.
_INTEGERS: Final = (
    "connect_timeout",
    "keepalives",
    "keepalives_idle",
    "keepalives_interval",
    "keepalives_count",
    "tcp_user_timeout",
)
_URL: Final = re.compile(r"postgres(?:ql)?://(?P<authority>[^/]*)(?P<path>[^?]*)")
_SETTING: Final = re.compile(r"([^\s=]+)\s*=\s*(?:'(?:\\.|[^'\\])*'|(?:\\.|\S)*)")
_NAME: Final = re.compile(r"[A-Za-z_][\w.-]*")
_ESCAPE: Final = "in a URL, percent-encode the password (%2F for /, %40 for @, %25 for %, %26 for &)"


def conninfo(dsn: str) -> str:
    """The DSN with the defaults above. Raises SharedLogError."""
    _check_delimiters(dsn)
    given = _parse(dsn)
    if given is None:
        raise SharedLogError(_syntax_error(dsn))
    _check_addresses(given)
    given = {name: value for name, value in from_environment().items() if name in _DEFAULTS} | given
    for name in _INTEGERS:
        if not re.fullmatch(r"\s*[+-]?[0-9]+\s*", given.get(name, "0")):
            raise SharedLogError(f"the {name} parameter in the dsn option, or its PG* variable, must be an integer")
    return make_conninfo("", **{**_DEFAULTS, **given})


def from_environment() -> dict[str, str]:
    """The parameters that libpq's variables set, such as `connect_timeout` from PGCONNECT_TIMEOUT."""
    variables = {each.keyword.decode(): each.envvar.decode() for each in Conninfo.parse(b"") if each.envvar}
    return {name: os.environ[variable] for name, variable in variables.items() if os.environ.get(variable)}


def _parse(dsn: str) -> dict[str, str] | None:
    try:
        return {name: str(value) for name, value in conninfo_to_dict(dsn).items()}
    except (psycopg.ProgrammingError, UnicodeError):
        return None


def _check_delimiters(dsn: str) -> None:
    """Reject a URL whose password libpq would end too early: at the first @ or /."""
    url = _URL.match(dsn)
    if url is None or ":" not in url["authority"]:
        return
    if url["authority"].partition("@")[2].partition("?")[0].count("@"):
        raise SharedLogError("the dsn option has an @ in its password: encode it as %40")
    if "@" in url["path"] and "?" not in url["authority"].partition("@")[2]:
        raise SharedLogError(f"the dsn option has a / in its password or an @ in its database name: {_ESCAPE}")


def _check_addresses(given: Mapping[str, str]) -> None:
    hosts, addresses, ports = (given[key].split(",") if given.get(key) else [] for key in ("host", "hostaddr", "port"))
    if any("@" in host for host in hosts if not host.startswith(("/", "@"))):
        raise SharedLogError("the dsn option has an @ in a host name: encode an @ in the user name or password as %40")
    if not all(re.fullmatch(r"[0-9]{1,5}", port.strip()) and 0 < int(port) < 65536 for port in ports if port):
        raise SharedLogError(f"the dsn option has a port that is not a number from 1 to 65535; {_ESCAPE}")
    if "://" in given.get("dbname", ""):
        raise SharedLogError("the dsn option has a URL as its database name: use the URL as the whole DSN")
    counts = {len(hosts), len(addresses), len(ports) if len(ports) > 1 else 0} - {0}
    if len(counts) > 1:
        raise SharedLogError("the host, hostaddr and port lists in the dsn option must have the same length")


def _syntax_error(dsn: str) -> str:
    """Name the first unknown parameter, unless it may be a part of the password."""
    known = {option.keyword.decode() for option in Conninfo.parse(b"")} | {"ssl", "requiressl"}
    after_password = False
    for name in _parameter_names(dsn):
        if name not in known and after_password:
            return (
                "the dsn option has an unknown parameter after the password: remove it, or, if it is part of the "
                f"password, put the password in single quotes; {_ESCAPE}"
            )
        if name not in known and _NAME.fullmatch(name):
            return f'the dsn option has a parameter "{name}" that libpq does not recognize: remove it'
        if name not in known:
            break
        after_password = after_password or name.endswith("password")
    return f"the dsn option cannot be parsed: use the form postgresql://user@host/database; {_ESCAPE}"


def _parameter_names(dsn: str) -> list[str]:
    if _URL.match(dsn) is None:
        return [] if "://" in dsn else _SETTING.findall(dsn)
    query = dsn.partition("?")[2]
    # Everything before an @ may belong to the password.
    return [] if "@" in query else [unquote(pair.partition("=")[0]) for pair in query.split("&") if "=" in pair]
