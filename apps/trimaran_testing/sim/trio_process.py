"""A simulated process that runs trio.

Each process is a run in trio's guest mode, with the simulator's loop as its host. Three things have no public interface
in trio, and only this module uses them: several runs take turns on one thread, tasks are scheduled in a seeded order
(the switch that pytest-trio uses for Hypothesis), and a run's I/O manager also waits for simulated descriptors.
"""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final, TypeVar

import trio

from trimaran.failures import failures_of
from trimaran_testing.sim.descriptors import TrioIOManager
from trimaran_testing.sim.internals import internals
from trimaran_testing.sim.loop import Loop
from trimaran_testing.sim.process import DriftingClock, Process

T = TypeVar("T")

_TRIO: Final = internals(
    "trio._core._run", "_ALLOW_DETERMINISTIC_SCHEDULING", "_r", "GLOBAL_RUN_CONTEXT", "Runner.io_manager"
)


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


class TrioProcess(Process):
    """Runs `main`."""

    def __init__(
        self, loop: Loop, clock: DriftingClock, main: Callable[[], Awaitable[None]], stepped: Callable[[], None]
    ) -> None:
        super().__init__(loop, clock, stepped)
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
        self._runner.io_manager = TrioIOManager(self._runner.io_manager, self.descriptors)

    async def _main(self, main: Callable[[], Awaitable[None]]) -> None:
        with self._scope:
            await self._run_main(main)

    def _schedule(self, next_pass: Callable[[], object]) -> None:
        self._next_pass = next_pass

    def _done(self, outcome: Any) -> None:
        self._next_pass = None
        error = getattr(outcome, "error", None)
        if error is not None and any(isinstance(each, KeyboardInterrupt) for each in failures_of(error)):
            raise KeyboardInterrupt
        self.error = self.error or error

    def _inside(self, call: Callable[..., T], *args: Any) -> T:
        context = vars(_TRIO.GLOBAL_RUN_CONTEXT)
        before = dict(context)
        context["runner"] = self._runner
        try:
            return super()._inside(call, *args)
        finally:
            context.clear()
            context.update(before)

    def _run_pass(self) -> bool:
        if self._next_pass is None:
            return False
        self._next_pass()
        return True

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

    def _end_tasks(self) -> None:
        if self._next_pass is not None:
            for scope in (self._scope, *self._until_killed):
                scope.cancel()
            self._run_ahead(lambda: self._next_pass is None)
