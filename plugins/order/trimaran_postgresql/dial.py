"""Opens a connection to one address, and finds out the SQLSTATE if the server refuses it.

libpq has no field for that code. It prints it in the error message if the connection's verbosity is raised before the
server responds. psycopg does not wrap PQsetErrorVerbosity, so it is called through ctypes.
"""

from __future__ import annotations

import ctypes
import re
import select
from collections.abc import Callable
from functools import cache
from importlib import import_module
from typing import Any, Final

import psycopg
from psycopg import pq
from psycopg.pq.abc import PGconn

from trimaran.clock import monotonic
from trimaran.hooks.order import AwayError, SharedLogError
from trimaran_postgresql.errors import PASSWORD_ADVICE, UnreachableError, refusal

#: Values of libpq's PGVerbosity.
_DEFAULT, _VERBOSE = 1, 2
#: A verbose message is "severity:  SQLSTATE: text", and ends with a line that names the server's source file.
_STATE: Final = re.compile(r":  ([0-9A-Z]{5}): ")
_LOCATION: Final = re.compile(r"^.*\w\.c:\d+$", re.MULTILINE)
#: How often an attempt checks whether it was cancelled, in seconds.
_CHECK_S: Final = 0.1


def dial(conninfo: str, address: str, timeout_s: float, cancelled: Callable[[], bool]) -> psycopg.Connection[Any]:
    """A connection in autocommit mode. `address` is for error messages. Raises AwayError, SharedLogError."""
    line = pq.PGconn.connect_start(conninfo.encode())
    try:
        if line.status == pq.ConnStatus.BAD and pq.PGconn.ping(conninfo.encode()) == pq.Ping.NO_ATTEMPT:
            raise SharedLogError(f"{_message(line)}: correct the DSN or the PG* environment variables")
        _set_verbosity(line, _VERBOSE)
        if not _poll(line, monotonic() + timeout_s, cancelled):
            raise UnreachableError(f"{address} did not accept a connection within {timeout_s:g} s")
        if line.status != pq.ConnStatus.OK:
            raise _failure(line)
    except BaseException:
        line.finish()
        raise
    _set_verbosity(line, _DEFAULT)
    line.nonblocking = 1
    connection: psycopg.Connection[Any] = psycopg.Connection(line)
    connection.autocommit = True
    connection.prepare_threshold = None
    return connection


def _poll(line: PGconn, until: float, cancelled: Callable[[], bool]) -> bool:
    """Run the handshake until it succeeds or fails. False if it was abandoned."""
    step: int = pq.PollingStatus.WRITING
    while line.status not in (pq.ConnStatus.OK, pq.ConnStatus.BAD):
        ready = select.poll()  # the socket changes when libpq retries without TLS
        ready.register(line.socket, select.POLLIN if step == pq.PollingStatus.READING else select.POLLOUT)
        if ready.poll(_CHECK_S * 1000):
            step = line.connect_poll()
        elif cancelled() or monotonic() > until:
            return False
    return True


def _failure(line: PGconn) -> AwayError | SharedLogError:
    if states := _STATE.findall(line.error_message.decode(errors="replace")):
        return refusal(_message(line), states)
    if line.needs_password:
        return SharedLogError(f"{_message(line)}: {PASSWORD_ADVICE}")
    return UnreachableError(_message(line))


def _message(line: PGconn) -> str:
    return " ".join(_LOCATION.sub("", line.error_message.decode(errors="replace")).split())


def _set_verbosity(line: PGconn, verbosity: int) -> None:
    try:
        _libpq().PQsetErrorVerbosity(ctypes.c_void_p(line.pgconn_ptr), verbosity)
    except (ImportError, AttributeError) as error:  # psycopg does not document where its libpq is
        raise SharedLogError(
            f"cannot find the libpq of psycopg {psycopg.__version__} ({error}): upgrade trimaran, or use an older psycopg"
        ) from error


@cache
def _libpq() -> ctypes.CDLL:
    """The copy of libpq that psycopg uses. A symbol lookup in an extension module includes the libraries it links to."""
    if pq.__impl__ == "python":
        return ctypes.CDLL(import_module("psycopg.pq.misc").find_libpq_full_path())
    return ctypes.CDLL(import_module(f"psycopg_{pq.__impl__}.pq").__file__)
