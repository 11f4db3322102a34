"""Lets async code call back into the caller's thread, which is waiting for the async call.

The callback can use thread-locals, be stepped through and be interrupted, like any function the caller calls directly.
Invariant: it runs only while the call waits for it.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Generic, TypeVar

import anyio

from trimaran_client.blocking.waiting import begin, losses, raise_if_any_lost, wait_unless_lost
from trimaran_client.threads.crossing import Outcome, PortalCall
from trimaran_client.threads.portal import Portal

A = TypeVar("A")
R = TypeVar("R")
T = TypeVar("T")


class _Callback(Generic[A, R]):
    """One call of the function. Created and awaited in the client's thread, run in the caller's."""

    def __init__(self, argument: A) -> None:
        self.argument = argument
        self.outcome: Outcome[R] = Outcome()
        self.done = anyio.Event()
        self.following: Outcome[_Callback[A, R]] = Outcome()

    def do(self, function: Callable[[A], R]) -> None:
        """The callback's exception is raised in the async call; KeyboardInterrupt and SystemExit here."""
        try:
            value = function(self.argument)
        except Exception as error:
            self.outcome.fail(error)
        else:
            self.outcome.succeed(value)


def call_with(
    portal: Portal[Any], call: Callable[[Callable[[A], Awaitable[R]]], Awaitable[T]], function: Callable[[A], R]
) -> T:
    """Wait for `call(ask)`. In it, `await ask(argument)` runs `function(argument)` in this thread."""
    asked: Outcome[_Callback[A, R]] = Outcome()
    next_asked = asked
    outcomes = tuple(losses().outcomes)

    async def ask(argument: A) -> R:
        nonlocal next_asked
        callback: _Callback[A, R] = _Callback(argument)
        next_asked.succeed(callback)
        next_asked = callback.following
        await callback.done.wait()
        await raise_if_any_lost(outcomes)  # the function may have outlasted the lock, so its result must have no effect
        return callback.outcome.result()

    portal.check_may_wait()
    whole = PortalCall(partial(call, ask))
    try:
        begin(portal, whole)
        while wait_unless_lost(asked, whole) and not whole.is_done:
            callback = asked.result()
            callback.do(function)
            portal.post(callback.done.set)
            asked = callback.following
        return whole.result()
    except BaseException:
        portal.abandon(whole)
        raise
