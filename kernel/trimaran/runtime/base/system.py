"""What a replica takes from the operating system, besides trio's clock and its plugins: threads, time, randomness
and the amounts of memory and free disk space.

Like the clock, the system belongs to a trio run. The simulator gives each run its own, and otherwise runs the node
unchanged. So the kernel must not start a thread, read the time or draw a random number in any other way.
"""

from __future__ import annotations

import random
import socket
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final, TypeVar
from zlib import crc32

import trio

from trimaran.clock import boot_time, monotonic
from trimaran.disk.space import free_bytes
from trimaran.runtime.base.memory import memory_bytes
from trimaran.runtime.base.worker import Arrivals, Worker
from trimaran.state.deadline import BOOT_ID_MAX

T = TypeVar("T")
_BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")


def _boot_id() -> int:
    try:
        name = _BOOT_ID.read_bytes()
    except OSError:  # not Linux: use the host name, which is enough to distinguish machines
        name = socket.gethostname().encode(errors="replace")
    return 1 + crc32(name) % BOOT_ID_MAX


class System:
    """The real clocks, threads and randomness. The clocks may be read on any thread."""

    boot_id = 0

    def __init__(self) -> None:
        self.random: random.Random = random.SystemRandom()
        self.monotonic: Callable[[], float] = monotonic
        self.boot_time: Callable[[], float] = boot_time
        self.boot_id = _boot_id()
        self.unix_time: Callable[[], float] = time.time
        #: For durations in metrics; no decision depends on it.
        self.stopwatch: Callable[[], float] = monotonic

    def worker(self, purpose: str, label: str = "", arrivals: Arrivals | None = None) -> Worker:
        return Worker("-".join(filter(None, ("trimaran", purpose, label))), arrivals)

    async def run_on_thread(self, job: Callable[[], T], limiter: trio.CapacityLimiter | None) -> T:
        """Run `job` on a thread. If the wait is cancelled, the job continues, and keeps its place in the limiter."""
        return await trio.to_thread.run_sync(job, abandon_on_cancel=True, limiter=limiter)

    def watchdog(self, purpose: str, watch: Callable[[], None]) -> None:
        """Start a thread that only reports a blocked loop."""
        threading.Thread(target=watch, name=f"trimaran-{purpose}", daemon=True).start()

    def pause(self, seconds: float, until: threading.Event) -> None:
        """Block the calling worker."""
        until.wait(seconds)

    def memory_bytes(self) -> int:
        return memory_bytes()

    def free_bytes(self, path: Path) -> int:
        """Raises OSError."""
        return free_bytes(path)


SYSTEM: trio.lowlevel.RunVar[System] = trio.lowlevel.RunVar("trimaran system", default=System())
