"""Adapters for methods that acquire or release something, which must not be lost if the thread is interrupted.

Each has its `try` in the outermost function, because a signal handler can raise in any function that it calls.
"""

from __future__ import annotations

import threading
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial, wraps
from typing import Any, Concatenate, ParamSpec, TypeVar

from trimaran_client.blocking.adapters import Adapter
from trimaran_client.blocking.waiting import complete
from trimaran_client.life.closed import ClientClosed
from trimaran_client.life.detached import IF_MISSED
from trimaran_client.life.holders import CALLING_THREAD
from trimaran_client.threads.crossing import PortalCall
from trimaran_client.threads.portal import Portal

C = TypeVar("C")
P = ParamSpec("P")
T = TypeVar("T")


class _Acquisition(PortalCall[T]):
    """A call that acquires something. Its undo is what the method has passed to `undo_if_missed`."""

    def __init__(self, portal: Portal[Any], method: Callable[[], Awaitable[T]]) -> None:
        clean_ups: list[Callable[[], Awaitable[object]]] = []

        async def undo(_result: T) -> None:
            for clean_up in clean_ups:
                await clean_up()

        super().__init__(method, undo, is_ordered=True)
        self.context.run(IF_MISSED.set, clean_ups)
        self.context.run(CALLING_THREAD.set, threading.current_thread())
        self.portal = portal
        self.was_given_up = False


class _Running(threading.local):
    """The acquisitions of this thread that have not returned. There are several if a signal handler makes one."""

    calls: tuple[_Acquisition[Any], ...] = ()


_running = _Running()


def give_up_acquisitions(portal: Portal[Any]) -> None:
    """For a signal handler that closes the client: once it returns or raises, it is too late to undo them."""
    for call in _running.calls:
        if call.portal is portal:
            call.was_given_up = True
            portal.abandon(call)


def acquiring(method: Callable[Concatenate[C, P], Coroutine[Any, Any, T]]) -> Callable[Concatenate[Adapter[C], P], T]:
    @wraps(method)
    def call(self: Adapter[C], /, *args: P.args, **kwargs: P.kwargs) -> T:
        outer = _running.calls
        acquisition: _Acquisition[T] = _Acquisition(self._portal, partial(method, self._inner, *args, **kwargs))
        try:
            _running.calls = (*outer, acquisition)
            result = complete(self._portal, acquisition)
            _running.calls = outer  # CPython runs no handler from here to the return, because nothing is called
            if not acquisition.was_given_up:
                return result
        except BaseException as error:
            _running.calls = outer
            self._portal.abandon(acquisition)
            # Only the failure that a handler's `close` has caused becomes ClientClosed.
            if not (acquisition.was_given_up and error is acquisition.error):
                raise
        raise ClientClosed

    return call


def releasing(
    method: Callable[Concatenate[C, P], Coroutine[Any, Any, T]], *, waits_for_others: bool = False
) -> Callable[Concatenate[Adapter[C], P], T]:
    """Neither a loss nor an interruption keeps it from being sent. If it `waits_for_others`, a loss ends that wait."""

    def new_call(self: Adapter[C], args: Any, kwargs: Any) -> PortalCall[T]:
        return PortalCall(partial(method, self._inner, *args, **kwargs), is_clean_up=True, is_ordered=True)

    @wraps(method)
    def call(self: Adapter[C], /, *args: P.args, **kwargs: P.kwargs) -> T:
        release = None
        try:
            release = new_call(self, args, kwargs)
            return complete(self._portal, release, despite_loss=not waits_for_others)
        except BaseException:
            self._portal.abandon(release or new_call(self, args, kwargs))
            raise

    return call
