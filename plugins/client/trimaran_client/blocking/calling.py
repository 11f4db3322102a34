"""Calls of any RPC from threads, such as those of a services plugin."""

from __future__ import annotations

from typing import Any, TypeVar

from google.protobuf.message import Message

from trimaran_client.backend import Backend
from trimaran_client.blocking.adapters import Adapter, IteratorAdapter
from trimaran_client.blocking.pulling import Pull
from trimaran_client.blocking.waiting import call_in
from trimaran_client.portal import Portal
from trimaran_client.responses import Responses

M = TypeVar("M", bound=Message)


class BlockingBackend(Adapter[Backend]):
    def call(self, path: str, request: bytes, *, endpoint: str | None = None) -> bytes:
        """Like `BlockingClient.call`, with an encoded request and response."""
        return call_in(self.portal, self.inner.call, path, request, endpoint=endpoint)


class BlockingResponses(IteratorAdapter[M], Adapter[Responses[M]]):
    def __init__(self, portal: Portal[Any], inner: Responses[M]) -> None:
        super().__init__(portal, inner)
        self._items = Pull(portal, inner.__anext__)
