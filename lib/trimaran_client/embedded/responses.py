"""The responses of a streaming call, from an embedded node (backend.ResponseStream)."""

from __future__ import annotations

import anyio

from trimaran.api import errors
from trimaran_client.embedded.calls import EmbeddedCalls
from trimaran_client.embedded.task_calls import LocalStreamCall


class EmbeddedResponses:
    """Unread responses are buffered in the call, up to its limit; the member sends more as the buffer drains."""

    def __init__(self, calls: EmbeddedCalls, call: LocalStreamCall) -> None:
        self._calls = calls
        self._call = call

    async def receive(self) -> bytes:
        try:
            return await self._call.receive()
        except errors.ApiError:
            self._calls.end_call(self._call)
            if self._call.finished:
                raise anyio.EndOfStream from None
            raise

    async def close(self) -> None:
        self._calls.end_call(self._call)
