"""Opens a ThreadConnection to any endpoint, if that works immediately. Otherwise dialling.py finds out why not."""

from __future__ import annotations

import socket
import threading
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, cast

from trimaran.clock import monotonic
from trimaran.platforms import AF_UNIX, select
from trimaran_client.process.system import SharedSocket
from trimaran_client.process.without_loop import NeedsLoop, complete_here
from trimaran_client.remote.endpoint import GUEST_LOCK, ServerEndpoint, is_directory
from trimaran_client.remote.settings import ChannelSettings
from trimaran_client.remote.thread_connection import ThreadConnection
from trimaran_support.socket_paths import socket_address

if TYPE_CHECKING:
    import ssl

    from trimaran_support.tls_files import TlsPipe

#: The longest wait for a lookup or for one round trip. An event loop can then try all endpoints at once.
PATIENCE_S = 0.5
_LITERAL: Final = socket.AI_NUMERICHOST


def dial_here(endpoint: ServerEndpoint, settings: ChannelSettings) -> ThreadConnection | None:
    """None if the endpoint refuses connections. Raises NeedsLoop for a delay, and for any other problem."""
    patience_s = min(PATIENCE_S, settings.dial_timeout_s)
    try:
        context = settings.tls_context(endpoint)
        if (sock := _connect(endpoint, patience_s)) is None:
            return None
        tls = None if context is None else _secure(sock, context, endpoint.host, patience_s)
        connection = ThreadConnection(sock, endpoint, settings, tls)
        if not connection.shake_hands(monotonic() + patience_s) or _may_exit_any_time(endpoint):
            raise NeedsLoop
    except (OSError, ValueError) as error:
        raise NeedsLoop from error
    return connection


def _may_exit_any_time(endpoint: ServerEndpoint) -> bool:
    """A host that another command has started waits only for the commands that have registered as its guests."""
    if not is_directory(endpoint.url):
        return False
    from trimaran_client.process.file_locks import is_locked

    return is_locked(Path(endpoint.url, GUEST_LOCK))


def _connect(endpoint: ServerEndpoint, patience_s: float) -> SharedSocket | None:
    """Raises OSError."""
    if endpoint.path:
        with socket_address(endpoint.path) as path:
            return _connect_to(AF_UNIX, path, patience_s)
    for family, *_, address in _look_up(endpoint, patience_s):
        if sock := _connect_to(family, address, patience_s):
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            return sock
    return None


def _connect_to(family: int, address: Any, patience_s: float) -> SharedSocket | None:
    sock = SharedSocket(family)
    sock.settimeout(patience_s)
    try:
        sock.connect(address)
    except ConnectionRefusedError:
        return None
    sock.setblocking(False)
    return sock


def _look_up(endpoint: ServerEndpoint, patience_s: float) -> list[Any]:
    """A lookup cannot be given a time limit, so it runs in a thread that may be left behind."""
    found: list[Any] = []

    def ask(flags: int) -> None:
        with suppress(OSError):  # the event loop's own lookup reports it
            found.extend(socket.getaddrinfo(endpoint.host.encode(), endpoint.port, 0, socket.SOCK_STREAM, 0, flags))

    ask(_LITERAL)
    if not found:
        thread = threading.Thread(target=ask, args=(0,), daemon=True)
        thread.start()
        thread.join(patience_s)
    if not found:
        raise NeedsLoop
    return found


def _secure(sock: SharedSocket, context: ssl.SSLContext, host: str, patience_s: float) -> TlsPipe:
    """Raises OSError, NeedsLoop."""
    from trimaran_client.remote.tls_handshake import shake_hands  # these import `ssl`
    from trimaran_support.dial_errors import DialFailed
    from trimaran_support.tls_files import TlsPipe

    async def wait_ready(sock: socket.socket, /, *, is_write: bool) -> None:
        poll = select.poll()
        poll.register(sock, select.POLLOUT if is_write else select.POLLIN)
        if not poll.poll(1000 * patience_s):
            raise NeedsLoop

    tls = TlsPipe(context, host)
    try:
        complete_here(shake_hands(cast(socket.socket, sock), tls, wait_ready))
    except DialFailed as error:
        raise NeedsLoop from error
    return tls
