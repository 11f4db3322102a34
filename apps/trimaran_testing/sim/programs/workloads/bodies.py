"""What a holder does inside `cancel_on_loss`. Under asyncio, a loss must cancel the block once, and then be raised."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager, suppress
from functools import partial
from typing import Final, Protocol

from trimaran.api.errors import ApiError
from trimaran_testing.sim.programs.program import Program
from trimaran_testing.sim.programs.tasks import WORKLOAD_TASK, in_asyncio

LOSS_RAISED: Final = "loss is raised"
CANCELS_ONCE: Final = "loss cancels once"
#: Enough for the grace period of an interrupted call, and for sending a dropped cancellation again.
_STOP_S: Final = 2.5

Body = Callable[[], Awaitable[object]]


class Held(Protocol):
    def cancel_on_loss(self) -> AbstractContextManager[object]: ...

    async def wait_lost(self) -> None: ...


async def until_lost(program: Program, held: Held, body: Body) -> None:
    """Only the death of the program may cancel this."""
    with suppress(ApiError):  # the loss
        if in_asyncio():
            await _run_checked(program, held, partial(_run_until_cancelled, program, held, body))
        else:
            with held.cancel_on_loss():
                await body()


async def _run_checked(program: Program, held: Held, body: Body) -> None:
    has_group = program.habits.uses_task_groups and program.random.random() < 0.7
    where = "after a failure in a TaskGroup" if has_group else "in a plain block"
    try:
        with held.cancel_on_loss():
            if has_group:
                await _handle_failure_in_group(program)
            await (_with_clean_up(program, body) if program.habits.awaits_in_finally else body())
            return
    except asyncio.CancelledError:
        program.fail(LOSS_RAISED, f"cancel_on_loss raised CancelledError {where}")
        raise
    program.fail(LOSS_RAISED, f"cancel_on_loss raised nothing {where}, although it has cancelled the block")


async def _run_until_cancelled(program: Program, held: Held, body: Body) -> None:
    async def check() -> None:
        await held.wait_lost()
        pauses = program.process.pauses
        await asyncio.sleep(_STOP_S)
        if program.process.pauses == pauses:
            program.fail(LOSS_RAISED, f"the body of cancel_on_loss is still running {_STOP_S} s after the loss")

    checking = asyncio.create_task(check(), name=WORKLOAD_TASK)
    try:
        await body()
    finally:
        checking.cancel()


class _StepError(Exception):
    pass


async def _handle_failure_in_group(program: Program) -> None:
    """Before Python 3.13, this leaves `Task.cancelling()` raised for good."""

    async def step() -> None:
        await asyncio.sleep(0.01 * program.random.random())
        raise _StepError

    try:
        async with asyncio.TaskGroup() as group:
            group.create_task(step(), name=WORKLOAD_TASK)
    except* _StepError:
        pass


async def _with_clean_up(program: Program, body: Body) -> None:
    is_cancelled = False
    try:
        await body()
    except asyncio.CancelledError:
        is_cancelled = True
        raise
    finally:
        try:
            await asyncio.sleep(0.05 * program.random.random())
            await program.attempt("get in a clean-up", lambda: program.client.get("r/"))
        except asyncio.CancelledError:
            if is_cancelled:
                program.fail(CANCELS_ONCE, "cancel_on_loss has also cancelled the block's clean-up")
            raise
