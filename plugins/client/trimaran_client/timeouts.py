"""One deadline for a call that consists of several requests and waits.

Requests to a server read the deadline, so that they can raise a precise error such as NotSent. Whatever else the call
waits for is cancelled a moment later.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from contextvars import ContextVar
from math import inf
from typing import Final

import anyio

from trimaran.api.errors import DeadlineExceeded
from trimaran_client.backend import Backend
from trimaran_client.system import SYSTEM

#: The default of `connect`.
TIMEOUT_S: Final = 30.0
#: When this task's call must end, by `time.monotonic`.
CALL_DEADLINE: ContextVar[float] = ContextVar("CALL_DEADLINE", default=inf)
#: The time after the deadline in which a request can still raise its own error.
REPORT_S: Final = 0.1


class Deadline(DeadlineExceeded):
    """The call took longer than `timeout_s`; the message includes the last error. A write may have been applied."""


class CallTimeout(Deadline, TimeoutError):
    """Also a TimeoutError, which programs catch around the recipes."""


def left_s() -> float:
    return CALL_DEADLINE.get() - SYSTEM.monotonic()


def one_call(backend: Backend, what: str) -> AbstractContextManager[None]:
    """Apply the backend's timeout to the whole block. `what` names the call in the error."""
    timeout_s = backend.call_timeout_s
    return nullcontext() if timeout_s is None else deadline(timeout_s, f"{what} took longer than {timeout_s:g} s")


def shared_deadline(backend: Backend) -> AbstractContextManager[float]:
    """Like `one_call`, but it cancels nothing: for the steps of a clean-up, which handle their own timeouts."""
    return _ending_within(backend.call_timeout_s or inf)


@contextmanager
def deadline(timeout_s: float, text: str) -> Iterator[None]:
    """Raises CallTimeout with `text`. An earlier deadline around the block still applies."""
    with _ending_within(timeout_s) as ends_at, anyio.move_on_after(max(left_s(), 0) + REPORT_S) as scope:
        try:
            yield
        except DeadlineExceeded as error:
            if SYSTEM.monotonic() + REPORT_S < ends_at:
                raise
            raise CallTimeout(f"{text} ({error})") from error
    if scope.cancelled_caught:
        raise CallTimeout(text if SYSTEM.monotonic() >= ends_at else "the call's deadline has passed")


@contextmanager
def _ending_within(timeout_s: float) -> Iterator[float]:
    ends_at, outer = SYSTEM.monotonic() + timeout_s, CALL_DEADLINE.get()
    CALL_DEADLINE.set(min(ends_at, outer))
    try:
        yield ends_at
    finally:
        CALL_DEADLINE.set(outer)
