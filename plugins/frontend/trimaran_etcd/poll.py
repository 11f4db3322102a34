"""Finds the sockets that are readable or writable: one wait for all connections, then one round of work.

A task per connection would cost an additional turn of trio and a system call per read. A round calls each ready
connection once, and then runs the member's turn for their input.
"""

from __future__ import annotations

import socket
from collections.abc import Callable
from selectors import EVENT_READ, EVENT_WRITE, DefaultSelector
from typing import Final, Protocol

import trio

from trimaran.hooks.frontend import Served

READ: Final = EVENT_READ
WRITE: Final = EVENT_WRITE


class Polled(Protocol):
    """A connection. Its methods must not raise; they may watch or remove any socket."""

    def on_readable(self) -> None: ...
    def on_writable(self) -> None: ...


class Poll:
    """`run` is its task. Call all other methods on the trio thread."""

    def __init__(self, served: Served) -> None:
        self._served = served
        self._selector = DefaultSelector()

    def watch(self, sock: socket.socket, polled: Polled, before: int, events: int) -> None:
        """Watch a socket for `events` (READ, WRITE, both, or 0 to stop). `before` are the events watched until now."""
        if not before:
            self._selector.register(sock, events, polled)
        elif events:
            self._selector.modify(sock, events, polled)
        else:
            self._selector.unregister(sock)

    async def run(self, flush: Callable[[], None]) -> None:
        """Run rounds until cancelled. `flush` sends the output that neither a connection nor the member's turn has sent."""
        while True:
            await trio.lowlevel.wait_readable(self._selector.fileno())
            self._served.with_turn(self._round)
            flush()

    def close(self) -> None:
        """Call this after `run` has ended, when no socket is watched any more."""
        self._selector.close()

    def _round(self) -> None:
        for key, events in self._selector.select(0):
            polled: Polled = key.data
            if events & WRITE:
                polled.on_writable()
            if events & READ:
                polled.on_readable()
