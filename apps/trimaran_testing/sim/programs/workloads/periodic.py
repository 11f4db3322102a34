"""A periodic job whose workers are redeployed at random: each period starts at most once, and the job never stops for good."""

from __future__ import annotations

from functools import partial
from typing import Final

import anyio

from trimaran_client.periodic.run import Run
from trimaran_testing.sim.loop import SECOND_US
from trimaran_testing.sim.programs.plan import REMOTE, has_wrong_clock, name_of
from trimaran_testing.sim.programs.program import RECOVERY_US, Program
from trimaran_testing.sim.programs.workloads.holders import Holder, holding

ONCE: Final = "once per period"
NO_PERIOD_SKIPPED: Final = "no period skipped"
_NAME: Final = b"r/periodic"
_PERIOD_S: Final = 1.5
_TTL_S: Final = 3
WORKER_FAULTS: Final = ("killed program", "paused program")


class _Runs:
    def __init__(self, _world: object) -> None:
        #: The scheduled time of each.
        self.due_at: list[float] = []
        self.busy_until_us = 0.0
        self.count_before_draining = 0


async def run_periodically(program: Program) -> None:
    runs = program.world.programs.shared(_Runs)
    job = program.client.periodic(_NAME, _PERIOD_S, ttl_s=_TTL_S)
    function = job.start(partial(_run, program, runs))
    while await program.continues():
        await program.attempt("last run", job.last_run)
        if program.random.random() < 0.2:
            await job.stop()
            job.start(function)
    # Once a worker whose clock is ahead has left, the job may pause for longer than the simulation lasts (schedule.py).
    # Embedded programs share their member's client, where one's worker replaces the other's.
    may_depend_on_others = has_wrong_clock(program.world.plan) or program.wanted.access != REMOTE
    count = runs.count_before_draining if may_depend_on_others else len(runs.due_at)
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
    if periods > 1 and not _may_have_missed_period(program, runs):
        program.fail(NO_PERIOD_SKIPPED, f"a run for {due_at} follows that for {runs.due_at[-1]}")
    runs.due_at.append(due_at)
    runs.count_before_draining += not program.world.draining
    duration_s = 3 * _PERIOD_S if program.random.random() < 0.2 else 0.1 * program.random.random()
    runs.busy_until_us = program.world.loop.now_us + duration_s * SECOND_US
    with holding(Holder(program, _NAME, lambda: run.lost, run.held)):
        await program.sleep(duration_s)


def _may_have_missed_period(program: Program, runs: _Runs) -> bool:
    """Whether, in the previous period, the store may have been unreachable, the lock held, or every worker stopped."""
    world, plan = program.world, program.world.plan
    began_us = world.loop.now_us - 2 * _PERIOD_S * SECOND_US
    if world.draining or runs.busy_until_us > began_us:
        return True
    expired_us = began_us - (_TTL_S + 1) * SECOND_US
    faults = [fault for fault in plan.faults if fault.at_us <= world.loop.now_us]
    is_settled = world.calm_since_us is not None and world.calm_since_us + RECOVERY_US < expired_us
    if has_wrong_clock(plan) or any(fault.kind not in WORKER_FAULTS for fault in faults if not is_settled):
        return True
    workers = {name_of(client) for client in plan.clients if client.role == program.wanted.role}
    stops = [fault for fault in faults if fault.detail in workers and fault.until_us > began_us - SECOND_US]
    has_left_lock = any(fault.at_us > expired_us for fault in faults if fault.detail in workers)
    return has_left_lock or {fault.detail for fault in stops} == workers
