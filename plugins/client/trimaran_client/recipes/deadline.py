"""A timeout for a wait, whose TimeoutError names what was waited for and who holds it."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AbstractContextManager, asynccontextmanager, nullcontext
from typing import TYPE_CHECKING

import anyio

from trimaran.api.errors import ApiError
from trimaran_client.recipes.outage import is_outage
from trimaran_client.requests import Get, prefix_bounds
from trimaran_client.timeouts import CallTimeout, deadline

if TYPE_CHECKING:
    from trimaran_client.client import Client

#: The time limit for looking up the holder, after the wait itself has timed out.
_LOOKUP_S = 0.5
#: The time after a wait's timeout for the requests in progress, and for the clean-up.
_FINISH_S = 1.0
#: However short the timeout is, the cluster gets this long to respond: enough for an election.
RESPONSE_S_MIN = 3.0


def first_of(prefix: bytes) -> Get:
    """The oldest key under `prefix`, by create revision."""
    start, end = prefix_bounds(prefix)
    return Get(start, end, limit=1, sort_by="create_revision")


def responding_within(timeout_s: float | None, what: str) -> AbstractContextManager[None]:
    """Limits the requests of a call that stops waiting after `timeout_s`. `what` as for `within`."""
    if timeout_s is None:
        return nullcontext()
    return deadline(max(timeout_s + _FINISH_S, RESPONSE_S_MIN), _no_response(timeout_s, what))


@asynccontextmanager
async def within(timeout_s: float | None, what: str, client: Client, prefix: bytes) -> AsyncIterator[None]:
    """Like `anyio.fail_after`. `what` begins the error message: "lock jobs was not acquired".

    The holder has the first key. If the cluster does not respond, the TimeoutError is also a DeadlineExceeded.
    """
    scope = anyio.move_on_after(timeout_s)
    try:
        with responding_within(timeout_s, what), scope:
            yield
            return
    except ApiError as error:
        if scope.cancel_called and is_outage(client, error) and not isinstance(error, TimeoutError):
            raise CallTimeout(f"{what} within {timeout_s:g} s; {error}") from error
        raise
    with anyio.move_on_after(_LOOKUP_S):
        try:
            holder = await _holder(client, prefix)
        except ApiError as error:
            raise CallTimeout(f"{what} within {timeout_s:g} s; {error}") from error
        raise TimeoutError(f"{what} within {timeout_s:g} s{holder}")
    raise CallTimeout(_no_response(timeout_s, what))


def _no_response(timeout_s: float | None, what: str) -> str:
    return f"{what} within {timeout_s:g} s: the cluster did not respond"


async def _holder(client: Client, prefix: bytes) -> str:
    for first in await client.request(first_of(prefix)):
        value = f" ({first.value.decode(errors='backslashreplace')})" if first.value else ""
        return f": lease {first.lease:x}{value} has held it since revision {first.create_revision}"
    return ""
