"""The settings of a connection to an endpoint, and what is made from them."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from trimaran_client.remote.certificates import CertificateFiles
from trimaran_client.remote.endpoint import ServerEndpoint
from trimaran_client.remote.grpc import CONTENT_TYPE, Head, parse_head
from trimaran_h2.client import ClientConnection, ClientLimits
from trimaran_h2.connection import MIB
from trimaran_h2.requests import RequestEncoder

if TYPE_CHECKING:
    import ssl

#: Servers close a connection that is pinged more often than every 5 s while they have nothing to send. etcd's tools
#: default to 2 s, and rely on their gRPC library to raise that.
KEEPALIVE_S_MIN = 6.0


@dataclass(frozen=True, slots=True)
class ChannelSettings:
    """Settings for the connection to an endpoint.

    With `tls` None, an https endpoint uses `certificates`; a given context is changed to offer h2. `gzip` compresses
    unary requests, but not streams, whose messages are short. The server decides about its responses. PINGs are sent
    only during calls, or just before one. etcd's servers close a connection with more than one PING in 5 s. After that
    has happened, the next connection sends them half as often.
    """

    tls: ssl.SSLContext | None = None
    dial_timeout_s: float = 5.0
    keepalive_interval_s: float = KEEPALIVE_S_MIN
    keepalive_timeout_s: float = 4.0
    send_bytes_max: int = 2 * MIB
    receive_bytes_max: int = 2**31 - 1
    gzip: bool = False
    user_agent: str = "trimaran"
    certificates: CertificateFiles = field(default_factory=CertificateFiles)
    #: Whether no endpoint on the network may be plain HTTP.
    requires_tls: bool = False
    #: Waits until the server has started, which `dial_timeout_s` does not limit. Raises DialFailed.
    before_dial: Callable[[ServerEndpoint], Awaitable[None]] | None = None
    #: Called when a server has responded, before any call is sent to it. It may raise DialFailed.
    after_dial: Callable[[ServerEndpoint], None] | None = None

    def __post_init__(self) -> None:
        names = ("dial_timeout_s", "keepalive_interval_s", "keepalive_timeout_s", "send_bytes_max", "receive_bytes_max")
        for name in names:
            if getattr(self, name) <= 0:
                raise ValueError(f"{name} must be positive, got {getattr(self, name)}")

    def tls_context(self, endpoint: ServerEndpoint) -> ssl.SSLContext | None:
        """None for an endpoint without TLS. Raises ValueError if the certificate files cannot be used."""
        if not endpoint.secure:
            return None
        context = self.tls or self.certificates.context()
        context.set_alpn_protocols(["h2"])
        return context

    def new_connection(
        self, endpoint: ServerEndpoint, on_output: Callable[[], None], now: float
    ) -> ClientConnection[Head]:
        fields = (
            (b"te", b"trailers"),
            (b"content-type", CONTENT_TYPE.encode()),
            (b"user-agent", self.user_agent.encode("ascii")),
            (b"grpc-accept-encoding", b"gzip"),
        )
        encoder = RequestEncoder("https" if endpoint.secure else "http", endpoint.authority, fields)
        return ClientConnection(ClientLimits(), encoder, parse_head, on_output, now)
