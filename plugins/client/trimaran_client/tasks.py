"""Background tasks of a long-lived object, such as a client, a session or a cache.

They belong to the event loop, and not to the task that opened the object. So any task can close it, and a cancellation
around its block does not close the connections before the cleanup inside (releasing a lock, revoking a lease) is sent.

Invariants: no task runs after `close`. A task fails only because of a bug; this is logged, and `close` raises an
ExceptionGroup.
"""

from __future__ import annotations

import asyncio
import logging
import sys
from collections.abc import Callable, Coroutine
from contextvars import Context
from functools import partial
from inspect import CORO_CREATED, getcoroutinestate
from types import CoroutineType
from typing import Any, Final, Protocol

import anyio

from trimaran.api.errors import ApiError, Canceled

_LOG: Final = logging.getLogger("trimaran.client")
#: asyncio keeps only weak references to tasks.
_running: set[asyncio.Task[None]] = set()


class Starter(Protocol):
    """The part of a task group that the client needs."""

    def start_soon(self, task: Callable[..., Coroutine[Any, Any, Any]], /, *args: Any) -> object: ...


def spawn(task: Callable[[], Coroutine[Any, Any, None]], ended: Callable[[], object], context: Context) -> None:
    """Run `task`, which must not raise, until it returns or the loop ends. `ended` is called even if it never starts."""
    if "trio" in sys.modules:
        import trio

        if trio.lowlevel.in_trio_run() and not in_asyncio_task():
            from trimaran_client.system_tasks import spawn_system_task

            spawn_system_task(task, ended, context)
            return
    # Not `create_task`: the program's task factory may start it before this function returns.
    spawned = _AlwaysStarted(task(), loop=asyncio.get_running_loop(), context=context)
    _running.add(spawned)
    spawned.add_done_callback(_running.discard)
    spawned.add_done_callback(lambda _: ended())


class _AlwaysStarted(asyncio.Task[None]):
    """Defers a cancellation that comes before the first step, which would skip the task's `finally` blocks."""

    def cancel(self, msg: Any = None) -> bool:
        coroutine = self.get_coro()
        if isinstance(coroutine, CoroutineType) and getcoroutinestate(coroutine) == CORO_CREATED:
            self.get_loop().call_soon(super().cancel, msg)
            return True
        return super().cancel(msg)


def in_asyncio_task() -> bool:
    """In trio's guest mode, one thread runs both libraries."""
    return asyncio._get_running_loop() is not None and asyncio.current_task() is not None


class Tasks:
    """`on_cancelled` is called for each task that the program cancels, as many do with `asyncio.all_tasks()` to shut down."""

    def __init__(self, on_cancelled: Callable[[ApiError], object] | None = None) -> None:
        self._on_cancelled = on_cancelled
        #: Each task's scope, and the event for its end.
        self._running: dict[anyio.CancelScope, anyio.Event] = {}
        self._failures: list[Exception] = []
        self._closing = False

    async def open(self) -> None:
        """Does nothing. Kept for programs written for earlier releases."""

    def start_soon(self, task: Callable[..., Coroutine[Any, Any, Any]], /, *args: Any) -> None:
        """Start a task without context variables: the caller's context, such as a request, may end first."""
        if self._closing and not self._running:
            raise RuntimeError("the client or recipe is closed, so it cannot start a task")
        scope = anyio.CancelScope()
        spawn(partial(self._run, scope, task, args), lambda: self._running.pop(scope).set(), Context())
        self._running[scope] = anyio.Event()

    async def _run(
        self, scope: anyio.CancelScope, task: Callable[..., Coroutine[Any, Any, Any]], args: tuple[Any, ...]
    ) -> None:
        try:
            with scope:
                if self._closing:
                    scope.cancel()
                await task(*args)
        except asyncio.CancelledError:
            if self._on_cancelled is not None and not self._closing:
                self._on_cancelled(Canceled("the program has cancelled the client's background tasks"))
            raise
        except Exception as error:
            _LOG.exception("a background task of the client has failed")
            self._failures.append(error)

    async def close(self) -> None:
        """Cancel all tasks, and wait until they have ended."""
        self._closing = True
        for scope in list(self._running):
            scope.cancel()
        with anyio.CancelScope(shield=True):
            while self._running:
                for ended in list(self._running.values()):
                    await ended.wait()
        failures, self._failures = self._failures, []
        if failures:
            raise ExceptionGroup("background tasks of the client have failed", failures)
