"""Waits on the trio thread for the responses of a shared log, on all its sockets."""

from __future__ import annotations

from collections.abc import Callable
from selectors import EVENT_READ, DefaultSelector

import trio

from trimaran.hooks.order import PendingCall, View
from trimaran.runtime.base.worker import Arrivals


class SocketPoller:
    """Implements calls.Poller. `run` is its task."""

    def __init__(self, arrivals: Arrivals) -> None:
        self._arrivals = arrivals
        self._selector = DefaultSelector()

    def expect(self, asked: PendingCall, done: Callable[[View | Exception], None]) -> None:
        self._selector.register(asked.fileno(), EVENT_READ, (asked, done))

    async def run(self) -> None:
        with self._selector:
            while True:
                await trio.lowlevel.wait_readable(self._selector.fileno())
                self._arrivals.run(self._take)

    def _take(self) -> None:
        for key, _ in self._selector.select(0):
            asked, done = key.data
            result: View | Exception | None
            try:
                result = asked.view()
            except Exception as error:
                result = error
            if result is not None:
                self._selector.unregister(key.fd)
                done(result)
