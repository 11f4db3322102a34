"""Background tasks of a long-lived object, such as a client, a session or a cache.

They belong to the event loop, and not to the task that opened the object. So any task can close it, and a cancellation
around its block does not close the connections before the cleanup inside (releasing a lock, revoking a lease) is sent.

Invariants: no cancellation of the program reaches them, and none runs after `close`. A task fails only because of a bug;
this is logged, and `close` raises an ExceptionGroup.
"""

from __future__ import annotations

import asyncio
import sys
import weakref
from collections.abc import Callable, Coroutine, Iterable
from contextvars import Context
from enum import IntEnum
from functools import partial
from typing import Any, Protocol, Self

import anyio

from trimaran_client.life.asyncio_tasks import spawn_unlisted_task
from trimaran_client.process.log_relay import LOG


class Starter(Protocol):
    """The part of a task group that the client needs."""

    def start_soon(self, task: Callable[..., Coroutine[Any, Any, Any]], /, *args: Any) -> object: ...


class Stage(IntEnum):
    """The order in which tasks stop if their loop ends before the client is closed."""

    #: The task needs a working client to stop (closing.py).
    FIRST = 0
    ORDINARY = 1
    #: Other tasks depend on it, as on a connection.
    LAST = 2


def spawn(
    task: Callable[[], Coroutine[Any, Any, None]],
    context: Context,
    stop: Callable[[], object],
    *,
    stage: Stage = Stage.ORDINARY,
) -> None:
    """Run `task`, which must not raise. It always starts, so its `finally` blocks run.

    If its loop ends first, `stop` is called when the tasks of earlier stages have ended, and must make it end. Under trio,
    that applies to the first stage; trio then cancels all other tasks.
    """
    if "trio" in sys.modules and not in_asyncio_task():
        from trimaran_client.life.system_tasks import try_to_spawn_system_task

        if try_to_spawn_system_task(task, context, stop if stage is Stage.FIRST else None):
            return
    spawn_unlisted_task(task(), context, stop, stage)


async def wait_uninterrupted(events: Callable[[], Iterable[anyio.Event]]) -> None:
    """Wait until all events are set, including new ones. asyncio's cancellations ignore a shield, and are raised afterwards."""
    cancellation: asyncio.CancelledError | None = None
    with anyio.CancelScope(shield=True):
        while unset := [event for event in events() if not event.is_set()]:
            try:
                for event in unset:
                    await event.wait()
            except asyncio.CancelledError as error:
                cancellation = cancellation or error
    if cancellation is not None:
        raise cancellation


def task_identity() -> object:
    """Identify the current task, for comparisons with `==`, without keeping it alive.

    A task may consist of one step of an async generator, as with `ensure_future(anext(items))`. A reference to it, or to its
    coroutine, would keep the generator from being closed when the program drops it, and so from releasing its lock or job.
    """
    return weakref.ref(asyncio.current_task() if in_asyncio_task() else sys.modules["trio"].lowlevel.current_task())


def in_asyncio_task() -> bool:
    """In trio's guest mode, one thread runs both libraries."""
    return asyncio._get_running_loop() is not None and asyncio.current_task() is not None


class Tasks:
    """In a task of the client, `async with Tasks(scope)` replaces a task group, whose tasks the program could cancel.

    Exiting the block cancels the tasks, and a task's failure cancels `scope`.
    """

    def __init__(self, scope: anyio.CancelScope | None = None) -> None:
        self._scope = scope
        #: Each task's scope, and the event for its end.
        self._running: dict[anyio.CancelScope, anyio.Event] = {}
        self._failures: list[Exception] = []
        self._closing = False

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def start_soon(self, task: Callable[..., Coroutine[Any, Any, Any]], /, *args: Any) -> None:
        """Start a task without context variables: the caller's context, such as a request, may end first."""
        if self._closing and not self._running:
            raise RuntimeError("the client or recipe is closed, so it cannot start a task")
        scope = anyio.CancelScope()
        spawn(partial(self._run, scope, partial(task, *args)), Context(), scope.cancel, stage=Stage.LAST)
        self._running[scope] = anyio.Event()

    async def _run(self, scope: anyio.CancelScope, task: Callable[[], Coroutine[Any, Any, Any]]) -> None:
        try:
            with scope:
                if self._closing:
                    scope.cancel()
                await task()
        except Exception as error:
            LOG.exception("a background task of the client has failed")
            self._failures.append(error)
            if self._scope is not None:
                self._scope.cancel()
        finally:
            self._running.pop(scope).set()

    async def wait(self) -> None:
        """Wait for the tasks that are running now."""
        for ended in list(self._running.values()):
            await ended.wait()

    async def close(self) -> None:
        """Cancel all tasks, and wait until they have ended."""
        self._closing = True
        for scope in list(self._running):
            scope.cancel()
        await wait_uninterrupted(self._running.values)
        failures, self._failures = self._failures, []
        if failures:
            raise ExceptionGroup("background tasks of the client have failed", failures)
