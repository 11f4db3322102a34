"""An asyncio program that holds a lock or a job in an async generator, and drops that without closing it."""

from __future__ import annotations

import asyncio
import gc
import sys
from collections.abc import AsyncGenerator
from contextlib import AbstractAsyncContextManager
from typing import Any, Final

from trimaran_client.queues.queue import QueueEmpty
from trimaran_testing.sim.programs.program import Program
from trimaran_testing.sim.programs.tasks import WORKLOAD_TASK
from trimaran_testing.sim.programs.workloads.sessions import RELEASE_S

COLLECTED: Final = "dropped generator is closed"
TIMEOUT_S: Final = 0.3


def may_drop(program: Program) -> bool:
    return program.habits.drops_generators and program.random.random() < 0.15


async def drop_generator(program: Program, block: AbstractAsyncContextManager[Any]) -> None:
    """Enter `block`, which has TIMEOUT_S, in a generator. asyncio can close that only if nothing else refers to it."""

    async def hold() -> AsyncGenerator[None, None]:
        async with block:
            yield

    async def fetch() -> None:
        """In a task of its own, as `asyncio.wait_for` does before Python 3.12."""
        hooks = sys.get_asyncgen_hooks()
        sys.set_asyncgen_hooks(None, dropped.append)  # a generator keeps the hooks of its first step
        step: Any = anext(held[0])
        sys.set_asyncgen_hooks(*hooks)
        await asyncio.create_task(step, name=WORKLOAD_TASK)

    held, dropped = [hold()], list[AsyncGenerator[Any, Any]]()
    if await program.attempt("enter in a generator", fetch, program.recipe_limit_s(TIMEOUT_S), expected=(QueueEmpty,)):
        held.clear()
        await asyncio.sleep(0)  # the loop still refers to the finished task during this step
        if not dropped:
            gc.collect()
        if not dropped:
            program.fail(COLLECTED, "the client refers to a generator that its program has dropped")
    for each in (*held, *dropped):
        await program.attempt("close a generator", each.aclose, 2 * RELEASE_S)
