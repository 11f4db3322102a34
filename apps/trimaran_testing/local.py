"""A peer transport inside one process: links are pairs of memory channels, which tests can cut.

For whole clusters in a test or a demonstration, without ports and sockets. Each cluster has one `LocalNet`; pass its
`plugin` in the node's `transports` setting. Peer URLs are `local://NAME:1`; the port is there because the API requires
one.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Sequence

import trio

from trimaran.hooks.transport import Link, LinkError, Transport, TransportError, TransportOptions, TransportPlugin

#: The maximum number of batches in transit on a link. After that the sender waits, as for a slow reader.
LINK_BATCHES_MAX = 64


class LocalNet:
    """The shared state of all transports of one cluster: the listeners, and the links that are cut.

    `cut(a, b)` takes names from URLs (`m1` for `local://m1:1`). Existing links break, and no new ones can be opened.
    """

    def __init__(self) -> None:
        self.plugin = TransportPlugin("local", "links inside one process", self._open)
        self._listening: dict[str, trio.MemorySendChannel[LocalLink]] = {}
        self._cut: set[tuple[str, str]] = set()
        self._swallowed: set[tuple[str, str]] = set()
        self._links: list[tuple[str, str, LocalLink, LocalLink]] = []

    def cut(self, sender: str, receiver: str) -> None:
        """From now on, links from `sender` to `receiver` fail."""
        self._cut.add((sender, receiver))
        for dialed_by, to, *ends in self._links:
            if (dialed_by, to) == (sender, receiver):
                for end in ends:
                    end.break_off()
        self._links = [link for link in self._links if not link[2].broken]

    def swallow(self, sender: str, receiver: str) -> None:
        """From now on, data on links that `sender` dials, or has dialed, to `receiver` is lost without an error.

        Simulates a network that drops packets: neither side gets an error, and a new link never finishes its handshake.
        """
        self._swallowed.add((sender, receiver))

    def swallows(self, sender: str, receiver: str) -> bool:
        return (sender, receiver) in self._swallowed

    def isolate(self, name: str, others: Sequence[str]) -> None:
        """Cut the links between one member and all others, in both directions."""
        for other in others:
            self.cut(name, other)
            self.cut(other, name)

    def heal(self) -> None:
        self._cut.clear()
        self._swallowed.clear()

    def _open(self, options: TransportOptions) -> Transport:
        return _LocalTransport(self, options)

    async def connect(self, dialer: str, url: str, greeting: bytes) -> LocalLink:
        name = _name(url)
        listener = self._listening.get(name)
        if listener is None or (dialer, name) in self._cut:
            raise LinkError(f"{url} cannot be reached")
        to_there, from_here = trio.open_memory_channel[list[bytes]](LINK_BATCHES_MAX)
        to_here, from_there = trio.open_memory_channel[list[bytes]](LINK_BATCHES_MAX)
        here = LocalLink(url, greeting, to_there, from_there, lambda: self.swallows(dialer, name))
        there = LocalLink(f"local://{dialer}", greeting, to_here, from_here, lambda: self.swallows(dialer, name))
        try:
            await listener.send(there)
        except trio.BrokenResourceError as error:
            raise LinkError(f"{url} cannot be reached") from error
        self._links = [link for link in self._links if not link[2].broken]
        self._links.append((dialer, name, here, there))
        return here

    def listen(self, name: str) -> trio.MemoryReceiveChannel[LocalLink]:
        if name in self._listening:
            raise TransportError(f"local://{name} already has a listener: use a different name for each member")
        self._listening[name], receive = trio.open_memory_channel[LocalLink](math.inf)
        return receive

    def silence(self, name: str) -> None:
        channel = self._listening.pop(name, None)
        if channel is not None:
            channel.close()


class LocalLink:
    """See trimaran.hooks.transport.Link."""

    def __init__(
        self,
        remote: str,
        greeting: bytes,
        outgoing: trio.MemorySendChannel[list[bytes]],
        incoming: trio.MemoryReceiveChannel[list[bytes]],
        swallowed: Callable[[], bool] = lambda: False,
    ) -> None:
        self.remote = remote
        self.greeting = greeting
        self.proved: frozenset[int] | None = None
        self.broken = False
        self._lost = False
        self._outgoing = outgoing
        self._incoming = incoming
        self._swallowed = swallowed

    async def send(self, messages: Sequence[bytes]) -> None:
        if self.broken:
            await trio.lowlevel.checkpoint()
            raise LinkError(f"{self.remote}: the link was cut")
        if self._swallowed():
            await trio.lowlevel.checkpoint()
            self._lost = True
            return
        if self._lost:
            await trio.sleep_forever()  # data after lost data never arrives
        try:
            await self._outgoing.send(list(messages))
        except (trio.BrokenResourceError, trio.ClosedResourceError) as error:
            raise LinkError(f"{self.remote} has disconnected") from error

    async def receive(self) -> list[bytes]:
        try:
            while True:
                messages = await self._incoming.receive()
                if messages:
                    return messages
        except trio.EndOfChannel:
            if self.broken:
                raise LinkError(f"{self.remote}: the link was cut") from None
            return []
        except trio.ClosedResourceError as error:
            raise LinkError(f"{self.remote}: the link was cut") from error

    async def aclose(self) -> None:
        self._outgoing.close()
        self._incoming.close()
        self.broken = True
        await trio.lowlevel.cancel_shielded_checkpoint()

    def break_off(self) -> None:
        self.broken = True
        self._outgoing.close()
        self._incoming.close()


class _LocalTransport:
    def __init__(self, net: LocalNet, options: TransportOptions) -> None:
        self._net = net
        self.urls: Sequence[str] = list(options.listen_urls)
        self._names = [_name(url) for url in self.urls]
        self._incoming = [net.listen(name) for name in self._names]

    async def serve(self, handle: Callable[[Link], Awaitable[None]]) -> None:
        try:
            async with trio.open_nursery() as nursery:
                for channel in self._incoming:
                    nursery.start_soon(self._accept, channel, handle, nursery)
        finally:
            self.close()

    async def _accept(
        self,
        channel: trio.MemoryReceiveChannel[LocalLink],
        handle: Callable[[Link], Awaitable[None]],
        nursery: trio.Nursery,
    ) -> None:
        async for link in channel:
            nursery.start_soon(self._handle, link, handle)

    async def _handle(self, link: LocalLink, handle: Callable[[Link], Awaitable[None]]) -> None:
        try:
            await handle(link)
        except LinkError:
            pass  # the other side notices the end of the link
        finally:
            link.break_off()

    async def dial(self, url: str, greeting: bytes) -> Link:
        dialer = self._names[0] if self._names else ""
        return await self._net.connect(dialer, url, greeting)

    def close(self) -> None:
        for name in self._names:
            self._net.silence(name)
        for channel in self._incoming:
            channel.close()
        self._names = []


def _name(url: str) -> str:
    scheme, _, name = url.partition("://")
    if scheme != "local" or not name:
        raise TransportError(f"peer URL {url!r} does not belong to this transport; use local://NAME:1")
    return name.partition(":")[0]
