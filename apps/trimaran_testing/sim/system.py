"""The operating system of a simulated node: threads that are events of the loop, seeded randomness, virtual time."""

from __future__ import annotations

import socket
import threading
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NoReturn, TypeVar

import trio

from trimaran.runtime.base.system import System
from trimaran.runtime.base.worker import Arrivals, Worker, result_of
from trimaran_testing.sim.loop import SECOND_US, between

if TYPE_CHECKING:
    from trimaran_testing.sim.host import Host

T = TypeVar("T")

EPOCH_S: Final = 1_700_000_000
#: The time of a job on a plugin's thread.
_THREAD_US: Final = (50, 3_000)


class SimulatedSystem(System):
    """Belongs to one life of a host."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self.random = host.random
        self.monotonic = host.clock.current_time
        self.boot_time = lambda: host.clock.current_time() + host.slept_s
        self.unix_time = lambda: EPOCH_S + host.world.loop.now_us / SECOND_US + host.wall_offset_s
        self.stopwatch = float

    def worker(self, purpose: str, label: str = "", arrivals: Arrivals | None = None) -> Worker:  # noqa: ARG002
        return self._host.worker(purpose, arrivals or Arrivals())

    async def run_on_thread(self, job: Callable[[], T], limiter: trio.CapacityLimiter | None) -> T:  # noqa: ARG002
        with self._host.process.until_killed():
            await trio.sleep(between(self.random, _THREAD_US) / SECOND_US)
        return job()

    def watchdog(self, purpose: str, watch: Callable[[], None]) -> None:
        """Does nothing: no virtual time passes while a task runs."""

    def pause(self, seconds: float, until: threading.Event) -> None:
        """Does nothing: every simulated job has waited before it runs."""

    def memory_bytes(self) -> int:
        return 1 << 32

    def free_bytes(self, path: object) -> int:  # noqa: ARG002
        return self._host.volume.free_bytes


class NoNames(trio.abc.HostnameResolver):
    """A simulated machine must not ask the real DNS."""

    async def getaddrinfo(self, *_args: Any, **_options: Any) -> NoReturn:
        raise socket.gaierror(socket.EAI_NONAME, "the simulator has no DNS")

    async def getnameinfo(self, *_args: Any, **_options: Any) -> NoReturn:
        await self.getaddrinfo()


class SimulatedJobs(Worker):
    """Replaces a thread: runs one job after another, each when the disk is ready.

    On a slow worker, time also passes between a job's effect and its result.
    """

    def __init__(self, host: Host, purpose: str, arrivals: Arrivals) -> None:
        self._host = host
        self._process = host.process
        self._guard = host.guard
        self._purpose = purpose
        self._arrivals = arrivals
        self._waiting: deque[tuple[Callable[[], Any], Callable[[Any], None]]] = deque()

    def submit(self, job: Callable[[], T], done: Callable[[T | Exception], None], *, short: bool = False) -> None:
        host = self._host
        if self._guard.crashed:
            return
        is_fast = not host.slowness_us(self._purpose) and self._purpose not in host.hung
        if short and host.world.weather.in_place and not self._waiting and is_fast:
            done(result_of(job))
            return
        self._waiting.append((job, done))
        if len(self._waiting) == 1:
            self._begin(job)

    def _begin(self, job: Callable[[], Any]) -> None:
        host = self._host
        slow_us = host.slowness_us(self._purpose)
        late_us = host.random.randrange(slow_us) if slow_us else 0
        delay_us = between(host.random, host.world.weather.disk_us) + slow_us - late_us
        host.world.loop.after(delay_us, self._process.enter, self._work, job, late_us)

    def _work(self, job: Callable[[], Any], late_us: int) -> None:
        if self._purpose in self._host.hung:
            self._host.after_hang.append(partial(self._process.enter, self._work, job, late_us))
            return
        result = result_of(job)
        if self._guard.crashed:
            return
        if late_us:
            self._host.world.loop.after(late_us, self._process.enter, self._finish, result)
        else:
            self._finish(result)

    def _finish(self, result: Any) -> None:
        _, done = self._waiting.popleft()
        if self._waiting:
            self._begin(self._waiting[0][0])
        self._arrivals.run(lambda: done(result))

    async def run(self, job: Callable[[], T]) -> T:
        with self._process.until_killed():
            return await super().run(job)
        return job()  # the cleanup of a killed process, which closes its files

    def stop(self) -> None:
        """Does nothing: there is no thread."""

    async def close(self) -> None:
        with trio.CancelScope(shield=True):
            await self.run(lambda: None)
