"""TCP keepalives, which keep an idle connection in the tables of NAT gateways and firewalls.

Source: Go's net.Dialer, whose defaults these are; tcp(7).
"""

from __future__ import annotations

import errno
import socket
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    import trio

_IDLE_S: Final = 15
#: macOS has another name for the first. A system without one uses its own default.
_OPTIONS: Final = {"TCP_KEEPIDLE": _IDLE_S, "TCP_KEEPALIVE": _IDLE_S, "TCP_KEEPINTVL": _IDLE_S, "TCP_KEEPCNT": 9}


def enable_keepalive(sock: socket.socket | trio.socket.SocketType) -> None:
    """A connection whose other end has vanished then fails after 150 s."""
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name, value in _OPTIONS.items():
        if hasattr(socket, name):
            try:
                sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
            except OSError as error:
                if error.errno != errno.ENOPROTOOPT:  # Python may know an option that the system does not
                    raise
