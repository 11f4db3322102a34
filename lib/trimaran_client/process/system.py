"""What the client takes from the operating system, besides its async library: clocks, randomness and sockets.

The simulator replaces the attributes of `SYSTEM` during a run, and otherwise runs the client unchanged. So the client
must not read the time, draw a random number or create a socket in any other way.
"""

from __future__ import annotations

import _socket
import itertools
import os
import random
import socket
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from trimaran import clock

#: A flag for `send`: a program may have restored the default action for SIGPIPE.
NO_SIGNAL: Final = getattr(socket, "MSG_NOSIGNAL", 0)


class SharedSocket(_socket.socket):
    """Closes with its last reference, so that no thread uses a descriptor that another has closed."""

    __del__ = _socket.socket.close  # not a Python function, which could swallow a KeyboardInterrupt

    def end(self) -> None:
        with suppress(OSError):  # it is no longer connected
            self.shutdown(socket.SHUT_RDWR)


# The wrappers below look their function up at each call, because libraries such as freezegun and gevent replace it.


def _unix_time_ns() -> int:
    return time.time_ns()


def _open_socket(family: int) -> socket.socket:
    return socket.socket(family, socket.SOCK_STREAM)


def _process_label() -> str:
    return f"{socket.gethostname()}:{os.getpid()}"


@dataclass
class System:
    """The defaults are the real ones. Any thread may use them."""

    monotonic: Callable[[], float] = clock.monotonic
    #: A monotonic clock that continues while the machine is suspended.
    boot_time: Callable[[], float] = clock.boot_time
    unix_time_ns: Callable[[], int] = _unix_time_ns
    #: This generator has no state, so forked processes do not repeat each other's numbers.
    random: random.Random = field(default_factory=random.SystemRandom)
    #: Numbers that this process has not used before.
    serial_numbers: Iterator[int] = field(default_factory=itertools.count)
    open_socket: Callable[[int], socket.socket] = _open_socket
    process_label: Callable[[], str] = _process_label

    def unix_time(self) -> float:
        return self.unix_time_ns() / 1e9


SYSTEM: Final = System()
