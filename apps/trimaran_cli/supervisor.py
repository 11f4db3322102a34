"""Notifies the service manager that this member is ready, is stopping, or still has a running event loop.

Sends datagrams to the socket in the variable NOTIFY_SOCKET. Nothing here waits, and errors do not affect the member: if
the supervisor does not listen, this is only logged.
Source: systemd's sd_notify(3), sd_watchdog_enabled(3).
"""

from __future__ import annotations

import os
import socket
from collections.abc import Mapping

import trio

from trimaran.hooks.log import Logger


class Supervisor:
    """Does nothing if `environment` has no socket."""

    def __init__(self, environment: Mapping[str, str], log: Logger) -> None:
        address = environment.get("NOTIFY_SOCKET", "")
        # "@" stands for the zero byte at the start of an address in Linux's abstract namespace.
        self._address = "\0" + address[1:] if address.startswith("@") else address
        self._log = log
        self.watchdog_s = _watchdog_s(environment) if address else None

    def ready(self, status: str) -> None:
        self._notify(f"READY=1\nSTATUS={status}")

    def stopping(self) -> None:
        self._notify("STOPPING=1")

    async def pat(self) -> None:
        """Report that the loop runs, twice within the supervisor's time limit.

        Runs forever, or returns if the watchdog is off.
        """
        while self.watchdog_s is not None:
            self._notify("WATCHDOG=1")
            await trio.sleep(self.watchdog_s / 2)

    def _notify(self, message: str) -> None:
        if not self._address:
            return
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
                sender.setblocking(False)
                sender.connect(self._address)
                sender.send(message.encode())
        except OSError as error:
            self._log.warning("supervisor_not_told", message=message, reason=str(error))


def _watchdog_s(environment: Mapping[str, str]) -> float | None:
    """None if no reports are expected, or if they are expected from another process."""
    if environment.get("WATCHDOG_PID", str(os.getpid())) != str(os.getpid()):
        return None
    text = environment.get("WATCHDOG_USEC", "")
    return int(text) / 1e6 if text.isascii() and text.isdigit() and int(text) else None
