"""Gives the client the clocks, randomness and sockets of the simulated process in which it runs, and reads its log."""

from __future__ import annotations

import logging
import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import count
from random import Random
from typing import TYPE_CHECKING, Final, cast

import trio

from trimaran_client.system import SYSTEM, System
from trimaran_testing.sim.loop import SECOND_US
from trimaran_testing.sim.programs.sockets import SimulatedSocket
from trimaran_testing.sim.violation import unexpected_failure

if TYPE_CHECKING:
    from trimaran_testing.sim.world import World

#: Of the current process: its time of day in seconds, and how it creates a socket.
UNIX_TIME: Final[trio.lowlevel.RunVar[Callable[[], float]]] = trio.lowlevel.RunVar("simulated time of day")
OPEN_SOCKET: Final[trio.lowlevel.RunVar[Callable[[], SimulatedSocket]]] = trio.lowlevel.RunVar("simulated sockets")


@contextmanager
def simulated_environment(world: World) -> Iterator[None]:
    """No other thread may use a client meanwhile."""
    simulated = System(
        monotonic=trio.current_time,
        boot_time=trio.current_time,
        unix_time_ns=lambda: round(UNIX_TIME.get()() * SECOND_US) * 1_000,
        random=Random(f"client system {world.plan.seed}"),
        serial_numbers=count(),
        open_socket=lambda _family: cast(socket.socket, OPEN_SOCKET.get()()),
    )
    logger, log = logging.getLogger("trimaran.client"), _ClientLog(world)
    logger.addFilter(log)
    try:
        with client_system(simulated):
            yield
    finally:
        logger.removeFilter(log)


@contextmanager
def client_system(simulated: System) -> Iterator[None]:
    """Every client in this process uses `simulated` during the block."""
    real = dict(vars(SYSTEM))
    vars(SYSTEM).update(vars(simulated))
    try:
        yield
    finally:
        vars(SYSTEM).update(real)


class _ClientLog(logging.Filter):
    """Diverts the records to the trace. One with a traceback reports a bug."""

    def __init__(self, world: World) -> None:
        super().__init__()
        self._world = world

    def filter(self, record: logging.LogRecord) -> bool:
        self._world.trace("a client logs:", None, record.getMessage())
        if record.exc_info and record.exc_info[1] is not None:
            self._world.loop.fail(unexpected_failure(record.getMessage(), record.exc_info[1]))
        return False
