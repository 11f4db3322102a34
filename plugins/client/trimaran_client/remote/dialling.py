"""Connects to an endpoint: returns a non-blocking socket, after the TLS handshake if the endpoint uses TLS.

Knows nothing of HTTP/2. It is a plain socket and not a stream of the async library, so that each task can send its
output itself, and unread data stays in the operating system.
Source: RFC 8305 (several addresses are tried in turn, a quarter of a second apart; the first that connects is used).
"""

from __future__ import annotations

import os
import socket
import ssl
from collections.abc import Sequence
from contextlib import nullcontext, suppress
from typing import Any, Final

import anyio

from trimaran.disk.forks import release_in_children
from trimaran_client.remote.addresses import Address, look_up
from trimaran_client.remote.endpoint import ServerEndpoint, is_directory, request_socket
from trimaran_client.remote.failures import DialFailed, describe_error
from trimaran_client.system import SYSTEM
from trimaran_support.keepalive import enable_keepalive
from trimaran_support.socket_paths import socket_address
from trimaran_support.tls_files import TlsPipe

HANDSHAKE_READ_BYTES: Final = 16 * 1024
#: RFC 8305 section 8: Connection Attempt Delay.
ATTEMPT_DELAY_S: Final = 0.25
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
    sock = await _connect_any(addresses or await look_up(endpoint))
    try:
        if context is None:
            return sock, None
        tls = TlsPipe(context, endpoint.host)
        await _handshake(sock, tls)
    except OSError as error:
        sock.close()
        raise DialFailed(f"TLS handshake: {describe_error(error)}") from error
    except BaseException:
        sock.close()
        raise
    return sock, tls


async def _connect_to_directory(endpoint: ServerEndpoint) -> socket.socket:
    try:
        for checks_left in reversed(range(_SOCKET_CHECKS)):
            with suppress(FileNotFoundError, ConnectionRefusedError):
                return await _connect(socket.AF_UNIX, endpoint.path)
            if not (checks_left and request_socket(endpoint.url)):
                break
            await anyio.sleep(_SOCKET_CHECK_S)
    except NotADirectoryError as error:
        raise DialFailed("not a directory: for a configuration file, use its data-dir") from error
    except OSError as error:
        raise DialFailed(f"cannot reach or request its socket: {describe_error(error)}") from error
    raise DialFailed("no process has this directory open with open_store or `trimaran serve`")


async def _connect_any(addresses: Sequence[Address]) -> socket.socket:
    if len(addresses) == 1:
        try:
            return await _connect(*addresses[0])
        except OSError as error:
            raise DialFailed(describe_error(error)) from error
    return await _Race(addresses).run()


class _Race:
    """Tries several addresses. Each attempt starts when the one before has failed, or after a delay."""

    def __init__(self, addresses: Sequence[Address]) -> None:
        self._addresses = addresses
        self._winner: socket.socket | None = None
        self._reasons: list[str] = []

    async def run(self) -> socket.socket:
        try:
            async with anyio.create_task_group() as group:
                for address in self._addresses:
                    failed = anyio.Event()
                    group.start_soon(self._attempt, address, failed, group.cancel_scope)
                    with anyio.move_on_after(ATTEMPT_DELAY_S):
                        await failed.wait()
        except BaseException:
            if self._winner is not None:
                self._winner.close()
            raise
        if self._winner is None:
            raise DialFailed("; ".join(dict.fromkeys(self._reasons)))
        return self._winner

    async def _attempt(self, address: Address, failed: anyio.Event, scope: anyio.CancelScope) -> None:
        try:
            sock = await _connect(*address)
        except OSError as error:
            self._reasons.append(describe_error(error))
            failed.set()
            return
        if self._winner is None:
            self._winner = sock
            scope.cancel()
        else:
            sock.close()


async def _connect(family: int, address: Any) -> socket.socket:
    sock = SYSTEM.open_socket(family)
    release_in_children(sock)
    try:
        sock.setblocking(False)
        if family != socket.AF_UNIX:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            enable_keepalive(sock)
        try:
            with socket_address(address) if family == socket.AF_UNIX else nullcontext(address) as reachable:
                sock.connect(reachable)
        except BlockingIOError:
            await anyio.wait_writable(sock)
            if code := sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
                raise OSError(code, os.strerror(code)) from None
    except BaseException:
        sock.close()
        raise
    return sock


async def _handshake(sock: socket.socket, tls: TlsPipe) -> None:
    """Raises DialFailed, OSError. `tls` keeps data that arrives together with the end of the handshake."""
    while True:
        tls.shake_hands()
        if tls.failure is not None:
            with suppress(OSError):  # send the TLS alert, if the socket accepts it
                sock.send(tls.take_output())
            raise DialFailed(describe_error(tls.failure)) from tls.failure
        await _send_all(sock, tls.take_output())
        if tls.ready:
            break
        tls.feed(await _receive(sock))
    if tls.protocol != "h2":
        raise DialFailed(
            f"TLS: the server negotiated {tls.protocol or 'no protocol'} instead of h2 (ALPN): is it an etcd server?"
        )


async def _receive(sock: socket.socket) -> bytes:
    while True:
        await anyio.wait_readable(sock)
        try:
            data = sock.recv(HANDSHAKE_READ_BYTES)
        except BlockingIOError:
            continue
        if not data:
            raise DialFailed("TLS: the server closed the connection during the handshake")
        return data


async def _send_all(sock: socket.socket, data: bytes) -> None:
    while data:
        try:
            data = data[sock.send(data) :]
        except BlockingIOError:
            await anyio.wait_writable(sock)
