"""Non-blocking TCP sockets and a selector, with the methods that the client and the frontend call.

As in an operating system, connections are accepted and data arrives even while the process is paused. route.py decides
when, and whether, a packet arrives.
"""

from __future__ import annotations

import errno
import os
import socket
from collections import deque
from collections.abc import Callable, Sequence
from selectors import EVENT_READ, EVENT_WRITE, SelectorKey
from typing import TYPE_CHECKING, Any

from trimaran_testing.sim.descriptors import Descriptor
from trimaran_testing.sim.links import Control
from trimaran_testing.sim.process import Process
from trimaran_testing.sim.programs.streams import OpenStreams

if TYPE_CHECKING:
    from trimaran_testing.sim.programs.route import Route

Packet = bytes | Control


def _error(code: int) -> OSError:
    return OSError(code, os.strerror(code))


class SimulatedSocket(Descriptor):
    """One end of a connection. `sending` is called before data is sent, and may kill the process.

    Attributes:
        address: the member's machine.
        other: the other end, once the connection was accepted.
        held: what this end has sent, and a stall has stopped.
        arrives_us: when the last packet of this end arrives.
        is_silenced: its packets are dropped.
        streams: those of the connection; both ends share them.
    """

    family = socket.AF_INET

    def __init__(self, process: Process, route: Route, sending: Callable[[], None] | None = None) -> None:
        super().__init__(process.descriptors)
        self.process = process
        self.route = route
        self.address = ""
        self.other: SimulatedSocket | None = None
        self.held: list[Packet] = []
        self.arrives_us = 0
        self.streams = OpenStreams()
        self.is_client = self.is_silenced = False
        self._sending = sending
        self._received = bytearray()
        self._unread_bytes = 0
        self._error = 0
        self._is_connecting = self._is_at_end = self._is_shut = False

    @property
    def ready(self) -> int:
        if self._error:
            return EVENT_READ | EVENT_WRITE
        is_writable = self._is_shut or (not self._is_connecting and self._unread_bytes < self.route.buffer_bytes)
        return (EVENT_READ if self._received or self._is_at_end else 0) | (EVENT_WRITE if is_writable else 0)

    # For the route.

    def arrive(self, packet: Packet) -> None:
        if isinstance(packet, bytes):
            self._received += b"" if self._error else packet
        elif packet is Control.ACCEPT:
            self._is_connecting = False
        elif packet is Control.CLOSE:
            self._is_at_end = True
        else:
            self._error = self._error or (errno.ECONNREFUSED if self._is_connecting else errno.ECONNRESET)
        self.process.enter(self.wake)

    def acknowledge(self, size: int) -> None:
        """The other end has read this many bytes."""
        self._unread_bytes -= size
        self.process.enter(self.wake)

    def abandon(self, *, is_silent: bool) -> None:
        self._is_shut |= is_silent
        self.close()

    # For the product.

    def setblocking(self, _flag: bool) -> None:
        """Does nothing: it never blocks."""

    def setsockopt(self, _level: int, _option: int, _value: int) -> None:
        """Does nothing: no write is delayed, and no run is long enough for TCP's keepalive."""

    def getsockopt(self, level: int, option: int) -> int:
        assert (level, option) == (socket.SOL_SOCKET, socket.SO_ERROR), "only the error can be read"
        return self._error

    def connect(self, address: tuple[str, int]) -> None:
        if not self.process.alive:
            raise _error(errno.ENETDOWN)
        self.address = address[0]
        self.is_client = self._is_connecting = True
        self.route.dial(self)
        raise _error(errno.EINPROGRESS)

    def send(self, data: bytes | memoryview) -> int:
        if self._sending is not None:
            self._sending()
        if self._error or self._is_shut:
            raise _error(self._error or errno.EPIPE)
        taken = bytes(data[: self.route.buffer_bytes - self._unread_bytes])
        if not taken:
            raise _error(errno.EAGAIN)
        self._unread_bytes += len(taken)
        self.route.send(self, taken)
        return len(taken)

    def sendmsg(self, pieces: Sequence[bytes | memoryview]) -> int:
        return self.send(b"".join(pieces))

    def recv(self, size: int) -> bytes:
        data = bytes(self._received[:size])
        del self._received[:size]
        if data:
            self.route.was_read(self, len(data))
        elif not self._is_at_end:
            raise _error(self._error or errno.EAGAIN)
        return data

    def shutdown(self, how: int) -> None:
        self._end_output(Control.CLOSE)
        self._is_at_end |= how == socket.SHUT_RDWR
        self.wake()

    def close(self) -> None:
        self._end_output(Control.RESET if self._received else Control.CLOSE)
        super().close()

    def _end_output(self, how: Control) -> None:
        if not self._is_shut and self.other is not None:
            self.route.send(self, how)
        self._is_shut = True


class ListeningSocket(Descriptor):
    """`sending` is for the sockets that it accepts."""

    def __init__(self, process: Process, sending: Callable[[], None]) -> None:
        super().__init__(process.descriptors)
        self._process = process
        self._sending = sending
        self._backlog: deque[SimulatedSocket] = deque()

    @property
    def ready(self) -> int:
        return EVENT_READ if self._backlog else 0

    def connected(self, dialing: SimulatedSocket) -> None:
        accepted = dialing.other = SimulatedSocket(self._process, dialing.route, self._sending)
        accepted.other, accepted.address, accepted.streams = dialing, dialing.address, dialing.streams
        dialing.route.send(accepted, Control.ACCEPT)
        self._backlog.append(accepted)
        self._process.enter(self.wake)

    def accept(self) -> tuple[SimulatedSocket, tuple[str, int]]:
        if not self._backlog:
            raise _error(errno.EAGAIN)
        accepted = self._backlog.popleft()
        return accepted, (accepted.route.name, accepted.fileno() & 0xFFFF)

    def close(self) -> None:
        while self._backlog and self._process.alive:
            self._backlog.pop().close()
        super().close()


class SimulatedSelector(Descriptor):
    """Like epoll, it is readable while one of its sockets is ready."""

    def __init__(self, process: Process) -> None:
        super().__init__(process.descriptors)
        self._keys: dict[SimulatedSocket, SelectorKey] = {}

    @property
    def ready(self) -> int:
        return EVENT_READ if self.select(0) else 0

    def select(self, _timeout: float) -> list[tuple[SelectorKey, int]]:
        return [(key, events) for each, key in self._keys.items() if (events := key.events & each.ready)]

    def register(self, watched: SimulatedSocket, events: int, data: Any) -> None:
        self._keys[watched] = SelectorKey(watched, watched.fileno(), events, data)
        watched.selector = self
        self.wake()

    modify = register

    def unregister(self, watched: SimulatedSocket) -> None:
        del self._keys[watched]
        watched.selector = None

    def abandon(self, *, is_silent: bool) -> None:
        """Does nothing: its task knows it only by its number, and closes it when it is cancelled."""
