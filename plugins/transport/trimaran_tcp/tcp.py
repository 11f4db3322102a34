"""Links over plain TCP or a Unix socket, without encryption or authentication."""

from __future__ import annotations

import trio

from trimaran.hooks.transport import Link, Transport, TransportOptions
from trimaran_support.framing import StreamLink
from trimaran_support.sockets import SocketTransport


def open_tcp(options: TransportOptions) -> Transport:
    async def dialed(stream: trio.SocketStream, url: str, greeting: bytes) -> Link:
        link = StreamLink(stream, url, options.message_bytes_max)
        await link.greet(greeting)
        return link

    async def accepted(stream: trio.SocketStream, remote: str) -> Link:
        link = StreamLink(stream, remote, options.message_bytes_max)
        await link.welcome(options.page)
        return link

    return SocketTransport(options, "tcp", dialed=dialed, accepted=accepted)
