"""Consecutive ports for the `cluster` commands."""

import socket

from tests.servers import free_port


def free_ports(count: int) -> int:
    """The first port of a range of ports that were free a moment ago."""
    while True:
        first = free_port()
        try:
            for port in range(first, first + count):
                with socket.socket() as probe:
                    probe.bind(("127.0.0.1", port))
        except OSError:
            continue
        return first
