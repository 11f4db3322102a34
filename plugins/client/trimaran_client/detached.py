"""A call that creates something on the server, and must clean up even if its caller is cancelled.

It runs in a task of its own, so the cancellation is not delayed. The task ends at the latest when the client closes.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextvars import copy_context
from math import inf
from typing import Final, TypeVar

import anyio

from trimaran.api.errors import ApiError
from trimaran_client.closed import ClientClosed
from trimaran_client.tasks import spawn
from trimaran_client.timeouts import CALL_DEADLINE

T = TypeVar("T")

_LOG: Final = logging.getLogger("trimaran.client")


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
        spawn(clean_up, lambda: None, copy_context())
        raise
    if not outcome.done():  # the loop is ending
        raise ClientClosed
    return outcome.result()
