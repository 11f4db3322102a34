"""Calls of any RPC from threads, such as those of a services plugin."""

from __future__ import annotations

from typing import TypeVar

from google.protobuf.message import Message

from trimaran_client.blocking.adapters import Adapter, PullingAdapter
from trimaran_client.blocking.waiting import call_in
from trimaran_client.calls.backend import Backend
from trimaran_client.calls.responses import Responses

M = TypeVar("M", bound=Message)


class BlockingBackend(Adapter[Backend]):
    def call(self, path: str, request: bytes, *, endpoint: str | None = None) -> bytes:
        """Like `BlockingClient.call`, with an encoded request and response."""
        return call_in(self._portal, self._inner.call, path, request, endpoint=endpoint)


class BlockingResponses(PullingAdapter[M, Responses[M]]):
    """The responses of a server-streaming RPC."""
