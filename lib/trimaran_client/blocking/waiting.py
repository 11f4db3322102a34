"""How a thread waits for a call in the client's thread.

Invariant: whatever ends a wait early abandons its call (../threads/crossing.py): an exception from a signal handler, such as
KeyboardInterrupt, or the loss that a `cancel_on_loss` block of the thread waits for.
"""

from __future__ import annotations

import threading
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from functools import partial
from typing import Any, Final, TypeVar
from weakref import WeakKeyDictionary

import trio

from trimaran.clock import monotonic
from trimaran_client.process.shared_loop import CURRENT_RUN, SharedRun, blocking_s_max
from trimaran_client.threads.crossing import Outcome, PortalCall, wait_any
from trimaran_client.threads.portal import Portal

T = TypeVar("T")


class Losses:
    """The `cancel_on_loss` blocks of one caller, the outermost first: each fails when its loss happens."""

    def __init__(self) -> None:
        self.outcomes: list[Outcome[Any]] = []
        #: How often a loss was raised for this caller.
        self.raised = 0


class _Thread(threading.local):
    def __init__(self) -> None:
        self.losses = Losses()


_THREAD: Final = _Thread()
_OF_RUNS: Final[WeakKeyDictionary[SharedRun, Losses]] = WeakKeyDictionary()


def losses() -> Losses:
    """Those of this thread. The async jobs that share a thread each have their own."""
    run = SharedRun.here()
    if run is None:
        return _THREAD.losses
    return _OF_RUNS.setdefault(run, Losses())


def may_be_lost() -> bool:
    """Whether this thread is in a `cancel_on_loss` block."""
    if CURRENT_RUN.get() is None:  # every call passes here, so the usual case takes no detour
        return bool(_THREAD.losses.outcomes)
    return bool(losses().outcomes)


def raise_if_lost() -> None:
    """Raise the loss error if a `cancel_on_loss` block of this thread has ended."""
    for loss in losses().outcomes:
        if loss.error is not None:
            losses().raised += 1
            raise loss.error


def call_in(portal: Portal[Any], function: Callable[..., Coroutine[Any, Any, T]], *args: Any, **kwargs: Any) -> T:
    """Call a coroutine function in the client's thread, and wait for its result."""
    call = PortalCall(partial(function, *args, **kwargs))
    try:
        return complete(portal, call)
    except BaseException:  # a second interruption may have ended the same clause in `complete`
        portal.abandon(call)
        raise


def complete(portal: Portal[Any], call: PortalCall[T], *, despite_loss: bool = False) -> T:
    """Begin the call, and wait for its result."""
    portal.check_may_wait()
    try:
        if despite_loss:
            begin(portal, call)
            wait_any((call,))
        else:
            begin(portal, held_back_after_loss(call))
            wait_unless_lost(call)
        return call.result()
    except BaseException:
        portal.abandon(call)
        raise


def begin(portal: Portal[Any], call: PortalCall[Any]) -> None:
    """After a loss, only a clean-up may begin."""
    if not call.is_clean_up:
        raise_if_lost()
    portal.begin(call)


def held_back_after_loss(call: PortalCall[T]) -> PortalCall[T]:
    """Keep the call from starting if the client's thread knows of a loss that has not reached this thread yet.

    A loss wakes its waiters before its `cancel_on_loss` blocks have ended. So a thread can see `wait_lost` return, and pass
    the check in `begin`.
    """
    if losses().outcomes and not call.is_clean_up:
        call.function = partial(_unless_lost, tuple(losses().outcomes), call.function)
    return call


async def _unless_lost(outcomes: Sequence[Outcome[Any]], function: Callable[[], Awaitable[T]]) -> T:
    await raise_if_any_lost(outcomes)
    return await function()


async def raise_if_any_lost(outcomes: Sequence[Outcome[Any]]) -> None:
    """Like `raise_if_lost`, but in the client's thread, which knows of a loss first."""
    await trio.lowlevel.checkpoint()  # blocks that are already cancelled end meanwhile
    for loss in outcomes:
        if loss.error is not None:
            raise loss.error


def wait_unless_lost(*outcomes: Outcome[Any], timeout_s: float | None = None) -> bool:
    """Whether one of them is done in time. Raises the error of a loss that comes first."""
    awaited = (*outcomes, *losses().outcomes)
    run = SharedRun.here()
    if run is not None and timeout_s is None:
        _wait_beside_other_jobs(awaited, run)
    else:
        wait_any(awaited, timeout_s)
    for outcome in outcomes:
        if outcome.is_done:
            if outcome.error is not None and any(outcome.error is loss.error for loss in losses().outcomes):
                raise_if_lost()  # `raise_if_any_lost` has ended it, and the loss must count as raised
            return True
    raise_if_lost()
    return False


def _wait_beside_other_jobs(awaited: Sequence[Outcome[Any]], run: SharedRun) -> None:
    wait_any(awaited, blocking_s_max())
    while not any(each.is_done for each in awaited):
        run.check_blocks_no_other()
        wait_any(awaited, blocking_s_max())


def deadline_after(timeout_s: float | None) -> float | None:
    return None if timeout_s is None else monotonic() + timeout_s


def left_until(deadline: float | None) -> float | None:
    return None if deadline is None else max(0.0, deadline - monotonic())
