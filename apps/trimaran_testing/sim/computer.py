"""One computer with an embedded store, on virtual time: its program opens, closes and dies, and it sleeps and reboots.

Unlike a host of the simulated cluster, it runs the program's own `open_node` on real files, with the default plugins.
Its three clocks differ as real ones do:

                  monotonic   since boot   time of day
    `skip`        advances    advances     advances
    `sleep`                   advances     advances
    `reboot`                  restarts     advances
    `set_clock`                            jumps
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from random import Random
from typing import Any, Final, TypeVar

import trio
import trio.testing

from trimaran.runtime.base.system import SYSTEM, System
from trimaran.runtime.base.worker import Arrivals, Worker, result_of
from trimaran_client.process import system as client
from trimaran_host.embedded.trio_node import EmbeddedNode, open_node
from trimaran_testing.sim.programs.environment import client_system
from trimaran_testing.sim.system import EPOCH_S
from trimaran_testing.sim.trio_process import seeded_scheduling

T = TypeVar("T")

#: From power-on until a program can run.
_BOOT_S: Final = 20.0


class Computer(System):
    """A computer with simulated clocks. Use it only inside `run`, during which no other thread may use a client."""

    def __init__(self, data_dir: Path, seed: int = 0) -> None:
        self.data_dir = data_dir
        self._seed = seed
        self._clock = trio.testing.MockClock(autojump_threshold=0)
        self._not_running_s = self._clock_error_s = 0.0
        self._booted_at_s = -_BOOT_S
        self.boot_id = 1
        self.random = Random(seed)
        self.monotonic = self._clock.current_time
        self.boot_time = lambda: self.now_s - self._booted_at_s
        self.unix_time = lambda: EPOCH_S + self.now_s + self._clock_error_s
        self.stopwatch = float

    @property
    def now_s(self) -> float:
        """The true time, which no program can read."""
        return self._clock.current_time() + self._not_running_s

    def run(self, program: Callable[[], Awaitable[T]]) -> T:
        async def main() -> T:
            SYSTEM.set(self)
            return await program()

        system = client.System(self.monotonic, self.boot_time, lambda: int(self.unix_time() * 1e9), self.random)
        with client_system(system), seeded_scheduling(self._seed):
            return trio.run(main, clock=self._clock)

    @asynccontextmanager
    async def open(self, *, dies: bool = False, **settings: Any) -> AsyncIterator[EmbeddedNode]:
        """Open the store. With `dies`, the block ends without a clean stop: nothing more is logged or saved."""
        with trio.CancelScope() as process:
            async with open_node(data_dir=self.data_dir, **settings) as store:
                yield store
                if dies:
                    process.cancel()
                    await trio.lowlevel.checkpoint()

    def skip(self, seconds: float) -> None:
        """Time passes in one step. To an open store, that is a pause of its process."""
        self._clock.jump(seconds)

    def sleep(self, seconds: float) -> None:
        self._not_running_s += seconds

    def reboot(self, seconds: float) -> None:
        """Simulate a reboot that takes `seconds`. The store must be closed."""
        self._not_running_s += seconds
        self._booted_at_s = self.now_s - min(seconds, _BOOT_S)
        self.boot_id += 1

    def set_clock(self, by_s: float) -> None:
        self._clock_error_s += by_s

    def draw_absence(self, random: Random, seconds: float, *, is_open: bool) -> None:
        """Let this time pass without the program, in one of the possible ways."""
        random.choice([self.skip, self.sleep] if is_open else [self.skip, self.sleep, self.reboot])(seconds)

    def worker(self, purpose: str, label: str = "", arrivals: Arrivals | None = None) -> Worker:  # noqa: ARG002
        return _InstantJobs(arrivals or Arrivals())

    async def run_on_thread(self, job: Callable[[], T], limiter: trio.CapacityLimiter | None) -> T:  # noqa: ARG002
        await trio.lowlevel.checkpoint()
        return job()


class _InstantJobs(Worker):
    """Replaces a thread: the jobs run in order between the loop's tasks, and take no virtual time."""

    def __init__(self, arrivals: Arrivals) -> None:
        self._arrivals = arrivals
        self._token = trio.lowlevel.current_trio_token()

    def submit(self, job: Callable[[], T], done: Callable[[T | Exception], None], *, short: bool = False) -> None:  # noqa: ARG002
        self._token.run_sync_soon(lambda: self._arrivals.run(partial(done, result_of(job))))

    def stop(self) -> None:
        """Does nothing: there is no thread."""

    async def close(self) -> None:
        with trio.CancelScope(shield=True):
            await self.run(lambda: None)
