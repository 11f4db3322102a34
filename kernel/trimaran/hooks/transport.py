"""The peer transport plugin interface: links between the members of a cluster.

Start with `TransportPlugin`, which has an example, or with `trimaran plugin new transport NAME`.

A transport is chosen by the scheme of a peer URL. Its entry point has the scheme's name; `http://` is read as `tcp://`,
`https://` as `tls://` (see `canonical`). It listens, dials, authenticates the other side if it can, and transports
framed messages without looking into them. Everything runs on the node's trio thread, which no call may hold for 50 ms.

Most transports only define how a connection becomes secure: trimaran_support.sockets listens and dials over TCP, and
trimaran_support.framing makes a link from any stream of bytes. Neither is required.

Delivery is best effort: messages arrive complete, unaltered and in order, or the link breaks; Raft repeats lost ones.
Urgent messages get their own link, so a transport needs no priorities.

Errors. `open` raises `TransportError` for an address that it cannot serve. `dial`, `send` and `receive` raise
`LinkError` if the other side cannot be reached, is not the expected one, or has gone. A link must raise nothing else.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple, Protocol, runtime_checkable

from trimaran.failures import StartupError
from trimaran.hooks.log import Logger

#: Version of this interface. A plugin declares the version it was written for; any other is refused when it is loaded.
TRANSPORT_API_VERSION = 1

#: Maximum size of a greeting, so that an unknown client cannot use much memory.
GREETING_BYTES_MAX = 1024

#: etcd's schemes, and the transports that serve them.
ALIASES = {"http": "tcp", "https": "tls"}
#: The scheme of Unix domain sockets.
UNIX = "unix"


class TransportError(StartupError):
    """A transport cannot listen or dial with its settings. The text names the address, the reason and the next step."""


class LinkError(Exception):
    """A link could not be made, or has broken. The text names the other side and the reason, without secrets."""


class Link(Protocol):
    """One connection between two members. On each side, at most one task sends and one receives.

    Attributes:
        remote: the other side's address, for log messages.
        greeting: the greeting from `dial`; authenticated if the transport does that.
        proved: the other side has proved to be one of these members; None if the transport proves nothing. Empty for an
            accepted client that belongs to no member (yet).

    A link may also have `received_bytes`, which grows while a message arrives. Without it, a link counts as dead if one
    message takes longer than two election timeouts.
    """

    remote: str
    greeting: bytes
    proved: frozenset[int] | None

    async def send(self, messages: Sequence[bytes]) -> None:
        """Send messages in order, each of at most `message_bytes_max` bytes. If one is longer, none is sent and
        LinkError is raised.

        Returns once the transport has accepted all messages. Its buffer is bounded, so this waits for a slow reader. A
        checkpoint. Raises LinkError, also after an earlier cancelled call: then the link cannot be used any more.
        """
        ...

    async def receive(self) -> list[bytes]:
        """All messages that have arrived, at least one; an empty list if the other side has closed the link normally.

        A checkpoint; a cancelled call loses nothing. Raises LinkError if the link broke, or ended within a message.
        """
        ...

    async def aclose(self) -> None:
        """Close the link. Notifies the other side if that is possible without waiting. May be called twice."""
        ...


@runtime_checkable
class PromptLink(Protocol):
    """A link that can usually send without waiting. This saves a turn of the loop before the other side gets a message.

    Optional for transports.

    Attributes:
        owes: part of the accepted data is not sent yet, possibly because a `send` is in progress. `send` completes it,
            even when called without messages.
    """

    owes: bool

    def send_now(self, messages: Sequence[bytes]) -> bool:
        """Accept all messages or none. Returns whether it did. Never waits or raises: the next `send` reports an error."""
        ...


class KnownPeer(NamedTuple):
    """A member and one of its peer URLs. A member with several URLs appears several times."""

    member: int
    url: str


class Transport(Protocol):
    """A transport with its listeners open.

    Attributes:
        urls: the URLs it listens on, with the actual ports (and keys, if the scheme has them), so that other members
            can dial them unchanged.
    """

    urls: Sequence[str]

    async def serve(self, handle: Callable[[Link], Awaitable[None]]) -> None:
        """Accept until cancelled. Each link gets a task that runs `handle`, and is closed when that returns.

        The transport itself must handle invalid clients, failed handshakes and floods: limited, logged, ended within
        `handshake_s`, and without effect on other links.
        """
        ...

    async def dial(self, url: str, greeting: bytes) -> Link:
        """Connect to the member at `url`. Returns once the other side has answered the greeting, and has proved its
        identity if the transport does that. This answer is the transport's: the other side's kernel may still close the
        link.

        Raises LinkError within `handshake_s`. If the other side's log has more details, the text says so. A failed call
        leaves nothing open.
        """
        ...

    def close(self) -> None:
        """Close the listeners if they are still open: `serve` may never have run."""
        ...


@dataclass(frozen=True, slots=True)
class PeerTlsFiles:
    """Paths of PEM files for peer connections: etcd's `--peer-*` flags.

    `client_cert_auth` refuses members without a certificate signed by `trusted_ca_file`. `allowed_cn` and
    `allowed_hostname`, if not empty, further require that common name or DNS name. `crl_file` lists revoked
    certificates. `client_cert_file` and its key, if set, replace `cert_file` when this member dials.
    `skip_client_san_verification` accepts a trusted certificate from any address. `self_signed`: members use
    self-signed certificates, which only protects against reading the network traffic.
    """

    cert_file: str = ""
    key_file: str = ""
    trusted_ca_file: str = ""
    client_cert_auth: bool = False
    allowed_cn: str = ""
    allowed_hostname: str = ""
    crl_file: str = ""
    client_cert_file: str = ""
    client_key_file: str = ""
    skip_client_san_verification: bool = False
    self_signed: bool = False


@dataclass(frozen=True, slots=True)
class TransportOptions:
    """The kernel's settings for a transport. `options` is the plugin's own table, as an `options_type` object.

    `listen_urls` are the `--listen-peer-urls` with this transport's scheme; empty for a member that only dials.
    `own_urls` are the URLs of this scheme that the others use for this member, if already known; a transport may check
    that they fit its keys. `known` returns the current members at each call, so that every handshake uses the current
    membership. `page` returns the response to an HTTP client for a path on a peer port, to be sent as JSON; None for an
    unknown path.
    """

    listen_urls: Sequence[str]
    data_dir: Path
    log: Logger
    known: Callable[[], Iterable[KnownPeer]]
    tls: PeerTlsFiles = PeerTlsFiles()
    message_bytes_max: int = 64 * 1024 * 1024
    handshake_s: float = 5.0
    options: Any = None
    own_urls: Sequence[str] = ()
    page: Callable[[str], Any] = lambda _path: None


@dataclass(frozen=True, slots=True)
class PeerKeys:
    """For transports whose members have keys in files: used by `trimaran keygen` and `trimaran key`.

    `file_name` is the default key file in the data directory. `make` writes a new secret key to a file that must not
    exist (mode 0600) and returns the public key; `read` returns the public key of a file; `url` makes a peer URL from a
    public key, host and port. The first two raise TransportError.
    """

    file_name: str
    make: Callable[[Path], str]
    read: Callable[[Path], str]
    url: Callable[[str, str], str]


@dataclass(frozen=True, slots=True)
class TransportPlugin:
    """What the hook `trimaran_transport` returns: a scheme for peer URLs, and the function that opens its Transport.

    This one serves `lan://` URLs over plain TCP:

    >>> from trimaran.hooks import hookimpl
    >>> from trimaran.hooks.transport import TransportPlugin
    >>> from trimaran_support.framing import StreamLink
    >>> from trimaran_support.sockets import SocketTransport
    >>> def open_lan(options):
    ...     async def dialed(stream, url, greeting):
    ...         link = StreamLink(stream, url, options.message_bytes_max)
    ...         await link.greet(greeting)
    ...         return link
    ...     async def accepted(stream, remote):  # raise LinkError here to refuse a peer
    ...         link = StreamLink(stream, remote, options.message_bytes_max)
    ...         await link.welcome()
    ...         return link
    ...     return SocketTransport(options, "lan", dialed=dialed, accepted=accepted)
    >>> @hookimpl
    ... def trimaran_transport():
    ...     return TransportPlugin("lan", "plain TCP", open_lan)
    >>> settings = {"transports": [trimaran_transport()], "listen_peer_urls": "lan://127.0.0.1:0"}
    >>> trimaran.open_node_blocking(data_dir="data", **settings).close()

    Attributes:
        name: the scheme of its URLs. `summary` is its line in `trimaran plugins`.
        open: takes TransportOptions, binds the listeners, and returns immediately, also where a killed
            process has left its address behind. `serve` then accepts on them. It raises TransportError
            if it cannot listen.
        options_type: a dataclass with the plugin's options, which arrive as `options.options`. By
            default, it has none.
        keys: for a transport whose members have key files, what `trimaran keygen` needs. By default,
            None.
    """

    name: str
    summary: str
    open: Callable[[TransportOptions], Transport]
    options_type: type | None = None
    keys: PeerKeys | None = None
    api_version: int = field(default=TRANSPORT_API_VERSION)


def canonical(url: str) -> str:
    """A peer URL with the scheme of its transport. Transports always get this form.

    etcd's tools only allow the schemes http and https. So such a URL with a key before the @ is read as nacl://, the
    transport that has keys there.
    """
    scheme, colon, rest = url.partition("://")
    if not colon or scheme not in ALIASES:
        return url
    return f"{'nacl' if '@' in rest else ALIASES[scheme]}://{rest}"


def scheme_of(url: str) -> str:
    """The transport's name for a peer URL, with aliases resolved; "" if it has no scheme."""
    scheme, colon, _ = canonical(url).partition("://")
    return scheme if colon else ""
