"""The image's health check: `python -m trimaran_cli.health_check` exits with 0 if the member's /health passes.

It asks on the Unix socket that `trimaran serve` opens if TRIMARAN_HEALTH_SOCKET is set. A health check cannot see the
member's flags, and has no password or certificate, so it cannot use the client port. It runs every few seconds, so it
is not a subcommand and imports little.
"""

from __future__ import annotations

import http.client
import os
import socket
import sys
from contextlib import closing
from typing import Final

SOCKET_VARIABLE: Final = "TRIMARAN_HEALTH_SOCKET"
#: The member gives up its test read after 7 s.
_TIMEOUT_S: Final = 10.0


def main() -> None:
    path = os.environ.get(SOCKET_VARIABLE)
    if not path:
        sys.exit(f"{SOCKET_VARIABLE} is not set")
    try:
        status, body = _get_health(path)
    except (OSError, http.client.HTTPException) as error:
        sys.exit(f"no response on {path} ({error}): the member is starting, or has logged health_socket_failed")
    if status != http.HTTPStatus.OK:
        sys.exit(body.strip())
    sys.stdout.write(f"{body}\n")


def _get_health(path: str) -> tuple[int, str]:
    with closing(http.client.HTTPConnection("localhost")) as connection:
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.settimeout(_TIMEOUT_S)
        connection.sock.connect(path)
        connection.request("GET", "/health")
        response = connection.getresponse()
        return response.status, response.read().decode(errors="replace")


if __name__ == "__main__":
    main()
