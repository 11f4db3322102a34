"""A simulated process: one trio run on virtual time, which can be paused and killed. Knows nothing about members.

Each process is a run in trio's guest mode, with the simulator's loop as its host. Three things have no public interface
in trio, and only this module uses them: several runs take turns on one thread, tasks are scheduled in a seeded order
(the switch that pytest-trio uses for Hypothesis), and a run's I/O manager also waits for simulated descriptors.
"""

from __future__ import annotations

import math
import sys
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final, TypeVar

import trio
from trio._core import _run as trio_internals

from trimaran.failures import failures_of
from trimaran_testing.sim.descriptors import Descriptors
from trimaran_testing.sim.loop import SECOND_US, Loop
from trimaran_testing.sim.violation import Crash, Violation

T = TypeVar("T")

_TRIO: Final[Any] = trio_internals
#: A busy process lets others run after this many passes of its scheduler, and continues a little later.
_PASSES: Final = 12
_BUSY_US: Final = 300
#: A process that is busy this many times in a row, or needs this many passes to end, never will become idle.
_BUSY_MAX: Final = 10_000
_NEVER: Final = 1 << 62


@contextmanager
def seeded_scheduling(seed: int) -> Iterator[None]:
    before = _TRIO._ALLOW_DETERMINISTIC_SCHEDULING, _TRIO._r.getstate()
    _TRIO._ALLOW_DETERMINISTIC_SCHEDULING = True
    _TRIO._r.seed(seed)
    try:
        yield
    finally:
        _TRIO._ALLOW_DETERMINISTIC_SCHEDULING = before[0]
        _TRIO._r.setstate(before[1])


class DriftingClock(trio.abc.Clock):
    """A machine's monotonic clock. `idle_until` is set whenever its trio run has no task to run."""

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


class Process:
    """Runs `main`. `stepped` is called after each time that the process has run, and may kill it.

    Attributes:
        error: what `main`, or a call from outside, has raised.
        pauses: the number of pauses that have ended.
        descriptors: its simulated sockets and selectors.
    """

    def __init__(
        self, loop: Loop, clock: DriftingClock, main: Callable[[], Awaitable[None]], stepped: Callable[[], None]
    ) -> None:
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
        self._scope = trio.CancelScope()
        self._until_killed: dict[trio.CancelScope, None] = {}
        self._next_pass: Callable[[], object] | None = None
        hooks = sys.get_asyncgen_hooks()
        trio.lowlevel.start_guest_run(
            self._main,
            main,
            run_sync_soon_threadsafe=self._schedule,
            done_callback=self._done,
            host_uses_signal_set_wakeup_fd=True,
            clock=clock,
        )
        sys.set_asyncgen_hooks(*hooks)  # they belong to the thread, not to one of its runs
        self._runner = vars(_TRIO.GLOBAL_RUN_CONTEXT).pop("runner")
        self.descriptors = self._runner.io_manager = Descriptors(self._runner.io_manager)
        self._wake_at(loop.now_us)

    async def _main(self, main: Callable[[], Awaitable[None]]) -> None:
        with self._scope:
            try:
                await main()
            except BaseException as error:
                if self.alive:
                    self.error = self.error or error
                raise

    def _schedule(self, next_pass: Callable[[], object]) -> None:
        self._next_pass = next_pass

    def _done(self, outcome: Any) -> None:
        self._next_pass = None
        error = getattr(outcome, "error", None)
        if error is not None and any(isinstance(each, KeyboardInterrupt) for each in failures_of(error)):
            raise KeyboardInterrupt
        self.error = self.error or error

    def enter(self, call: Callable[..., None], *args: Any) -> None:
        """Call something inside the process, outside its tasks, and then run the tasks until they all wait."""
        if not self.alive:
            return
        if self.paused:
            self._deferred.append((call, args))
            return
        context = vars(_TRIO.GLOBAL_RUN_CONTEXT)
        assert "runner" not in context, "one process cannot enter another"
        context["runner"] = self._runner
        try:
            call(*args)
            self._run_tasks()
        except (Exception, Crash) as error:
            self.error = self.error or error
        finally:
            context.pop("runner", None)
        self._stepped()

    def peek(self, look: Callable[[], T]) -> T:
        """Read something by this process's clock, even if it is paused or another one is running. No task runs."""
        context = vars(_TRIO.GLOBAL_RUN_CONTEXT)
        before = dict(context)
        context["runner"] = self._runner
        try:
            return look()
        finally:
            context.clear()
            context.update(before)

    def _run_tasks(self) -> None:
        clock = self._clock
        for _ in range(_PASSES):
            if self._next_pass is None:
                return
            clock.idle_until = None
            self._next_pass()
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

    @contextmanager
    def until_killed(self) -> Iterator[None]:
        """A block that `kill` ends even if it is shielded from cancellation."""
        with trio.CancelScope() as scope:
            if not self.alive:
                scope.cancel()
            self._until_killed[scope] = None
            try:
                yield
            finally:
                del self._until_killed[scope]

    def kill(self) -> None:
        """Cancel the tasks, and let them release their files. The caller has cut the process off from the world.

        Its clock runs ahead meanwhile, because a client's clean-up waits for timeouts.
        """
        self.alive = False
        self._deferred.clear()
        if self._next_pass is None:
            return
        context = vars(_TRIO.GLOBAL_RUN_CONTEXT)
        context["runner"] = self._runner
        try:
            for scope in (self._scope, *self._until_killed):
                scope.cancel()
            with self._clock.restored():
                self._clock.idle_until = None
                for _ in range(_BUSY_MAX):
                    if self._next_pass is None:
                        return
                    self._next_pass()
                    self._clock.skip_idle_time()
        finally:
            context.pop("runner", None)
        raise Violation("liveness", "a process does not end when it is cancelled")


def _nothing() -> None:
    """For a process that only needs to run its tasks."""
