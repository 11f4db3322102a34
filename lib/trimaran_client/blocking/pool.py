"""Connections to a Unix socket on which a calling thread does its own I/O (direct.py).

Invariants: a connection has one call at a time, and is reused only if that has ended in order. Like ../threads/crossing.py, this
takes no lock: a call from a signal handler gets another connection.
"""

from __future__ import annotations

import os
import weakref
from math import inf
from typing import Final, NamedTuple

from trimaran.api.errors import ApiError, DeadlineExceeded
from trimaran.clock import monotonic
from trimaran.disk.forks import release_in_children
from trimaran.platforms import AF_UNIX, select
from trimaran_client.remote.balancer import Balancer
from trimaran_client.remote.calls import UnaryResponse
from trimaran_client.remote.channel import Channel, Metadata
from trimaran_client.remote.grpc import framed
from trimaran_client.system import NO_SIGNAL, SharedSocket
from trimaran_support.socket_paths import socket_address

#: Further concurrent calls share the connection of the client's thread.
CONNECTIONS_MAX: Final = 16
#: The time limit for a new connection, and the pause after one has failed.
_CONNECT_S: Final = 1.0
_READ_BYTES: Final = 64 * 1024
#: Enough for what the buffer of a socket holds.
_LATE_READS_MAX: Final = 8
_POLL_S_MAX: Final = 3600.0


class _Connection:
    def __init__(self, channel: Channel) -> None:
        """Raises OSError."""
        self.channel = channel
        self.socket = SharedSocket(AF_UNIX)
        release_in_children(self.socket)
        self.socket.setblocking(False)
        with socket_address(channel.endpoint.path) as address:
            self.socket.connect(address)
        self.http2 = channel.new_connection(lambda: None, monotonic())
        self._poll = select.poll()
        self._poll.register(self.socket, select.POLLIN)
        self._unsent, self._sent_bytes = b"", 0

    @property
    def is_reusable(self) -> bool:
        return self.http2.accepting and not (self._unsent or self.http2.streams)

    def shake_hands(self, ends_at: float) -> bool:
        """A server at its limit closes a new connection, and the outcome of a request on it would be unknown."""
        while self.http2.accepting and not self.http2.established and (now := monotonic()) < ends_at:
            self._exchange(ends_at - now)
        return self.http2.established and self.http2.accepting

    def call(self, path: str, request: bytes, metadata: Metadata, ends_at: float) -> bytes | ApiError:
        """The error is returned, so that any exception is an interruption or an invalid request."""
        settings, http2, now = self.channel.settings, self.http2, monotonic()
        call = UnaryResponse(self.channel.endpoint.url, settings.receive_bytes_max)
        body = framed(request, settings.send_bytes_max, gzip=False)
        http2.open(call, path, metadata, None if ends_at == inf else ends_at - now, body, end=True)
        silent_at, has_pinged = now + settings.keepalive_interval_s, False
        while not call.done:
            has_received = self._exchange(min(ends_at, silent_at) - now)
            if call.done:
                break
            if (now := monotonic()) >= min(ends_at, silent_at):
                # After a slow signal handler, the wait ends without looking at what has arrived meanwhile.
                for _ in range(_LATE_READS_MAX):
                    if call.done or not self._exchange(0):
                        break
                    has_received = True
            if now >= ends_at and not call.done:
                return DeadlineExceeded()
            if has_received:
                silent_at, has_pinged = now + settings.keepalive_interval_s, False
            elif now >= silent_at and has_pinged:
                self._lose(f"the server did not acknowledge a PING within {settings.keepalive_timeout_s:g} s")
            elif now >= silent_at:
                http2.ping()
                silent_at, has_pinged = now + settings.keepalive_timeout_s, True
        if call.error is not None:
            return call.error
        assert call.message is not None
        return call.message

    def _exchange(self, timeout_s: float) -> bool:
        """Send what the socket takes, and wait for it once. Returns whether anything has arrived."""
        http2, was_blocked = self.http2, bool(self._unsent)
        while data := self._unsent or http2.take_output():
            try:
                size = self.socket.send(data, NO_SIGNAL)
            except BlockingIOError:
                size = 0
            except ConnectionError as error:
                _raise_if_from_handler(error)
                self.socket.end()  # what has arrived can still be read, and may say whether the request was applied
                size = 0
            self._unsent, self._sent_bytes = data[size:], self._sent_bytes + size
            if self._unsent or not (http2.ready or was_blocked):
                break
            http2.pump()
        if was_blocked or self._unsent:
            self._poll.modify(self.socket, select.POLLIN | (select.POLLOUT if self._unsent else 0))
        events = self._poll.poll(1000 * min(max(timeout_s, 0), _POLL_S_MAX))
        if not events or events[0][1] == select.POLLOUT:
            return False
        try:
            data = self.socket.recv(_READ_BYTES)
        except ConnectionError as error:
            _raise_if_from_handler(error)
            data = b""
        if data:
            http2.receive(data, monotonic())
        else:
            self._lose("the server closed the connection")
        return True

    def _lose(self, reason: str) -> None:
        self.http2.lose(reason, self._sent_bytes)


