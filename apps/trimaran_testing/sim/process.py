"""A simulated process: an event loop on virtual time, which can be paused and killed. Knows nothing about members.

trio_process.py and aio/process.py implement it for the two async libraries.
"""

from __future__ import annotations

import math
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Any, ClassVar, Final, TypeVar

import trio

from trimaran_testing.sim.descriptors import Descriptors
from trimaran_testing.sim.loop import SECOND_US, Loop
from trimaran_testing.sim.violation import Crash, Violation

T = TypeVar("T")

#: A busy process lets others run after this many passes of its scheduler, and continues a little later.
_PASSES: Final = 12
_BUSY_US: Final = 300
#: A process that is busy this many times in a row, or needs this many passes to end, never will become idle.
_BUSY_MAX: Final = 10_000
_NEVER: Final = 1 << 62


class DriftingClock(trio.abc.Clock):
    """A machine's monotonic clock. `idle_until` is set whenever its process has no task to run."""

    def __init__(self, loop: Loop, start_us: int) -> None:
        self.idle_until: float | None = None
        self._loop = loop
        self._local_us, self._set_at_us = start_us, loop.now_us
        self._rate = SECOND_US

    def drift(self, ppm: int) -> None:
        """From now on, this clock is too fast by this many millionths."""
        self._local_us, self._set_at_us = round(self.current_time() * SECOND_US), self._loop.now_us
        self._rate = SECOND_US + ppm

    @contextmanager
    def restored(self) -> Iterator[None]:
        """Undoes the skips in its block."""
        before = self._local_us
        try:
            yield
        finally:
            self._local_us = before

    def skip_idle_time(self) -> None:
        if self.idle_until is not None and self.idle_until < math.inf:
            self._local_us += max(0, math.ceil((self.idle_until - self.current_time()) * SECOND_US) + 1)
        self.idle_until = None

    def real_us(self, local_s: float) -> int:
        """The first time of the loop at which this clock has passed `local_s`."""
        if local_s == math.inf:
            return _NEVER
        return self._set_at_us + (math.ceil(local_s * SECOND_US) + 1 - self._local_us) * SECOND_US // self._rate + 1

    def start_clock(self) -> None:
        """Does nothing: the clock runs as long as its machine."""

    def current_time(self) -> float:
        return (self._local_us + (self._loop.now_us - self._set_at_us) * self._rate // SECOND_US) / SECOND_US

    def deadline_to_sleep_time(self, deadline: float) -> float:
        self.idle_until = deadline
        return 0  # otherwise trio would wait on a thread


class Process(ABC):
    """`stepped` is called after each time that the process has run, and may kill it.

    Attributes:
        error: what its main function, or a call from outside, has raised.
        pauses: the number of pauses that have ended.
        descriptors: its simulated sockets and selectors.
    """

    _current: ClassVar[Process | None] = None

    def __init__(self, loop: Loop, clock: DriftingClock, stepped: Callable[[], None]) -> None:
        self.descriptors = Descriptors()
        self.alive = True
        self.paused = False
        self.pauses = 0
        self.error: BaseException | None = None
        self._loop = loop
        self._clock = clock
        self._stepped = stepped
        self._deferred: list[tuple[Callable[..., None], tuple[Any, ...]]] = []
        self._alarm_us = _NEVER
        self._busy = 0
        self._wake_at(loop.now_us)

    @staticmethod
    def current() -> Process:
        assert Process._current is not None, "no simulated process is running"
        return Process._current

    def time(self) -> float:
        """The process's monotonic clock, in seconds."""
        return self._clock.current_time()

    @abstractmethod
    def _run_pass(self) -> bool:
        """Run one pass of the scheduler. Returns False instead if the event loop has ended."""

    @abstractmethod
    def _end_tasks(self) -> None:
        """Cancel the tasks, and `_run_ahead` until they have ended."""

    async def _run_main(self, main: Callable[[], Awaitable[None]]) -> None:
        try:
            await main()
        except BaseException as error:
            if self.alive:
                self.error = self.error or error
            raise

    def enter(self, call: Callable[..., None], *args: Any) -> None:
        """Call something inside the process, outside its tasks, and then run the tasks until they all wait."""
        if not self.alive:
            return
        if self.paused:
            self._deferred.append((call, args))
            return
        assert Process._current is None, "one process cannot enter another"
        try:
            self._inside(self._run_tasks, call, args)
        except (Exception, Crash) as error:
            self.error = self.error or error
        self._stepped()

    def peek(self, look: Callable[[], T]) -> T:
        """Read something by this process's clock, even if it is paused or another one is running. No task runs."""
        return self._inside(look)

    def _inside(self, call: Callable[..., T], *args: Any) -> T:
        before, Process._current = Process._current, self
        try:
            return call(*args)
        finally:
            Process._current = before

    def _run_tasks(self, first: Callable[..., None], args: tuple[Any, ...]) -> None:
        first(*args)
        clock = self._clock
        for _ in range(_PASSES):
            clock.idle_until = None
            if not self._run_pass():
                return
            if clock.idle_until is not None:
                self._busy = 0
                self._wake_at(clock.real_us(clock.idle_until))
                return
        self._busy += 1
        if self._busy > _BUSY_MAX:
            raise Violation("liveness", f"its tasks are still busy after {_BUSY_MAX * _PASSES} passes")
        self._wake_at(self._loop.now_us + _BUSY_US)

    def _wake_at(self, at_us: int) -> None:
        if at_us < self._alarm_us:
            self._alarm_us = at_us
            self._loop.at(at_us, self._wake, at_us)

    def _wake(self, at_us: int) -> None:
        if at_us == self._alarm_us:
            self._alarm_us = _NEVER
            self.enter(_nothing)

    def resume(self) -> None:
        """End a pause, and process everything that has arrived meanwhile, in order."""
        self.paused = False
        self.pauses += 1
        deferred, self._deferred = self._deferred, []
        for call, args in deferred:
            self.enter(call, *args)

    def kill(self) -> None:
        """Cancel the tasks, and let them release their files. The caller has cut the process off from the world.

        Its clock runs ahead meanwhile, because a client's clean-up waits for timeouts.
        """
        self.alive = False
        self._deferred.clear()
        with self._clock.restored():
            self._inside(self._end_tasks)

    def _run_ahead(self, is_done: Callable[[], bool]) -> None:
        self._clock.idle_until = None
        for _ in range(_BUSY_MAX):
            if is_done():
                return
            self._run_pass()
            self._clock.skip_idle_time()
        raise Violation("liveness", "a process does not end when it is cancelled")


def _nothing() -> None:
    """For a process that only needs to run its tasks."""
