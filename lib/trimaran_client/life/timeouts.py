"""The deadline of a call, and every time limit that derives from it.

A call has one deadline, however many requests and waits it consists of. Requests read it, so that they can raise a
precise error such as NotSent (../remote/deadlines.py, ../embedded/deadlines.py). Whatever else the call waits for is cancelled
shortly afterwards.

    an ordinary call                 the client's `timeout_s`
    a wait with a `timeout_s`        that plus GRACE_S, and at least WAIT_DEADLINE_S_MIN (../locks/deadline.py)
    a clean-up, or closing           CLEAN_UP_S; GRACE_S once its caller is interrupted (detached.py)
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from contextvars import ContextVar
from math import inf
from typing import Final, Protocol

import anyio

from trimaran.api.errors import DeadlineExceeded
from trimaran_client.process.system import SYSTEM

#: The default of `connect`.
TIMEOUT_S: Final = 30.0
#: A working cluster responds sooner, even during an election.
CLEAN_UP_S: Final = 5.0
#: However short a wait is, its first attempt gets this long.
WAIT_DEADLINE_S_MIN: Final = 3.0
#: The time that a call gets to clean up after its wait has timed out, or it was cancelled.
GRACE_S: Final = 1.0
#: Orders two timers for the same deadline: that of a request fires first.
TIMER_SLACK_S: Final = 0.1
#: When this task's call must end, by `time.monotonic`.
CALL_DEADLINE: ContextVar[float] = ContextVar("CALL_DEADLINE", default=inf)


class HasTimeout(Protocol):
    """The part of a Backend that this module needs."""

    @property
    def call_timeout_s(self) -> float | None: ...

    def find_outage(self) -> str: ...


class Deadline(DeadlineExceeded):
    """The call took longer than `timeout_s`; the message includes the last error. A write may have been applied."""


class CallTimeout(Deadline, TimeoutError):
    """Also a TimeoutError, which programs catch around the recipes."""


class WaitOver(Exception):
    """A recipe's wait has timed out. The recipe raises its own error instead."""


def with_outage(text: str, outage: str) -> str:
    return f"{text}; {outage}" if outage else text


def no_response(backend: HasTimeout, text: str) -> CallTimeout:
    """The error for a wait that has ended before its request has failed."""
    return CallTimeout(with_outage(text, backend.find_outage()))


def left_s() -> float:
    return CALL_DEADLINE.get() - SYSTEM.monotonic()


def limit_s(timeout_s: float | None) -> float:
    """How long a step with its own timeout may take. Infinite if there is no limit."""
    return min(inf if timeout_s is None else timeout_s, max(left_s(), 0.0))


def one_call(backend: HasTimeout, what: str, spent_s: float = 0) -> AbstractContextManager[None]:
    """Apply the backend's timeout, less `spent_s`, to the whole block. `what` names the call in the error."""
    limit = backend.call_timeout_s
    if limit is None:
        return nullcontext()
    return deadline(backend, limit - spent_s, f"{what} took longer than {limit:g} s")


def shared_deadline(backend: HasTimeout, spent_s: float = 0, *, max_s: float = inf) -> AbstractContextManager[float]:
    """Like `one_call`, but it cancels nothing: for the steps of a clean-up, which handle their own timeouts."""
    return ending_at(min(SYSTEM.monotonic() + min(backend.call_timeout_s or inf, max_s) - spent_s, CALL_DEADLINE.get()))


@contextmanager
def deadline(backend: HasTimeout, timeout_s: float, text: str) -> Iterator[None]:
    """Limit the block's time, and raise CallTimeout with `text`. An earlier deadline around it still applies."""
    ends_at = SYSTEM.monotonic() + timeout_s
    with ending_at(min(ends_at, CALL_DEADLINE.get())), anyio.move_on_after(limit_s(None) + TIMER_SLACK_S) as scope:
        try:
            yield
        except DeadlineExceeded as error:
            if SYSTEM.monotonic() + TIMER_SLACK_S < ends_at:
                raise
            raise CallTimeout(f"{text} ({error})") from error
    if scope.cancelled_caught:
        raise no_response(backend, text if SYSTEM.monotonic() >= ends_at else "the call's deadline has passed")


@contextmanager
def ending_at(ends_at: float) -> Iterator[float]:
    """Replace the deadline during the block."""
    outer = CALL_DEADLINE.get()
    CALL_DEADLINE.set(ends_at)
    try:
        yield ends_at
    finally:
        CALL_DEADLINE.set(outer)
