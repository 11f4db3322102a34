"""Tells an outage, which can be waited out, from an error that would only be repeated, and repeats calls during one."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

import anyio

from trimaran.api.errors import ApiError, RequestTooManyRequests, StatusCode, StatusError, Stopped
from trimaran_client.calls.backend import Backend
from trimaran_client.life.closed import ClientClosed
from trimaran_client.life.timeouts import CLEAN_UP_S, left_s, no_response

T = TypeVar("T")

#: The time between attempts during an outage.
RETRY_S: Final = 0.5


def is_outage(backend: Backend, error: ApiError) -> bool:
    return not is_closed(backend, error) and error.code in (StatusCode.UNAVAILABLE, StatusCode.DEADLINE_EXCEEDED)


def is_inconclusive(backend: Backend, error: ApiError) -> bool:
    """Whether a clean-up that failed with this error should be repeated: it may succeed, or may still be applied."""
    if is_closed(backend, error):
        return False
    was_cut_off = not error.retry_safe and (isinstance(error, StatusError) or error.code is StatusCode.CANCELLED)
    return was_cut_off or is_outage(backend, error) or isinstance(error, RequestTooManyRequests)


def is_closed(backend: Backend, error: ApiError) -> bool:
    """A server that stops may come back, but a closed client or a stopped embedded node does not."""
    return isinstance(error, ClientClosed) or (isinstance(error, Stopped) and not backend.endpoints)


async def retry_during_outage(
    backend: Backend,
    call: Callable[[], Awaitable[T]],
    deadline: float = math.inf,
    *,
    is_transient: Callable[[Backend, ApiError], bool] = is_outage,
) -> T:
    """Repeat `call` during an outage, until `deadline` or that of the task's call."""
    while True:
        try:
            return await call()
        except ApiError as error:
            if not is_transient(backend, error) or anyio.current_time() >= deadline or left_s() <= 0:
                raise
        await anyio.sleep(min(RETRY_S, max(0.0, deadline - anyio.current_time())))


async def until_known(backend: Backend, call: Callable[[], Awaitable[T]], repeats: Callable[[ApiError], bool]) -> T:
    """Repeat an idempotent write after each inconclusive error that `repeats` accepts.

    An attempt without a response counts as such an error, because its member may be paused. The next gets twice as long.
    """
    patience_s = CLEAN_UP_S
    while True:
        try:
            with anyio.move_on_after(patience_s):
                return await call()
        except ApiError as error:
            if not (is_inconclusive(backend, error) and repeats(error)):
                raise
            await anyio.sleep(RETRY_S)
        else:
            late = no_response(backend, f"no response within {patience_s:g} s; the request may have been applied")
            if not repeats(late):
                raise late
            patience_s *= 2
