"""Links over plain TCP or a Unix socket, without encryption or authentication."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

import trio

from trimaran.hooks.transport import Link, Transport, TransportOptions
from trimaran_support.framing import StreamLink
from trimaran_support.sockets import SocketTransport


@dataclass(frozen=True, slots=True)
class TcpOptions:
    """Links over TCP or Unix sockets.

    Attributes:
        directory: where a relative path in a `unix://` peer URL starts. Defaults to the working directory.
    """

    directory: Annotated[str, Path] = ""


def open_tcp(options: TransportOptions) -> Transport:
    async def dialed(stream: trio.SocketStream, url: str, greeting: bytes) -> Link:
        link = StreamLink(stream, url, options.message_bytes_max)
        await link.greet(greeting)
        return link

    async def accepted(stream: trio.SocketStream, remote: str) -> Link:
        link = StreamLink(stream, remote, options.message_bytes_max)
        await link.welcome(options.page)
        return link

    directory = options.options.directory if isinstance(options.options, TcpOptions) else ""
    return SocketTransport(options, "tcp", dialed=dialed, accepted=accepted, directory=directory)
