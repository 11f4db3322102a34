"""Finds the sockets that are readable or writable: one wait for all connections, then one round of work.

A task per connection would cost an additional turn of trio and a system call per read. A round calls each ready
connection once, and then runs the member's turn for their input.

A round has a limited time, so that heartbeats and other members are served in between. If it is not enough for all, the
connections that have used the least time go first: a client that sends little does not wait for those that send much.
"""

from __future__ import annotations

import socket
from collections.abc import Callable
from selectors import EVENT_READ, EVENT_WRITE, DefaultSelector, SelectorKey
from typing import Final, Protocol

import trio

from trimaran.clock import monotonic
from trimaran.hooks.frontend import Served

READ: Final = EVENT_READ
WRITE: Final = EVENT_WRITE
#: The time of a round.
ROUND_S: Final = 0.02


class Polled(Protocol):
    """A connection. Its methods must not raise; they may watch or remove any socket.

    `used_s` orders the connections, lowest first. The poll adds the time that one uses while others have to wait.
    """

    used_s: float

    def on_readable(self) -> None: ...
    def on_writable(self) -> None: ...


class Poll:
    """`run` is its task. Call all other methods on the trio thread."""

    def __init__(
        self,
        served: Served,
        round_s: float = ROUND_S,
        clock: Callable[[], float] = monotonic,
        *,
        selector: DefaultSelector | None = None,
    ) -> None:
        self._served = served
        self._selector = DefaultSelector() if selector is None else selector
        self._round_s = round_s
        self._clock = clock
        #: Whether the last round has left ready connections, and the least time that one of those has used.
        self.is_behind = False
        self._least_s = 0.0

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
        ready, is_behind, clock = self._selector.select(0), self.is_behind, self._clock
        if is_behind:
            ready.sort(key=_used_s)
        now = clock()
        ends_at = now + self._round_s
        self.is_behind = False
        for key, events in ready:
            polled: Polled = key.data
            if now >= ends_at:
                self.is_behind = True
                self._least_s = max(self._least_s, polled.used_s) if is_behind else self._least_s
                return
            if events & WRITE:
                polled.on_writable()
            if events & READ:
                polled.on_readable()
            began, now = now, clock()
            if is_behind:  # an idle connection saves up no credit
                polled.used_s = max(polled.used_s, self._least_s) + now - began


def _used_s(ready: tuple[SelectorKey, int]) -> float:
    used_s: float = ready[0].data.used_s
    return used_s
