"""Closes the open links of a peer whose key or certificate has been revoked, even if they are idle."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import trio

from trimaran.hooks.log import Logger
from trimaran.hooks.transport import LinkError

#: How often open connections are compared with a revocation list.
CHECK_INTERVAL_S: Final = 1.0


class RevocableLinks:
    """The sockets of a transport's links. Pass `watch` to SocketTransport as its `task`."""

    def __init__(self, log: Logger) -> None:
        self._log = log
        self._open: list[tuple[trio.socket.SocketType, str, Callable[[], str]]] = []

    def add(self, stream: trio.SocketStream, remote: str, refusal: Callable[[], str]) -> None:
        """`refusal` returns why the peer is revoked, or "". Raises LinkError if it already is."""
        if reason := refusal():
            raise LinkError(f"{remote}: {reason}")
        self._forget_closed()
        self._open.append((stream.socket, remote, refusal))

    async def watch(self) -> None:
        """Runs until cancelled."""
        while True:
            await trio.sleep(CHECK_INTERVAL_S)
            self._forget_closed()
            for sock, remote, refusal in self._open:
                if reason := refusal():
                    self._log.warning("peer_revoked", remote=remote, reason=reason)
                    sock.close()

    def _forget_closed(self) -> None:
        self._open = [each for each in self._open if each[0].fileno() >= 0]
