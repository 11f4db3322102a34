"""The two frequent calls of a shared log: sent over its socket if it has one, otherwise made on their threads."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Protocol

from trimaran.hooks.order import AskableLog, PendingCall, SharedLog, View
from trimaran.runtime.base.jobs import Jobs


class Poller(Protocol):
    def expect(self, asked: PendingCall, done: Callable[[View | Exception], None]) -> None:
        """Call `done` with the response, or with the call's exception, between the member's turns."""
        ...


class Calls:
    """Appends to and reads the log, without a thread if possible. `poller` is None if every call needs its thread."""

    def __init__(self, log: SharedLog, appending: Jobs, reading: Jobs, poller: Poller | None) -> None:
        self._log = log
        self._appending = appending
        self._reading = reading
        self._poller = poller
        self._askable = log if poller is not None and isinstance(log, AskableLog) else None

    def append(self, after: int, mark: int, count: int, data: bytes, done: Callable[[View | Exception], None]) -> None:
        asked = None if self._askable is None else self._askable.ask_append(after, mark, count, data)
        if not self._expected(asked, done):
            self._appending.submit(partial(self._log.append, after, mark, count, data), done)

    def read(self, after: int, done: Callable[[View | Exception], None]) -> None:
        asked = None if self._askable is None else self._askable.ask_read(after)
        if not self._expected(asked, done):
            self._reading.submit(partial(self._log.read, after), done)

    def _expected(self, asked: PendingCall | None, done: Callable[[View | Exception], None]) -> bool:
        if asked is None:
            return False
        assert self._poller is not None, "a pending call needs a poller"
        self._poller.expect(asked, done)
        return True
