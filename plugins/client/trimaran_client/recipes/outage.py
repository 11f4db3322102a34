"""Tells an outage, which a recipe can wait out, from an error that would only be repeated."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from trimaran.api.errors import ApiError, StatusCode, Stopped
from trimaran_client.closed import ClientClosed

if TYPE_CHECKING:
    from trimaran_client.client import Client

#: The time between attempts during an outage.
RETRY_S: Final = 0.5


def is_outage(client: Client, error: ApiError) -> bool:
    """A server that stops may come back, but a closed client or a stopped embedded node does not."""
    if isinstance(error, ClientClosed) or (isinstance(error, Stopped) and not client.backend.endpoints):
        return False
    return error.code in (StatusCode.UNAVAILABLE, StatusCode.DEADLINE_EXCEEDED)
