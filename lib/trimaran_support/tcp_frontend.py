"""A frontend for a protocol of requests and responses over TCP, without TLS. You supply the handler of one connection.

Owns the listeners, the limits and draining. An exception of a handler is logged, and closes only its connection.
"""

from __future__ import annotations

import math
import socket
import traceback
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final
from urllib.parse import urlsplit

import trio

from trimaran.disk.forks import close_listener, release_in_children
from trimaran.failures import reason_of
from trimaran.hooks.frontend import FrontendError, FrontendOptions, FrontendPlugin, Served
from trimaran_support.keepalive import enable_keepalive
from trimaran_support.sockets import address_of

#: Further connections are closed immediately.
CONNECTIONS_MAX: Final = 256
#: How long a client may take to complete a request that it has begun, or to read a response.
CLIENT_TIMEOUT_S: Final = 30.0
#: A handler is cancelled this long after its client has closed the connection, or the member has begun to drain.
GRACE_S: Final = 2.0
_ENCODING_BYTES: Final = 512 * 1024
_ACCEPT_PAUSE_S: Final = 0.1


class ConnectionEndedError(Exception):
    """The client has left or exceeded a limit, or the member is draining. A handler need not catch this."""


class Connection:
    """One client. All that is read between two sends counts as one request, which the member's size limit applies to."""

    def __init__(self, stream: trio.SocketStream, peer: str, request_bytes_max: int) -> None:
        #: The client's address, as host:port.
        self.peer = peer
        self._stream = stream
        self._bytes_max = self._bytes_left = request_bytes_max
        self._deadline = math.inf
        self._buffer = bytearray()
        self._received, self._chunks = trio.open_memory_channel[bytes](1)
        self._scope = trio.CancelScope()

    async def read_line(self) -> bytes:
        """The next line, without its LF or CRLF."""
        searched = 0
        while (end := self._buffer.find(b"\n", searched)) < 0:
            searched = len(self._buffer)
            await self._fill(searched + 1)
        return (await self.read(end + 1))[:-1].removesuffix(b"\r")

    async def read(self, size: int) -> bytes:
        """Exactly `size` bytes."""
        await trio.lowlevel.checkpoint()
        await self._fill(size)
        data = bytes(self._buffer[:size])
        del self._buffer[:size]
        self._bytes_left -= size
        return data

    async def send(self, data: bytes) -> None:
        """Waits while the client is not reading."""
        self._bytes_left, self._deadline = self._bytes_max, math.inf
        try:
            with trio.fail_after(CLIENT_TIMEOUT_S):
                await self._stream.send_all(data)
        except (trio.BrokenResourceError, trio.TooSlowError) as error:
            raise ConnectionEndedError from error

    async def _fill(self, size: int) -> None:
        if not 0 <= size <= self._bytes_left:
            raise ConnectionEndedError
        try:
            while len(self._buffer) < size:
                if self._buffer or self._bytes_left < self._bytes_max:
                    self._deadline = min(self._deadline, trio.current_time() + CLIENT_TIMEOUT_S)
                with trio.fail_at(self._deadline):
                    self._buffer += await self._chunks.receive()
        except (trio.EndOfChannel, trio.TooSlowError) as error:
            raise ConnectionEndedError from error

    def end(self) -> None:
        """Receive no more requests, and cancel the handler after GRACE_S."""
        self._received.close()
        self._scope.deadline = min(self._scope.deadline, trio.current_time() + GRACE_S)


class _ServedConnection(Connection):
    async def serve(self, handle: Callable[[Connection], Awaitable[None]]) -> None:
        with self._scope:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._receive)
                await handle(self)
                nursery.cancel_scope.cancel()

    async def _receive(self) -> None:
        """Reads ahead, to notice a disconnect while the handler waits for something else."""
        with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
            async for chunk in self._stream:
                await self._received.send(bytes(chunk))
        self.end()


#: Serves one connection, which is closed when it returns.
Handler = Callable[[Served, Connection], Awaitable[None]]


def tcp_frontend(name: str, summary: str, handle: Handler) -> FrontendPlugin:
    """The declaration of a frontend. Its URLs are tcp://HOST:PORT, or http://HOST:PORT in --listen-client-urls."""
    return FrontendPlugin(name, summary, partial(_Frontend, name, handle), check=_check)


def _check(options: FrontendOptions) -> None:
    for url in options.urls:
        close_listener(_listen(url))


def _listen(url: str) -> socket.socket:
    try:
        parts = urlsplit(url)
        if parts.scheme not in ("tcp", "http") or not parts.hostname or parts.port is None:
            raise FrontendError(f"cannot listen on {url}: this frontend has no TLS, and needs tcp://HOST:PORT")
        family = socket.AF_INET6 if ":" in parts.hostname else socket.AF_INET
        bound = socket.create_server((parts.hostname, parts.port), family=family)
    except (OSError, ValueError) as error:
        raise FrontendError(f"cannot listen on {url}: {reason_of(error)}; use another address") from error
    release_in_children(bound)
    return bound


class _Frontend:
    def __init__(self, name: str, handle: Handler, served: Served, options: FrontendOptions) -> None:
        self._name, self._served, self._handle = name, served, partial(handle, served)
        self._sockets: list[socket.socket] = []
        self._connections: set[Connection] = set()
        self._accepting = trio.CancelScope()
        self._ended = trio.Event()
        try:
            for url in options.urls:
                self._sockets.append(_listen(url))
        except BaseException:
            self.close()
            raise
        self.urls: Sequence[str] = [f"tcp://{address_of(*each.getsockname()[:2])}" for each in self._sockets]

    async def serve(self) -> None:
        async with trio.open_nursery() as handlers:
            with self._accepting:
                async with trio.open_nursery() as listeners:
                    for bound in self._sockets:
                        listeners.start_soon(self._accept, trio.socket.from_stdlib_socket(bound), handlers)
            self.close()
            for connection in self._connections:
                connection.end()
        self._ended.set()

    async def drain(self) -> None:
        self._accepting.cancel()
        with trio.move_on_after(2 * GRACE_S):
            await self._ended.wait()

    def close(self) -> None:
        while self._sockets:
            close_listener(self._sockets.pop())

    async def _accept(self, listener: trio.socket.SocketType, handlers: trio.Nursery) -> None:
        while True:
            try:
                accepted, address = await listener.accept()
            except OSError as error:
                if listener.fileno() < 0:
                    return
                self._served.log.warning("accept_failed", frontend=self._name, error=str(error))
                await trio.sleep(_ACCEPT_PAUSE_S)
                continue
            if len(self._connections) >= CONNECTIONS_MAX:
                accepted.close()
                continue
            release_in_children(accepted)
            bytes_max = self._served.max_request_bytes + _ENCODING_BYTES
            connection = _ServedConnection(trio.SocketStream(accepted), address_of(*address[:2]), bytes_max)
            self._connections.add(connection)
            handlers.start_soon(self._serve_connection, accepted, connection)

    async def _serve_connection(self, accepted: trio.socket.SocketType, connection: _ServedConnection) -> None:
        log = self._served.log
        try:
            enable_keepalive(accepted)
            await connection.serve(self._handle)
        except* ConnectionEndedError:
            log.debug("connection_ended", frontend=self._name, peer=connection.peer)
        except* (Exception, SystemExit):
            log.warning("connection_failed", frontend=self._name, peer=connection.peer, error=traceback.format_exc())
        finally:
            self._connections.discard(connection)
            accepted.close()
