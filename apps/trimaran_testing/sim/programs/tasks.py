"""Timeouts and task groups for workloads. Unlike anyio's, they follow the rules of the library that runs them."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any, Final, TypeVar

import trio

from trimaran_testing.sim.aio.process import AsyncioProcess
from trimaran_testing.sim.process import Process

T = TypeVar("T")

#: The name of a workload's asyncio tasks, which it spares when it cancels all others.
WORKLOAD_TASK: Final = "workload"


def in_asyncio() -> bool:
    return isinstance(Process.current(), AsyncioProcess)


async def within(timeout_s: float, call: Callable[[], Awaitable[T]]) -> T:
    """For a wait that has no timeout of its own. Raises TimeoutError."""
    if in_asyncio():
        async with asyncio.timeout(timeout_s):
            return await call()
    with trio.move_on_after(timeout_s):
        return await call()
    raise TimeoutError


@dataclass(frozen=True, slots=True)
class TaskGroup:
    """`start_soon` takes an async function and its arguments. Call `cancel` only at the end of the block."""

    start_soon: Callable[..., None]
    cancel: Callable[[], None]


@asynccontextmanager
async def open_task_group() -> AsyncIterator[TaskGroup]:
    if not in_asyncio():
        async with trio.open_nursery() as nursery:
            yield TaskGroup(nursery.start_soon, nursery.cancel_scope.cancel)
        return
    tasks: list[asyncio.Task[object]] = []

    def start_soon(function: Callable[..., Coroutine[Any, Any, object]], *args: Any) -> None:
        tasks.append(group.create_task(function(*args), name=WORKLOAD_TASK))

    def cancel() -> None:
        for task in tasks:
            task.cancel()

    async with asyncio.TaskGroup() as group:
        yield TaskGroup(start_soon, cancel)
