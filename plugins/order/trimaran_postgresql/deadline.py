"""Ends a call that the server does not respond to, by shutting down the socket of its connection.

That wakes a thread that is blocked in libpq as well as an event loop that waits for the socket. TCP keepalives are not
enough: the kernel of a frozen server still acknowledges them.
"""

from __future__ import annotations

import os
import socket
from contextlib import suppress
from math import inf
from threading import Event, Lock, Thread
from typing import Final

from trimaran.clock import monotonic
from trimaran.disk.forks import release_in_children

#: How long the server may take to respond, in seconds. Longer than the lock timeout in the schema's procedures, whose
#: errors name the cause.
TIMEOUT_S: Final = 10.0


class Deadline:
    """Watches one connection from a dedicated thread. Starting and stopping costs no system call and wakes no thread.

    Attributes:
        missed_s: the time limit that was exceeded; 0 as long as none was.
    """

    def __init__(self, descriptor: int) -> None:
        # A duplicate, because libpq closes its descriptor after an error, and the number may then be reused.
        self._socket = socket.socket(fileno=os.dup(descriptor))
        self._descriptor = descriptor
        release_in_children(self._socket)
        release_in_children(self)  # or a child would keep the session and its locks when this process dies
        self._socket_lock = Lock()
        self._closed = Event()
        self._timeout_s = TIMEOUT_S
        self._due = (inf, 0.0)
        self.missed_s = 0.0
        self._thread = Thread(target=self._watch, name="trimaran-postgresql-deadline", daemon=True)
        self._thread.start()

    def fileno(self) -> int:
        """The connection's own descriptor; -1 once libpq has closed it."""
        try:
            return self._descriptor if os.path.sameopenfile(self._descriptor, self._socket.fileno()) else -1
        except OSError:
            return -1

    def start(self, at_least_s: float = 0.0) -> None:
        """Expect a response within TIMEOUT_S from now, or within `at_least_s` if that is longer."""
        limit_s = max(self._timeout_s, at_least_s)
        self._due = (monotonic() + limit_s, limit_s)

    def stop(self) -> None:
        self._due = (inf, 0.0)

    def _watch(self) -> None:
        # A deadline that starts during a sleep cannot be due before that sleep ends.
        while not self._closed.wait(min(self._timeout_s, self._due[0] - monotonic())):
            due, limit_s = self._due
            if due <= monotonic():
                self.missed_s = limit_s
                self.interrupt()
                return

    def interrupt(self) -> None:
        """Make the call in progress fail, and all later ones. May be called on any thread."""
        with self._socket_lock, suppress(OSError):  # already disconnected or closed
            self._socket.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        self._closed.set()
        with self._socket_lock:
            self._socket.close()
        self._thread.join()
