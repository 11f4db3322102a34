"""The client's side of a TLS handshake, on a non-blocking socket."""

from __future__ import annotations

import socket
from collections.abc import Awaitable
from contextlib import suppress
from typing import Protocol

from trimaran_support.dial_errors import DialFailed, describe_error
from trimaran_support.tls_files import RECORD_BYTES_MAX, TlsPipe


class WaitReady(Protocol):
    def __call__(self, sock: socket.socket, /, *, is_write: bool) -> Awaitable[None]: ...


async def shake_hands(sock: socket.socket, tls: TlsPipe, wait_ready: WaitReady) -> None:
    """Run the TLS handshake. `tls` keeps data that arrives together with its end. Raises DialFailed, OSError."""
    while True:
        tls.shake_hands()
        if tls.failure is not None:
            with suppress(OSError):  # send the TLS alert, if the socket accepts it
                sock.send(tls.take_output())
            raise DialFailed(describe_error(tls.failure)) from tls.failure
        await _send_all(sock, tls.take_output(), wait_ready)
        if tls.ready:
            break
        tls.feed(await _receive(sock, wait_ready))
    if tls.protocol != "h2":
        raise DialFailed(
            f"TLS: the server negotiated {tls.protocol or 'no protocol'} instead of h2 (ALPN): is it an etcd server?"
        )


async def _receive(sock: socket.socket, wait_ready: WaitReady) -> bytes:
    while True:
        await wait_ready(sock, is_write=False)
        try:
            data = sock.recv(RECORD_BYTES_MAX)
        except BlockingIOError:
            continue
        if not data:
            raise DialFailed("TLS: the server closed the connection during the handshake")
        return data


async def _send_all(sock: socket.socket, data: bytes, wait_ready: WaitReady) -> None:
    while data:
        try:
            data = data[sock.send(data) :]
        except BlockingIOError:
            await wait_ready(sock, is_write=True)
