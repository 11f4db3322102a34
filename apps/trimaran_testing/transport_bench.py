"""Helpers for the transport tests: transports, links, streams, and a connection that can be cut.

Checks nothing itself.
Invariant: everything opened on a bench is closed when its block ends, also after an error, so that a failed test leaves
nothing open.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from types import TracebackType
from typing import Any, NamedTuple

import trio

from trimaran.hooks.transport import Link, Transport, TransportOptions
from trimaran_testing.transport_members import Members

#: A close that takes longer than this has hung.
_CLOSING_S = 60.0


class Linked(NamedTuple):
    """Two members and a link between them, as seen from both sides. `links` has the links that are accepted later."""

    listening: Transport
    dialing: Transport
    dialed: Link
    accepted: Link
    links: trio.MemoryReceiveChannel[Link]


class Bench:
    """Two members, and everything that is opened for them during the block. It can also be closed earlier."""

    def __init__(self, members: Members) -> None:
        self.plugin, self.first, self.second, self.streams = members
        self._opened = AsyncExitStack()

    async def __aenter__(self) -> Bench:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        with trio.fail_after(_CLOSING_S):
            await self._opened.aclose()

    def open(self, options: TransportOptions, **changed: Any) -> Transport:
        transport = self.plugin.open(replace(options, **changed))
        self._opened.callback(transport.close)
        return transport

    def open_both(self, **changed: Any) -> tuple[Transport, Transport]:
        return self.open(self.first, **changed), self.open(self.second, **changed)

    async def dial(self, transport: Transport, url: str, greeting: bytes = b"hello") -> Link:
        link = await transport.dial(url, greeting)
        self._opened.push_async_callback(link.aclose)
        return link

    async def connect(self, url: str) -> trio.abc.Stream:
        return await self._opened.enter_async_context(await self.streams.connect(url))

    async def listen(self, like: str) -> tuple[trio.abc.Listener[Any], str]:
        listener, url = await self.streams.listen(like)
        return await self._opened.enter_async_context(listener), url

    @asynccontextmanager
    async def serving(self, transport: Transport) -> AsyncIterator[trio.MemoryReceiveChannel[Link]]:
        """The links that a transport accepts, each kept open until the end of the block."""
        send, receive = trio.open_memory_channel[Link](100)
        over = trio.Event()

        async def handle(link: Link) -> None:
            send.send_nowait(link)
            await over.wait()

        async with send, trio.open_nursery() as nursery:
            nursery.start_soon(transport.serve, handle)
            try:
                yield receive
            finally:
                over.set()
                nursery.cancel_scope.cancel()

    @asynccontextmanager
    async def linked(self, **changed: Any) -> AsyncIterator[Linked]:
        listening, dialing = self.open_both(**changed)
        async with self.serving(listening) as links:
            dialed = await self.dial(dialing, listening.urls[0])
            accepted = await links.receive()
            try:
                yield Linked(listening, dialing, dialed, accepted, links)
            finally:
                await dialed.aclose()


class BenchWire:
    """Forwards bytes between two connections, until it is cut."""

    def __init__(
        self,
        listener: trio.abc.Listener[Any],
        onward: Callable[[], Awaitable[trio.abc.Stream]],
        fragment_bytes: int = 65536,
    ) -> None:
        self._listener = listener
        self._onward = onward
        self._fragment_bytes = fragment_bytes
        self._left: float = float("inf")

    def cut_after(self, size: int) -> None:
        """Forward this many more bytes from the dialing side, then close both connections."""
        self._left = size

    async def run(self) -> None:
        async with self._listener:
            near = await self._listener.accept()
            async with near, await self._onward() as far, trio.open_nursery() as nursery:
                nursery.start_soon(self._carry, far, near)
                while self._left > 0:
                    data = await near.receive_some(self._fragment_bytes)
                    if not data:
                        break
                    data = data[: int(min(len(data), self._left))]
                    self._left -= len(data)
                    await far.send_all(data)
                nursery.cancel_scope.cancel()

    async def _carry(self, source: trio.abc.Stream, target: trio.abc.Stream) -> None:
        try:
            async for data in source:
                await target.send_all(data)
        except trio.BrokenResourceError:
            pass  # one side has closed; the other direction notices it too
