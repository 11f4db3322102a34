"""A call that creates something on the server, and must clean up even if its caller is cancelled.

It runs in a task of its own, so the cancellation is not delayed. The task ends at the latest when the client closes.
"""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from concurrent.futures import Future
from contextlib import asynccontextmanager
from contextvars import ContextVar, copy_context
from math import inf
from typing import Any, Final, TypeVar

import anyio

from trimaran.api.errors import ApiError
from trimaran_client.closed import ClientClosed
from trimaran_client.tasks import spawn
from trimaran_client.timeouts import CALL_DEADLINE

T = TypeVar("T")

_LOG: Final = logging.getLogger("trimaran.client")
#: The ends of the clean-ups that are running for the enclosing `finishing_clean_ups` block.
_CLEAN_UPS: Final[ContextVar[set[anyio.Event] | None]] = ContextVar("CLEAN_UPS", default=None)


async def detached(call: Callable[[], Awaitable[T]], undo: Callable[[T], Awaitable[None]] | None = None) -> T:
    """Start `call`, even if already cancelled, and wait for it. `undo` gets a result that the caller has missed."""
    outcome: Future[T] = Future()
    ended = anyio.Event()

    async def run() -> None:
        try:
            outcome.set_result(await call())
        except Exception as error:
            outcome.set_exception(error)

    async def clean_up() -> None:
        CALL_DEADLINE.set(inf)
        await ended.wait()
        try:
            if outcome.done() and undo is not None:
                await undo(outcome.result())
        except Exception as error:
            level = logging.DEBUG if isinstance(error, ApiError) else logging.ERROR
            _LOG.log(level, "a cancelled call could not be undone: %r", error)

    spawn(run, ended.set, copy_context())
    try:
        await ended.wait()
    except anyio.get_cancelled_exc_class():
        _start_clean_up(clean_up)
        raise
    if not outcome.done():  # the loop is ending
        raise ClientClosed
    return outcome.result()


def _start_clean_up(clean_up: Callable[[], Coroutine[Any, Any, None]]) -> None:
    running, ended = _CLEAN_UPS.get(), anyio.Event()
    if running is not None:
        running -= {each for each in running if each.is_set()}
        running.add(ended)
    spawn(clean_up, ended.set, copy_context())


@asynccontextmanager
async def finishing_clean_ups(timeout_s: float) -> AsyncIterator[None]:
    """At the end of the block, wait until its cancelled calls have been undone. For a client that is about to close."""
    running: set[anyio.Event] = set()
    outer = _CLEAN_UPS.get()
    _CLEAN_UPS.set(running)
    try:
        yield
    finally:
        _CLEAN_UPS.set(outer)
        if running:
            with anyio.move_on_after(timeout_s, shield=True):
                while running:
                    await running.pop().wait()
