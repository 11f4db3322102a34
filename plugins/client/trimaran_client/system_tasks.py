"""Background tasks under trio. This is a separate module because asyncio programs do not import trio.

While a system task runs, trio delivers Ctrl-C to the main task. But it raises Ctrl-C in that task's descendants, such as
all tasks of a node, and then ends the program with an internal error. So the descendants inherit the protection here.
"""

from __future__ import annotations

import threading
from collections.abc import Awaitable, Callable
from contextvars import Context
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


_PROTECTION: Final = _Protection()


def try_to_spawn_system_task(task: Callable[[], Awaitable[None]], context: Context) -> bool:
    """False if trio does not run in this thread."""
    if not trio.lowlevel.in_trio_run():
        return False
    spawned = trio.lowlevel.spawn_system_task(task, context=context)
    if threading.current_thread() is threading.main_thread():  # no other thread handles signals
        trio.lowlevel.add_instrument(_PROTECTION)  # does nothing if it is already active
        _PROTECTION.tasks.add(spawned)
    return True
