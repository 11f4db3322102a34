"""A timeout for a wait, whose TimeoutError names what was waited for and who holds it."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

import anyio

from trimaran.api.errors import ApiError
from trimaran_client.requests import Get, prefix_bounds

if TYPE_CHECKING:
    from trimaran_client.client import Client

#: The time limit for looking up the holder, after the wait itself has timed out.
_LOOKUP_S = 0.5


def first_of(prefix: bytes) -> Get:
    """The oldest key under `prefix`, by create revision."""
    start, end = prefix_bounds(prefix)
    return Get(start, end, limit=1, sort_by="create_revision")


@asynccontextmanager
async def within(timeout_s: float | None, what: str, client: Client, prefix: bytes) -> AsyncIterator[None]:
    """Like `anyio.fail_after`. `what` begins the error message: "lock jobs was not acquired".

    The holder has the first key.
    """
    try:
        with anyio.fail_after(timeout_s):
            yield
    except TimeoutError as error:
        if error.args:  # raised by the body
            raise
        raise TimeoutError(f"{what} within {timeout_s:g} s{await _holder(client, prefix)}") from None


async def _holder(client: Client, prefix: bytes) -> str:
    with anyio.move_on_after(_LOOKUP_S):
        try:
            page = await client.request(first_of(prefix))
        except ApiError as error:
            return f"; {error}"
        if page.kvs:
            first = page.kvs[0]
            value = f" ({first.value.decode(errors='backslashreplace')})" if first.value else ""
            return f": lease {first.lease:x}{value} has held it since revision {first.create_revision}"
    return ""
