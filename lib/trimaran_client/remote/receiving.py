"""Waits for data on a non-blocking socket, for one task at a time. Cancelling a wait loses nothing.

Under asyncio, registering a socket with the loop and removing it again is a large part of a call's cost. So it stays
registered until data arrives for which no task waits.
"""

from __future__ import annotations

import asyncio
import socket
from contextvars import Context
from typing import Final

import anyio
import anyio.lowlevel

from trimaran_client.life.tasks import in_asyncio_task
from trimaran_support.proactor import end_wait, when_ready
from trimaran_support.readiness import is_under_proactor

READ_BYTES: Final = 64 * 1024


class SocketReader:
    """For any async library. After `wait`, call `take`."""

    def __init__(self, sock: socket.socket) -> None:
        self._socket = sock

    async def wait(self) -> None:
        try:  # `suppress` costs more
            await anyio.wait_readable(self._socket)
        except anyio.ClosedResourceError:
            pass  # `interrupt` was called

    def take(self) -> bytes | OSError | None:
        """None if nothing has arrived; empty at the end of the stream."""
        return _receive(self._socket)

    def interrupt(self) -> None:
        """End the current wait. A task that waits to write may get ClosedResourceError, although the socket stays open."""
        anyio.notify_closing(self._socket)

    def close(self) -> None:
        """Also closes the socket."""
        self._socket.close()


class _AsyncioReader(SocketReader):
    def __init__(self, sock: socket.socket) -> None:
        super().__init__(sock)
        self._loop = asyncio.get_running_loop()
        self._is_registered = False
        self._waiter: asyncio.Future[None] | None = None
        self._received: bytes | OSError | None = None

    async def wait(self) -> None:
        if self._received is not None:  # for a task that was cancelled
            await anyio.lowlevel.checkpoint()
            return
        await anyio.lowlevel.checkpoint_if_cancelled()  # anyio skips a task whose future is done in every turn
        if not self._is_registered:
            Context().run(self._loop.add_reader, self._socket.fileno(), self._on_readable)  # it outlives this call
            self._is_registered = True
        self._waiter = self._loop.create_future()
        await self._waiter

    def take(self) -> bytes | OSError | None:
        received, self._received = self._received, None
        return received

    def interrupt(self) -> None:
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    def close(self) -> None:
        self._unregister()
        super().close()

    def _on_readable(self) -> None:
        if self._waiter is None or self._waiter.done():
            self._unregister()
        else:
            self._received = _receive(self._socket)  # now, or the loop would report the socket again
            self._waiter.set_result(None)

    def _unregister(self) -> None:
        if self._is_registered:
            self._is_registered = False
            self._loop.remove_reader(self._socket.fileno())


class _ProactorReader(SocketReader):
    _waiter: asyncio.Future[None] | None = None
    _error: OSError | None = None

    async def wait(self) -> None:
        await anyio.lowlevel.checkpoint_if_cancelled()
        self._waiter = when_ready(self._socket, is_write=False)
        try:
            await self._waiter
        except OSError as error:
            self._error = error

    def take(self) -> bytes | OSError | None:
        return self._error or super().take()

    def interrupt(self) -> None:
        if self._waiter is not None:
            end_wait(self._waiter)


def reader_of(sock: socket.socket) -> SocketReader:
    """Uvloop drops a registration when the socket has an error, even if data precedes that."""
    if is_under_proactor():
        return _ProactorReader(sock)
    is_standard = in_asyncio_task() and isinstance(asyncio.get_running_loop(), asyncio.SelectorEventLoop)
    return _AsyncioReader(sock) if is_standard else SocketReader(sock)


def _receive(sock: socket.socket) -> bytes | OSError | None:
    try:
        return sock.recv(READ_BYTES)
    except BlockingIOError:
        return None
    except OSError as error:
        return error
