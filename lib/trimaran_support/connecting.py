"""Connects a non-blocking socket, for members and clients. Leaves nothing open if it is cancelled.

Source: RFC 8305 (several addresses are tried in turn, a quarter of a second apart; the first that connects is used).
"""

from __future__ import annotations

import errno
import socket
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from typing import Any, Final

import anyio

from trimaran.disk.forks import release_in_children
from trimaran.platforms import AF_UNIX, socket_error_text
from trimaran_support.addresses import Address
from trimaran_support.dial_errors import DialFailed, describe_error
from trimaran_support.keepalive import enable_keepalive
from trimaran_support.readiness import wait_ready
from trimaran_support.socket_paths import socket_address

#: RFC 8305 section 8: Connection Attempt Delay.
ATTEMPT_DELAY_S: Final = 0.25
#: Takes the address family.
OpenSocket = Callable[[int], socket.socket]


async def connect_any(
    addresses: Sequence[Address],
    open_socket: OpenSocket = socket.socket,
    task_group: Callable[[], AbstractAsyncContextManager[Any]] = anyio.create_task_group,
) -> socket.socket:
    """Connect to the first address that accepts, running concurrent attempts in `task_group()`. Raises DialFailed."""
    if len(addresses) == 1:
        try:
            return await connect(*addresses[0], open_socket)
        except OSError as error:
            raise DialFailed(describe_error(error)) from error
    return await _Race(addresses, open_socket).run(task_group())


class _Race:
    """Tries several addresses. Each attempt starts when the one before has failed, or after a delay."""

    def __init__(self, addresses: Sequence[Address], open_socket: OpenSocket) -> None:
        self._open_socket = open_socket
        self._addresses = addresses
        self._winner: socket.socket | None = None
        self._reasons: list[str] = []

    async def run(self, task_group: AbstractAsyncContextManager[Any]) -> socket.socket:
        failures = [anyio.Event() for _ in self._addresses]
        try:
            with anyio.CancelScope() as scope:
                async with task_group as group:
                    for address, failed in zip(self._addresses, failures, strict=True):
                        group.start_soon(self._attempt, address, failed, scope)
                        with anyio.move_on_after(ATTEMPT_DELAY_S):
                            await failed.wait()
                    for failed in failures:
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
            sock = await connect(*address, self._open_socket)
        except OSError as error:
            self._reasons.append(describe_error(error))
            failed.set()
            return
        if self._winner is None:
            self._winner = sock
            scope.cancel()
        else:
            sock.close()


async def connect(family: int, address: Any, open_socket: OpenSocket) -> socket.socket:
    """Raises OSError."""
    sock = open_socket(family)
    release_in_children(sock)
    try:
        sock.setblocking(False)
        if family != AF_UNIX:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            enable_keepalive(sock)
        try:
            with socket_address(address) if family == AF_UNIX else nullcontext(address) as reachable:
                sock.connect(reachable)
        except BlockingIOError as error:
            if family == AF_UNIX and error.errno == errno.EAGAIN:  # unlike after EINPROGRESS, the attempt has ended
                raise OSError(errno.EAGAIN, "the server is busy: its listen backlog is full") from None
            await wait_ready(sock, is_write=True)
            if code := sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
                raise OSError(code, socket_error_text(code)) from None
    except BaseException:
        sock.close()
        raise
    return sock
