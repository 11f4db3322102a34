"""Connects to an endpoint: returns a non-blocking socket, after the TLS handshake if the endpoint uses TLS.

Knows nothing of HTTP/2. It is a plain socket and not a stream of the async library, so that each task can send its
output itself, and unread data stays in the operating system.
"""

from __future__ import annotations

import os
import socket
import ssl
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

import anyio

from trimaran.file_status import exists
from trimaran.platforms import AF_UNIX
from trimaran_client.life.tasks import Tasks
from trimaran_client.process.file_locks import is_locked
from trimaran_client.process.system import SYSTEM
from trimaran_client.remote.endpoint import ServerEndpoint, creation_advice, is_directory, request_socket
from trimaran_client.remote.tls_handshake import shake_hands
from trimaran_support.addresses import Address, look_up
from trimaran_support.connecting import connect, connect_any
from trimaran_support.dial_errors import DialFailed, describe_error
from trimaran_support.readiness import wait_ready
from trimaran_support.tls_files import TlsPipe

#: A server looks for a request for its socket four times a second.
_SOCKET_CHECKS: Final = 10
_SOCKET_CHECK_S: Final = 0.05


async def dial(
    endpoint: ServerEndpoint, context: ssl.SSLContext | None, addresses: Sequence[Address] = ()
) -> tuple[socket.socket, TlsPipe | None]:
    """Connect to the endpoint; the caller must close the socket. Raises DialFailed.

    Without `addresses`, they are looked up. Leaves nothing open if cancelled.
    """
    if is_directory(endpoint.url):
        return await _connect_to_directory(endpoint), None
    sock = await connect_any(addresses or await look_up(endpoint.place), SYSTEM.open_socket, Tasks)
    try:
        if context is None:
            return sock, None
        tls = TlsPipe(context, endpoint.host)
        await shake_hands(sock, tls, wait_ready)
    except OSError as error:
        sock.close()
        raise DialFailed(f"TLS handshake: {describe_error(error)}") from error
    except BaseException:
        sock.close()
        raise
    return sock, tls


def _has_store(endpoint: ServerEndpoint) -> bool:
    """Like `datadir.is_used`, which a client must not import, because it is server code. Raises OSError."""
    return exists(os.path.join(endpoint.url, "format"))


async def _connect_to_directory(endpoint: ServerEndpoint) -> socket.socket:
    try:
        for checks_left in reversed(range(_SOCKET_CHECKS)):
            with suppress(FileNotFoundError, ConnectionRefusedError):
                return await connect(AF_UNIX, endpoint.path, SYSTEM.open_socket)
            if not (checks_left and request_socket(endpoint.url)):
                break
            await anyio.sleep(_SOCKET_CHECK_S)
        if is_locked(Path(endpoint.path).with_name("host.lock")):  # macOS also refuses if the backlog is full
            raise DialFailed("its host is not accepting connections: it is busy, starting or stopping")
        has_store = _has_store(endpoint)
    except NotADirectoryError as error:
        raise DialFailed("not a directory: for a configuration file, use its data-dir") from error
    except OSError as error:
        raise DialFailed(f"cannot reach or request its socket: {describe_error(error)}") from error
    advice = "" if has_store else f", and it has no store: {creation_advice(endpoint.url)}"
    raise DialFailed(f"no process has this directory open with open_store or `trimaran serve`{advice}")
