"""Background tasks under asyncio, out of the reach of the program's cancellations.

Programs shut down by cancelling and awaiting `asyncio.all_tasks()`, and so does `asyncio.run`. The cancelled tasks still
need the client to release what they hold. So its tasks are not listed there: see "Task lifetime support" in
https://docs.python.org/3/library/asyncio-extending.html.

Closing the client ends them. If the program does not, they end in the loop's next step of shutting down, in which it closes
its asynchronous generators. For that purpose, a loop has one such generator while it has any of these tasks.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable, Coroutine
from contextlib import suppress
from contextvars import Context
from typing import Any, Final


class _LoopTasks:
    def __init__(self) -> None:
        #: Each with its `stop` and `stage` (tasks.spawn). asyncio itself keeps only weak references to tasks.
        self.running: dict[asyncio.Task[None], tuple[Callable[[], object], int]] = {}
        self._finalizer = self._stop_with_loop()
        self._advance_finalizer()

    def remove(self, task: asyncio.Task[None]) -> None:
        del self.running[task]
        if not self.running and not self._finalizer.ag_running:  # type: ignore[attr-defined]
            self._advance_finalizer()

    def _advance_finalizer(self) -> None:
        with suppress(StopIteration, StopAsyncIteration):
            self._finalizer.asend(None).send(None)

    async def _stop_with_loop(self) -> AsyncGenerator[None, None]:
        loop = asyncio.get_running_loop()
        try:
            yield
        except GeneratorExit:
            await _wait_for_other_generators()
            while self.running:
                earliest = min(stage for _, stage in self.running.values())
                tasks = [task for task, (_, stage) in self.running.items() if stage == earliest]
                for task in tasks:
                    self.running[task][0]()
                await asyncio.wait(tasks)
        finally:
            del _BY_LOOP[loop]


_BY_LOOP: Final[dict[asyncio.AbstractEventLoop, _LoopTasks]] = {}


async def _wait_for_other_generators() -> None:
    """The loop closes each generator in a task like this one, and the program's may still use the client."""
    await asyncio.sleep(0)  # with an eager task factory, the other tasks do not exist yet
    own = asyncio.current_task()
    assert own is not None
    if others := [task for task in asyncio.all_tasks() - {own} if type(task.get_coro()) is type(own.get_coro())]:
        await asyncio.wait(others)


def spawn_unlisted_task(
    coroutine: Coroutine[Any, Any, None], context: Context, stop: Callable[[], object], stage: int
) -> None:
    loop = asyncio.get_running_loop()
    tasks = _BY_LOOP[loop] = _BY_LOOP.get(loop) or _LoopTasks()
    # Not `create_task`: the program's task factory may start it before this function returns.
    task = asyncio.Task(coroutine, loop=loop, context=context)
    asyncio._unregister_task(task)
    tasks.running[task] = stop, stage
    task.add_done_callback(tasks.remove)
