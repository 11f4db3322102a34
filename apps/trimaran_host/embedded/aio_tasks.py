"""Runs an asyncio program's functions as tasks of its node: in the program's own loop, with the task's client.

The node starts and cancels a stand-in in its trio thread, which passes both on to the asyncio loop.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import AsyncIterator, Awaitable, Callable
from concurrent.futures import Future
from contextlib import asynccontextmanager, nullcontext, suppress
from dataclasses import replace
from functools import partial
from typing import Any, Final, cast

import trio

from trimaran.hooks.tasks import Task, TaskFunction
from trimaran_client.client import Client
from trimaran_client.life.closing import life_of
from trimaran_client.threads.portal import Portal, Runner

#: How often to check whether the program has closed its loop, which would never report a task's end.
_CLOSED_CHECK_S: Final = 1.0

#: Takes the portal of a run and its client in the node's thread, and returns the client for asyncio.
Connect = Callable[[Portal[Any], Client], Client]


def in_running_loop(task: Any, connect: Connect) -> Any:
    """An item of the `tasks` setting. Plugins are written for trio, so they are returned unchanged."""
    plain = TaskFunction(task) if callable(task) else task
    if not isinstance(plain, TaskFunction):
        return task
    function = plain.function
    if not inspect.iscoroutinefunction(function) and not inspect.iscoroutinefunction(type(function).__call__):
        return task  # the node reports the mistake
    return replace(plain, function=_StandIn(function, asyncio.get_running_loop(), connect))


class _StandIn:
    def __init__(self, function: Task, loop: asyncio.AbstractEventLoop, connect: Connect) -> None:
        self.__wrapped__ = function  # the node checks its signature
        self.metrics = getattr(function, "metrics", list)
        self._loop = loop
        self._connect = connect

    async def __call__(self, client: Client) -> None:
        async with _RunPortal().serving() as portal:
            run = _AsyncioRun(self._loop, partial(self._run, self._connect(portal, client)))
            try:
                await run.wait()
            finally:
                run.cancel()
                with trio.CancelScope(shield=True):
                    await run.wait()
                run.outcome.result()

    async def _run(self, client: Client) -> None:
        """Run the program's task, in the asyncio loop."""
        try:
            await self.__wrapped__(client)
        finally:
            await life_of(client.backend).close()


class _AsyncioRun:
    """Create and use it in the node's thread."""

    def __init__(self, loop: asyncio.AbstractEventLoop, function: Callable[[], Awaitable[object]]) -> None:
        self.outcome: Future[None] = Future()
        self._loop = loop
        self._ended = trio.Event()
        self._token = trio.lowlevel.current_trio_token()
        self._is_cancelled = False
        loop.call_soon_threadsafe(self._start, function)

    async def wait(self) -> None:
        while not self._ended.is_set():
            with trio.move_on_after(_CLOSED_CHECK_S):
                await self._ended.wait()
            if self._loop.is_closed() and not self.outcome.done():
                raise RuntimeError("the program's asyncio loop is closed: close the node before the loop")

    def cancel(self) -> None:
        self._is_cancelled = True
        with suppress(RuntimeError):  # the loop is closed, which `wait` reports
            self._loop.call_soon_threadsafe(lambda: self._task.cancel())

    # In the asyncio loop.

    def _start(self, function: Callable[[], Awaitable[object]]) -> None:
        self._task = asyncio.ensure_future(function())
        self._task.add_done_callback(self._finish)

    def _finish(self, task: asyncio.Future[object]) -> None:
        if task.cancelled() and not self._is_cancelled:
            self.outcome.set_exception(RuntimeError("the program has cancelled the task"))
        elif not task.cancelled() and task.exception() is not None:
            self.outcome.set_exception(task.exception())
        else:
            self.outcome.set_result(None)
        self._token.run_sync_soon(self._ended.set)


class _RunPortal(Runner[None]):
    """A portal into the current trio thread, for one run. The node's own portal closes before its tasks are stopped."""

    def __init__(self) -> None:
        super().__init__(nullcontext, "task")

    @asynccontextmanager
    async def serving(self) -> AsyncIterator[Portal[Any]]:
        """Serve calls during the block. They are shielded, so a cancelled task can still make some to clean up."""
        async with trio.open_nursery() as nursery:
            ready = trio.Event()
            nursery.start_soon(self._serve, ready)
            try:
                with trio.CancelScope(shield=True):
                    await ready.wait()
                yield cast("Portal[Any]", self)
            finally:
                self._stop.set()

    async def _serve(self, ready: trio.Event) -> None:
        try:
            with trio.CancelScope(shield=True):
                async with trio.open_nursery() as self._nursery:
                    self._nursery.start_soon(self._inbox.serve)
                    ready.set()
                    await self._stop.wait()
                    self._nursery.cancel_scope.cancel()
        finally:
            self._finish(None)
