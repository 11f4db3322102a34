"""Gives the client the clocks, randomness and sockets of the simulated process in which it runs, and reads its log."""

from __future__ import annotations

import logging
import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import count
from random import Random
from typing import TYPE_CHECKING, Any, cast
from unittest.mock import patch

import trio

from trimaran_client.process.system import SYSTEM, System
from trimaran_support import addresses
from trimaran_testing.sim.aio.ordering import ordered_cancellation
from trimaran_testing.sim.loop import SECOND_US
from trimaran_testing.sim.process import Process
from trimaran_testing.sim.programs.route import Route
from trimaran_testing.sim.programs.sockets import SimulatedSocket
from trimaran_testing.sim.programs.tasks import in_asyncio
from trimaran_testing.sim.violation import unexpected_failure

if TYPE_CHECKING:
    from trimaran_testing.sim.world import World


class Environment:
    """By process: its time of day in seconds, and the route of its sockets."""

    def __init__(self) -> None:
        self.unix_times: dict[Process, Callable[[], float]] = {}
        self.routes: dict[Process, Route] = {}

    def monotonic(self) -> float:
        return Process.current().time()

    def unix_time_ns(self) -> int:
        return round(self.unix_times[Process.current()]() * SECOND_US) * 1_000

    def open_socket(self, _family: int) -> socket.socket:
        process = Process.current()
        return cast(socket.socket, SimulatedSocket(process, self.routes[process]))

    async def look_up(self, host: str, port: int) -> list[Any]:
        if in_asyncio():
            return await self.routes[Process.current()].getaddrinfo(host.encode(), port)
        return await trio.socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)


@contextmanager
def simulated_environment(world: World, environment: Environment) -> Iterator[None]:
    """No other thread may use a client meanwhile."""
    simulated = System(
        monotonic=environment.monotonic,
        boot_time=environment.monotonic,
        unix_time_ns=environment.unix_time_ns,
        random=Random(f"client system {world.plan.seed}"),
        serial_numbers=count(),
        open_socket=environment.open_socket,
        process_label=lambda: "simulated",
    )
    logger, log = logging.getLogger("trimaran.client"), _ClientLog(world)
    logger.addFilter(log)
    try:
        # Under asyncio, the real lookup needs a thread.
        with (
            client_system(simulated),
            ordered_cancellation(),
            patch.object(addresses, "_getaddrinfo", environment.look_up),
        ):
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
