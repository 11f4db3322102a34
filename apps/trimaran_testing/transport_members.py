"""What a transport's author passes to the contract tests: two members that accept each other, and plain connections.

Independent of the tests, which use plain connections to imitate non-members and broken networks.
"""

from __future__ import annotations

import socket
from typing import Any, NamedTuple, Protocol
from urllib.parse import urlsplit

import trio

from trimaran.hooks.transport import TransportOptions, TransportPlugin


class Streams(Protocol):
    """Plain byte streams for the transport's URLs."""

    async def connect(self, url: str) -> trio.abc.Stream:
        """Connect to the listener at `url`."""
        ...

    async def listen(self, like: str) -> tuple[trio.abc.Listener[Any], str]:
        """Listen for one connection; returns the URL for it: `like` with another address."""
        ...

    def nowhere(self, like: str) -> list[str]:
        """URLs without a listener: an unused address, a host that does not exist, and an invalid URL."""
        ...


class TcpStreams:
    """For URLs that end with a host and a port."""

    async def connect(self, url: str) -> trio.abc.Stream:
        parts = urlsplit(url)
        return await trio.open_tcp_stream(parts.hostname or "", parts.port or 0)

    async def listen(self, like: str) -> tuple[trio.abc.Listener[Any], str]:
        listener = (await trio.open_tcp_listeners(0, host="127.0.0.1"))[0]
        return listener, _moved(like, listener.socket.getsockname()[1])

    def nowhere(self, like: str) -> list[str]:
        with socket.socket() as free:
            free.bind(("127.0.0.1", 0))
            port = free.getsockname()[1]
        user, _, _ = like.rpartition("@")
        scheme = f"{user}@" if user else f"{like.partition('://')[0]}://"
        return [
            _moved(like, port),
            f"{scheme}no-such-host.invalid:2380",
            f"{scheme}{'a' * 70}.invalid:2380",
            f"{scheme}127.0.0.1:port",
            f"{scheme}",
        ]


def _moved(url: str, port: int) -> str:
    return f"{url.rpartition(':')[0]}:{port}"


class Members(NamedTuple):
    """A transport, and the options for members 1 and 2 of a cluster.

    They accept each other; each has one URL to listen on. Each one's `known` lists both members' URLs. Tests open the
    transports, change `message_bytes_max` and `handshake_s`, and dial the URLs in `Transport.urls`. If the URLs do not
    have a host and a port, `streams` is required.
    """

    plugin: TransportPlugin
    first: TransportOptions
    second: TransportOptions
    streams: Streams = TcpStreams()
