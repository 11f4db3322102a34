"""Connections to a Unix socket on which a calling thread does its own I/O (direct.py).

Invariants: a connection has one call at a time, and is reused only if that has ended in order. Like ../threads/crossing.py, this
takes no lock: a call from a signal handler gets another connection.
"""

from __future__ import annotations

import os
import weakref
from math import inf
from typing import Final, NamedTuple

from trimaran.api.errors import ApiError
from trimaran.clock import monotonic
from trimaran.disk.forks import release_in_children
from trimaran.platforms import AF_UNIX
from trimaran_client.process.system import SharedSocket
from trimaran_client.remote.balancer import Balancer
from trimaran_client.remote.channel import Channel, Metadata
from trimaran_client.remote.thread_connection import ThreadConnection, raise_if_from_handler
from trimaran_support.socket_paths import socket_address

#: Further concurrent calls share the connection of the client's thread.
CONNECTIONS_MAX: Final = 16
#: The time limit for a new connection, and the pause after one has failed.
_CONNECT_S: Final = 1.0


def _open(channel: Channel) -> ThreadConnection:
    """Raises OSError."""
    sock = SharedSocket(AF_UNIX)
    release_in_children(sock)
    sock.setblocking(False)
    with socket_address(channel.endpoint.path) as address:
        sock.connect(address)
    return ThreadConnection(sock, channel.endpoint, channel.settings)


class _Server(NamedTuple):
    """The server that the client uses. `file` is its socket, so that another server at that path gets no calls."""

    channel: Channel
    idle: list[ThreadConnection]
    file: os.stat_result

    def has_same_socket(self) -> bool:
        """Compares the time too, because the next server's socket often reuses the inode. Raises OSError."""
        found = os.stat(self.channel.endpoint.path)
        return os.path.samestat(found, self.file) and found.st_mtime_ns == self.file.st_mtime_ns


class Pool:
    """The connections of one client. The client's thread tells it when they can be used."""

    def __init__(self) -> None:
        #: It is replaced whenever the channel changes, which closes its connections.
        self.server: _Server | None = None
        self._may_connect_at = -inf
        self.is_closed = False
        self._sockets: set[weakref.ref[SharedSocket]] = set()

    def follow(self, balancer: Balancer) -> None:
        """In the client's thread."""

        def update() -> None:
            channel = balancer.sole_channel
            old = self.server
            self.server = None
            if old is not None:
                old.idle.clear()
            if not balancer.endpoints:  # the client is closing, and may wait for a host that waits for its connections
                self.close()
            elif channel is not None and channel.socket_file is not None and not channel.endpoint.secure:
                self.server = _Server(channel, [], channel.socket_file)

        balancer.on_change = update
        update()

    def close(self) -> None:
        """Wakes the threads that wait for a response."""
        self.is_closed = True
        self.server = None
        for reference in self._sockets.copy():
            if (each := reference()) is not None:
                each.end()

    def call(self, path: str, request: bytes, metadata: Metadata, ends_at: float) -> bytes | ApiError | None:
        """None if there is no connection for it."""
        server = self.server  # read once, because the client's thread may replace it
        if server is None:
            return None
        try:
            connection = server.idle.pop()
        except IndexError:
            new = self._connect(server, ends_at)
            if new is None:
                return None
            connection = new
        try:
            outcome = connection.call(path, request, metadata, ends_at)
        except BaseException:
            connection.socket.end()  # now, because the traceback refers to it
            raise
        if connection.is_reusable:
            server.idle.append(connection)
        return outcome

    def _connect(self, server: _Server, ends_at: float) -> ThreadConnection | None:
        if len(self._sockets) >= CONNECTIONS_MAX or monotonic() < self._may_connect_at:
            return None
        try:
            connection = _open(server.channel)
            self._sockets.add(weakref.ref(connection.socket, self._sockets.discard))
            is_usable = server.has_same_socket() and not self.is_closed
        except OSError as error:
            raise_if_from_handler(error)
        else:
            if is_usable and connection.shake_hands(min(ends_at, monotonic() + _CONNECT_S)):
                return connection
        self._may_connect_at = monotonic() + _CONNECT_S
        return None
