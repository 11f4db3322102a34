"""Names the clients of a Unix socket, which have no address of their own."""

from __future__ import annotations

import socket
import struct
import sys
from contextlib import suppress

from trimaran.api.call import ConnectionAddress


class UnixAddress(ConnectionAddress):
    """Limits and plugins use the text, which is the socket's: a new process must not get a new allowance."""

    label: str


def process_label(accepted: socket.socket, number: int) -> str:
    """Such as "pid-4711:3": the process takes the place of a host, and the connection's number that of a port."""
    return f"pid-{_process_id(accepted) or 'unknown'}:{number}"


def _process_id(accepted: socket.socket) -> int:
    """0 if it is not visible, as from another container."""
    with suppress(OSError):
        if sys.platform == "linux":
            return int(struct.unpack("3i", accepted.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))[0])
        if sys.platform == "darwin":
            return accepted.getsockopt(0, 2)  # SOL_LOCAL, LOCAL_PEERPID
    return 0
