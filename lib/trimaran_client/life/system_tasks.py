"""Background tasks under trio. This is a separate module because asyncio programs do not import trio.

While a system task runs, trio delivers Ctrl-C to the main task. But it raises Ctrl-C in that task's descendants, such as
all tasks of a node, and then ends the program with an internal error. So the descendants inherit the protection here.

When its main task returns, trio cancels all system tasks simultaneously. A task of the first stage (tasks.py) delays that
for the others.
"""

from __future__ import annotations

import threading
from collections.abc import Awaitable, Callable
from contextvars import Context
from functools import partial
from typing import Final
from weakref import WeakSet

import trio


class _Protection(trio.abc.Instrument):
    def __init__(self) -> None:
        self.tasks: WeakSet[trio.lowlevel.Task] = WeakSet()

    def task_spawned(self, task: trio.lowlevel.Task) -> None:
        if task.parent_nursery is not None and task.parent_nursery.parent_task in self.tasks:
            self.tasks.add(task)
            # trio's public API protects only functions, and the program's own tasks run some of the same ones.
            task._ki_protected = True


class _RunTasks:
    """The background tasks of one `trio.run`. They are shielded while any task of the first stage runs."""

    def __init__(self) -> None:
        self._scopes: set[trio.CancelScope] = set()
        self._stopping_first = 0

    async def run(self, task: Callable[[], Awaitable[None]]) -> None:
        with trio.CancelScope(shield=self._stopping_first > 0) as scope:
            self._scopes.add(scope)
            try:
                await task()
            finally:
                self._scopes.remove(scope)

    async def run_until_stopped(self, task: Callable[[], Awaitable[None]], stop: Callable[[], object]) -> None:
        self._count(1)
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_call_when_cancelled, stop)
                await self.run(task)
                nursery.cancel_scope.cancel()
        finally:
            self._count(-1)

    def _count(self, change: int) -> None:
        self._stopping_first += change
        if self._stopping_first <= 1:
            for scope in self._scopes:
                scope.shield = self._stopping_first > 0


async def _call_when_cancelled(function: Callable[[], object]) -> None:
    try:
        await trio.sleep_forever()
    finally:
        function()


_PROTECTION: Final = _Protection()
_TASKS: Final = trio.lowlevel.RunVar[_RunTasks | None]("tasks", None)


def try_to_spawn_system_task(
    task: Callable[[], Awaitable[None]], context: Context, stop_first: Callable[[], object] | None
) -> bool:
    """False if trio does not run in this thread."""
    if not trio.lowlevel.in_trio_run():
        return False
    if (tasks := _TASKS.get()) is None:
        _TASKS.set(tasks := _RunTasks())
    run = partial(tasks.run_until_stopped, stop=stop_first) if stop_first else tasks.run
    spawned = trio.lowlevel.spawn_system_task(run, task, name=task, context=context)
    # No other thread handles signals. Without trio's private flag, Ctrl-C is handled in trio's default way.
    if threading.current_thread() is threading.main_thread() and hasattr(spawned, "_ki_protected"):
        trio.lowlevel.add_instrument(_PROTECTION)  # does nothing if it is already active
        _PROTECTION.tasks.add(spawned)
    return True
