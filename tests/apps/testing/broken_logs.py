"""Connections to a shared log on a simulated server, which handle an outage correctly or with one mistake."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from tests.plugins.order.memory import ThreadedLog
from trimaran.hooks.order import AwayError, SharedLog, SharedLogError
from trimaran_testing import SharedLogContract


class Server:
    def __init__(self) -> None:
        self.log = ThreadedLog()
        self.refusing = False
        self.responding = threading.Event()
        self.responding.set()

    def call(self, name: str, arguments: tuple[Any, ...], timeout_s: float | None) -> Any:
        """Raises what a client library would."""
        if self.refusing:
            raise ConnectionRefusedError
        if not self.responding.wait(timeout_s):
            raise TimeoutError
        return getattr(self.log, name)(*arguments)


class Connection:
    """Has no mistake."""

    timeout_s: float | None = 0.1

    def __init__(self, server: Server) -> None:
        self.server = server
        self.cluster_id = server.log.cluster_id

    def __getattr__(self, name: str) -> Callable[..., Any]:
        if not hasattr(SharedLog, name):
            raise AttributeError(name)
        return partial(self.call, name)

    def call(self, name: str, *arguments: Any) -> Any:
        try:
            return self.server.call(name, arguments, self.timeout_s)
        except OSError as error:
            raise self.translate(name, error) from error

    def translate(self, name: str, error: OSError) -> Exception:
        return AwayError(repr(error))

    def close(self) -> None:
        """Holds no resources."""


class LeaksErrorsOfWait(Connection):
    def translate(self, name: str, error: OSError) -> Exception:
        return type(error)() if name == "wait" else super().translate(name, error)


class GivesUp(Connection):
    def translate(self, name: str, error: OSError) -> Exception:
        return SharedLogError(repr(error))


class NeverReconnects(Connection):
    def translate(self, name: str, error: OSError) -> Exception:
        self.server = Server()
        self.server.refusing = True
        return super().translate(name, error)


class HasNoDeadline(Connection):
    timeout_s = None


class OutageContract(SharedLogContract):
    def __init__(self, connection: type[Connection] = Connection) -> None:
        self._connection = connection
        self._server = Server()

    def open(self, path: Path) -> Any:
        return self._connection(self._server)

    @contextmanager
    def unreachable(self, path: Path) -> Iterator[None]:
        self._server.refusing = True
        try:
            yield
        finally:
            self._server.refusing = False

    @contextmanager
    def unresponsive(self, path: Path) -> Iterator[None]:
        self._server.responding.clear()
        try:
            yield
        finally:
            self._server.responding.set()


_BROKEN = "test_a_broken_connection_raises_away_error_and_is_reopened"
#: By mistake: the connection that has it, the test that finds it, and that test's message.
OUTAGE_MISTAKES: dict[str, tuple[type[Connection], str, str]] = {
    "a connection error that is not turned into AwayError": (
        LeaksErrorsOfWait,
        _BROKEN,
        "wait raised ConnectionRefused",
    ),
    "a connection error that is reported as permanent": (GivesUp, _BROKEN, "append raised SharedLogError"),
    "a broken connection that is never reopened": (NeverReconnects, _BROKEN, "append still raises AwayError"),
    "calls without a deadline": (HasNoDeadline, "test_every_call_has_a_deadline", "append did not end within"),
}
