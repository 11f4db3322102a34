"""A proxy between a client and a member. The test decides what happens to the bytes, with immediate effect.

Runs asyncio on a thread of its own, so that the test and its client never delay a packet. The two directions are named
from the client's view: `up` for its requests, `down` for the member's responses.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import struct
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from types import TracebackType
from typing import TypeVar

T = TypeVar("T")

_READ_BYTES = 64 * 1024
#: SO_LINGER with a timeout of zero: closing the socket resets the connection.
_RESET = struct.pack("ii", 1, 0)


class Proxy:
    """A proxy in front of `target_port`. Methods may be called from any thread; they take effect before they return."""

    def __init__(self, target_port: int) -> None:
        self.target_port = target_port
        self.port = 0
        #: Number of connections so far, and of the bytes that went in each direction.
        self.connections = 0
        self.up_bytes = 0
        self.down_bytes = 0
        self._loop = asyncio.SelectorEventLoop()  # Windows' default one takes trio's wake-up descriptor
        self._thread = threading.Thread(target=self._loop.run_forever, name="proxy", daemon=True)
        self._server: asyncio.Server | None = None
        self._links: set[_Link] = set()
        self._tasks: set[asyncio.Task[None]] = set()
        self._up_open = asyncio.Event()
        self._down_open = asyncio.Event()
        self._refusing = False
        self._reset_after_down: int | None = None

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    def __enter__(self) -> Proxy:
        self._thread.start()
        self._run(self._listen)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._run(self._close)
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    # -- what the test calls

    def reset(self) -> None:
        """Reset every connection; new connections are accepted."""
        self._soon(self._reset_all)

    def cut(self) -> None:
        """Reset every connection, including new ones, until `heal`, as if the member's process had died."""

        def change() -> None:
            self._refusing = True
            self._reset_all()

        self._soon(change)

    def stall(self, *, up: bool = True, down: bool = True) -> None:
        """Hold back all bytes, without an error, until `heal`, which forwards them: as if a cable were cut."""

        def change() -> None:
            for event, wanted in ((self._up_open, up), (self._down_open, down)):
                if wanted:
                    event.clear()

        self._soon(change)

    def reset_after(self, down_bytes: int) -> None:
        """Reset one connection after this many more bytes have gone to the client. Happens once."""

        def change() -> None:
            self._reset_after_down = self.down_bytes + down_bytes

        self._soon(change)

    def half_close(self) -> None:
        """Close every connection's direction to the client, as a member with no more to send. Requests still pass."""

        def change() -> None:
            for link in list(self._links):
                link.half_close()

        self._soon(change)

    def heal(self) -> None:
        def change() -> None:
            self._refusing = False
            self._up_open.set()
            self._down_open.set()

        self._soon(change)

    # -- on the event loop

    def _run(self, job: Callable[[], Awaitable[T]]) -> T:
        async def call() -> T:
            return await job()

        future: Future[T] = asyncio.run_coroutine_threadsafe(call(), self._loop)
        return future.result(30)

    def _soon(self, change: Callable[[], None]) -> None:
        async def call() -> None:
            change()

        self._run(call)

    async def _listen(self) -> None:
        self._up_open.set()
        self._down_open.set()
        self._server = await asyncio.start_server(self._accepted, "127.0.0.1", 0)
        self.port = self._server.sockets[0].getsockname()[1]

    async def _close(self) -> None:
        assert self._server is not None
        self._server.close()
        self._reset_all()
        # A connection accepted a moment ago may start a task that is not in our set yet; the next round cancels it.
        while others := asyncio.all_tasks() - {asyncio.current_task()}:
            for task in self._tasks:
                task.cancel()
            await asyncio.gather(*others, return_exceptions=True)

    def _reset_all(self) -> None:
        for link in list(self._links):
            link.reset()

    def _accepted(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.ensure_future(self._serve(reader, writer))
        self._tasks.add(task)
        # Here and not in the task: the task may be cancelled before it has started.
        task.add_done_callback(lambda _: writer.transport.abort())
        task.add_done_callback(self._tasks.discard)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.connections += 1
        link = _Link(writer)
        self._links.add(link)
        try:
            if self._refusing:
                return
            back, out = await asyncio.open_connection("127.0.0.1", self.target_port)
            link.out = out
            ways = [asyncio.ensure_future(self._up(reader, out)), asyncio.ensure_future(self._down(back, writer, link))]
            try:
                await asyncio.wait(ways, return_when=asyncio.FIRST_COMPLETED)
            finally:
                for way in ways:
                    way.cancel()
                await asyncio.gather(*ways, return_exceptions=True)
        except OSError:
            return  # the member is down, which some tests intend
        finally:
            link.reset()
            self._links.discard(link)

    async def _up(self, reader: asyncio.StreamReader, out: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError):
            while data := await reader.read(_READ_BYTES):
                await self._up_open.wait()
                self.up_bytes += len(data)
                out.write(data)
                await out.drain()

    async def _down(self, back: asyncio.StreamReader, writer: asyncio.StreamWriter, link: _Link) -> None:
        with contextlib.suppress(OSError):
            while data := await back.read(_READ_BYTES):
                await self._down_open.wait()
                if link.half_closed:
                    await asyncio.Event().wait()  # until the client closes its side
                limit = self._reset_after_down
                if limit is not None and self.down_bytes + len(data) >= limit:
                    self._reset_after_down = None
                    writer.write(data[: limit - self.down_bytes])
                    await writer.drain()
                    return
                self.down_bytes += len(data)
                writer.write(data)
                await writer.drain()


class _Link:
    def __init__(self, writer: asyncio.StreamWriter) -> None:
        self.out: asyncio.StreamWriter | None = None
        self.half_closed = False
        self._writer = writer

    def half_close(self) -> None:
        self.half_closed = True
        if self._writer.can_write_eof():
            self._writer.write_eof()

    def reset(self) -> None:
        for writer in (self._writer, self.out):
            if writer is not None and not writer.transport.is_closing():
                transport_socket = writer.get_extra_info("socket")
                with contextlib.suppress(OSError):
                    transport_socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET)
                writer.transport.abort()
