"""Tells an outage, which a recipe can wait out, from an error that would only be repeated."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Final, TypeVar

import anyio

from trimaran.api.errors import ApiError, StatusCode, Stopped
from trimaran_client.closed import ClientClosed
from trimaran_client.timeouts import left_s

if TYPE_CHECKING:
    from trimaran_client.client import Client

T = TypeVar("T")

#: The time between attempts during an outage.
RETRY_S: Final = 0.5


def is_outage(client: Client, error: ApiError) -> bool:
    """A server that stops may come back, but a closed client or a stopped embedded node does not."""
    if isinstance(error, ClientClosed) or (isinstance(error, Stopped) and not client.backend.endpoints):
        return False
    return error.code in (StatusCode.UNAVAILABLE, StatusCode.DEADLINE_EXCEEDED)


async def retry_during_outage(client: Client, call: Callable[[], Awaitable[T]], deadline: float = math.inf) -> T:
    """Repeat `call` during an outage, until the deadline."""
    while True:
        try:
            return await call()
        except ApiError as error:
            if not is_outage(client, error) or anyio.current_time() >= deadline or left_s() <= 0:
                raise
        await anyio.sleep(min(RETRY_S, max(0.0, deadline - anyio.current_time())))
