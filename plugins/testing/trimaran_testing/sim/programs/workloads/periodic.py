"""A periodic job whose workers are redeployed at random: each period starts at most once, and the job never stops for good."""

from __future__ import annotations

from functools import partial
from typing import Final

import anyio

from trimaran_client.periodic.calling import Run
from trimaran_testing.sim.programs.plan import has_wrong_clock
from trimaran_testing.sim.programs.program import Program
from trimaran_testing.sim.programs.workloads.holders import Holder, holding

ONCE: Final = "once per period"
NO_PERIOD_SKIPPED: Final = "no period skipped"
_NAME: Final = b"r/periodic"
_PERIOD_S: Final = 1.5


class _Runs:
    def __init__(self, _world: object) -> None:
        #: The scheduled time of each.
        self.due_at: list[float] = []
        self.was_slow = False


async def run_periodically(program: Program) -> None:
    runs = program.world.programs.shared(_Runs)
    job = program.client.periodic(_NAME, _PERIOD_S, ttl_s=3)
    function = job.start(partial(_run, program, runs))
    while await program.continues():
        await program.attempt("last run", job.last_run)
        if program.random.random() < 0.2:
            await job.stop()
            job.start(function)
    count = len(runs.due_at)
    while len(runs.due_at) == count:  # noqa: ASYNC110  # it never ends if the job has stopped
        await anyio.sleep(0.2)
    await job.stop()
    await program.linger()


async def _run(program: Program, runs: _Runs, run: Run) -> None:
    if not program.is_alive:
        return
    plan, due_at = program.world.plan, run.due_at.timestamp()
    periods = round((due_at - runs.due_at[-1]) / _PERIOD_S) if runs.due_at else 1
    if due_at in runs.due_at or (periods < 1 and not has_wrong_clock(plan)):
        program.fail(ONCE, f"a run for {due_at} follows those for {runs.due_at[-3:]}")
    if periods > 1 and not (plan.faults or runs.was_slow or program.world.draining):
        program.fail(NO_PERIOD_SKIPPED, f"a run for {due_at} follows that for {runs.due_at[-1]}")
    runs.due_at.append(due_at)
    runs.was_slow = program.random.random() < 0.2
    with holding(Holder(program, _NAME, lambda: run.lost, run.held)):
        await program.sleep(3 * _PERIOD_S if runs.was_slow else 0.1 * program.random.random())
