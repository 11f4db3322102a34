"""How an asyncio program cancels its calls, and all tasks. The client must neither swallow nor invent a cancellation."""

from __future__ import annotations

import asyncio
import math
from typing import TYPE_CHECKING, Any, Final, cast

from trimaran_testing.sim.aio.event_loop import LoopObserver, SimulatedEventLoop
from trimaran_testing.sim.programs.cancelling import draw_delay_s
from trimaran_testing.sim.programs.tasks import WORKLOAD_TASK

if TYPE_CHECKING:
    from trimaran_testing.sim.programs.program import Program

PROPAGATES: Final = "cancellation propagates"


def current_task() -> asyncio.Task[Any]:
    task = asyncio.current_task()
    assert task is not None
    return task


def _running_loop() -> SimulatedEventLoop:
    return cast(SimulatedEventLoop, asyncio.get_running_loop())


def cancel_other_tasks(program: Program) -> list[asyncio.Task[Any]]:
    """Cancel everything in `asyncio.all_tasks()` but the workload, in any order. Returns those tasks."""
    tasks = [task for task in _running_loop().all_tasks() if task.get_name() != WORKLOAD_TASK]
    program.world.trace(f"{program} cancels all tasks:", None, len(tasks))
    program.random.shuffle(tasks)
    program.cancelled_tasks.update(tasks)
    for task in tasks:
        task.cancel()
    return tasks


class AsyncioCancellation(LoopObserver):
    """Cancels this share of the calls with `Task.cancel`, some of them twice, and absorbs that as `asyncio.timeout` does.

    It does so after some time or some turns of the loop. The same share is cancelled together with a timer, if one fires.
    """

    def __init__(self, program: Program, what: str, share: float) -> None:
        self.cancelled_at = math.inf
        self._program = program
        self._what = what
        self._share = share
        self._loop, self._task = _running_loop(), current_task()
        self._requests_before, self._requests = self._task.cancelling(), 0
        self._handles: list[asyncio.Handle] = []
        self._turns = math.inf
        self._waits_for_timer = False

    async def __aenter__(self) -> None:
        drawn = self._program.random.random()
        if drawn < self._share:
            self._schedule()
        else:
            self._waits_for_timer = drawn < 2 * self._share
        self._loop.observers.append(self)

    def _schedule(self) -> None:
        random = self._program.random
        if random.random() < 0.3:
            self._handles.append(self._loop.call_later(draw_delay_s(random), self._cancel, "after a delay"))
        else:
            self._turns = int(random.expovariate(0.1))

    def before_turn(self) -> None:
        if not self._turns:
            self._handles.append(self._loop.call_soon(self._cancel, "in some turn"))
        self._turns -= 1

    def before_timer(self, owner: asyncio.Task[Any] | None) -> None:
        self._cancel_at_timer(0.3 if owner is self._task else 0.05, "just before a timer")

    def after_timer(self, owner: asyncio.Task[Any] | None) -> None:
        self._cancel_at_timer(0.8 if owner is self._task else 0.05, "just after a timer")

    def _cancel_at_timer(self, probability: float, when: str) -> None:
        if self._waits_for_timer and self._program.random.random() < probability:
            self._waits_for_timer = False
            self._cancel(when)

    def _cancel(self, when: str) -> None:
        program = self._program
        if not program.is_alive:
            return
        program.world.trace(f"{program} cancels {self._what}", None, when)
        self.cancelled_at = min(self.cancelled_at, self._loop.time())
        self._requests += 1
        self._task.cancel()
        if program.habits.cancels_all and program.random.random() < 0.5:
            cancel_other_tasks(program)
        if self._requests == 1 and program.random.random() < 0.3:
            self._schedule()

    async def __aexit__(self, _kind: Any, error: BaseException | None, _trace: Any, /) -> bool:
        if not self._program.is_alive:
            raise asyncio.CancelledError
        self._loop.observers.remove(self)
        for handle in self._handles:
            handle.cancel()
        is_cancelled = isinstance(error, asyncio.CancelledError)
        if self._requests and not is_cancelled:
            ending = "returned" if error is None else f"raised {error!r}"
            self._program.fail(PROPAGATES, f"{self._what} was cancelled, but {ending}")
        for _ in range(self._requests):
            self._task.uncancel()
        if not is_cancelled or self._task.cancelling() > self._requests_before:  # an outer block is cancelled too
            return False
        if not self._requests:
            self._program.fail(PROPAGATES, f"{self._what} raised CancelledError, although it was not cancelled")
        return True