def _raise_if_from_handler(error: OSError) -> None:
    """A signal handler's TimeoutError is an OSError too, but has no number."""
    if error.errno is None:
        raise error


class _Route(NamedTuple):
    """The server that the client uses. `file` is its socket, so that another server at that path gets no calls."""

    channel: Channel
    idle: list[_Connection]
    file: os.stat_result

    def has_same_socket(self) -> bool:
        """Compares the time too, because the next server's socket often reuses the inode. Raises OSError."""
        found = os.stat(self.channel.endpoint.path)
        return os.path.samestat(found, self.file) and found.st_mtime_ns == self.file.st_mtime_ns


class Pool:
    """The connections of one client. The client's thread tells it when they can be used."""

    def __init__(self) -> None:
        #: The route is replaced whenever the channel changes, which closes its connections.
        self.route: _Route | None = None
        self._may_connect_at = -inf
        self.is_closed = False
        self._sockets: set[weakref.ref[SharedSocket]] = set()

    def follow(self, balancer: Balancer) -> None:
        """In the client's thread."""

        def update() -> None:
            channel, old, self.route = balancer.sole_channel, self.route, None
            if old is not None:
                old.idle.clear()
            if not balancer.endpoints:  # the client is closing, and may wait for a host that waits for its connections
                self.close()
            elif channel is not None and channel.socket_file is not None and not channel.endpoint.secure:
                self.route = _Route(channel, [], channel.socket_file)

        balancer.on_change = update
        update()

    def close(self) -> None:
        """Wakes the threads that wait for a response."""
        self.is_closed, self.route = True, None
        for reference in self._sockets.copy():
            if (each := reference()) is not None:
                each.end()

    def call(self, path: str, request: bytes, metadata: Metadata, ends_at: float) -> bytes | ApiError | None:
        """None if there is no connection for it."""
        if (route := self.route) is None:
            return None
        try:
            connection = route.idle.pop()
        except IndexError:
            if (new := self._connect(route, ends_at)) is None:
                return None
            connection = new
        try:
            outcome = connection.call(path, request, metadata, ends_at)
        except BaseException:
            connection.socket.end()  # now, because the traceback refers to it
            raise
        if connection.is_reusable:
            route.idle.append(connection)
        return outcome

    def _connect(self, route: _Route, ends_at: float) -> _Connection | None:
        if len(self._sockets) >= CONNECTIONS_MAX or monotonic() < self._may_connect_at:
            return None
        try:
            connection = _Connection(route.channel)
            self._sockets.add(weakref.ref(connection.socket, self._sockets.discard))
            is_usable = route.has_same_socket() and not self.is_closed
        except OSError as error:
            _raise_if_from_handler(error)
        else:
            if is_usable and connection.shake_hands(min(ends_at, monotonic() + _CONNECT_S)):
                return connection
        self._may_connect_at = monotonic() + _CONNECT_S
        return None
