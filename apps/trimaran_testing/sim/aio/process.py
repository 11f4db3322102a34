"""A simulated process that runs asyncio. An error that reaches the loop's exception handler is an error of the process."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextvars import Context
from typing import Any

from trimaran_testing.sim.aio.event_loop import SimulatedEventLoop
from trimaran_testing.sim.loop import Loop
from trimaran_testing.sim.process import DriftingClock, Process


class AsyncioProcess(Process):
    """Runs `main`."""

    def __init__(
        self, loop: Loop, clock: DriftingClock, main: Callable[[], Awaitable[None]], stepped: Callable[[], None]
    ) -> None:
        super().__init__(loop, clock, stepped)
        self.event_loop = SimulatedEventLoop(clock, self.descriptors)
        self.event_loop.set_exception_handler(self._note_error)
        self._task = self.event_loop.create_task(self._run_main(main), context=Context())

    def _note_error(self, _loop: object, context: dict[str, Any]) -> None:
        if self.alive:
            self.error = self.error or context.get("exception") or RuntimeError(context["message"])

    def _run_pass(self) -> bool:
        self.event_loop.turn()
        return True

    def _end_tasks(self) -> None:
        """As at the end of `asyncio.run`."""
        if self.event_loop.is_closed():
            return
        try:
            self.event_loop.observers.clear()
            tasks = self.event_loop.all_tasks()
            for task in tasks:
                task.cancel()
            self._run_ahead(lambda: all(task.done() for task in tasks))
            self._run_ahead(self.event_loop.create_task(self.event_loop.shutdown_asyncgens()).done)
        finally:
            self.event_loop.close()
