"""The responses of a server-streaming RPC, as protobuf messages."""

from __future__ import annotations

from typing import Generic, TypeVar

import anyio
from google.protobuf.message import Message

from trimaran_client.calls.backend import Backend, ResponseStream
from trimaran_client.life.lifetime import Lifetime

M = TypeVar("M", bound=Message)


class Responses(Generic[M]):
    """An async iterator that ends with the stream. Exiting the block cancels the call. A broken stream raises ApiError."""

    _stream: ResponseStream

    def __init__(self, backend: Backend, path: str, request: bytes, kind: type[M], endpoint: str | None) -> None:
        self._backend = backend
        self._path = path
        self._request = request
        self._kind = kind
        self._endpoint = endpoint
        self._lifetime = Lifetime("stream", "client.call_stream(...)")

    async def __aenter__(self) -> Responses[M]:
        with self._lifetime.opening():
            self._stream = await self._backend.stream(self._path, self._request, endpoint=self._endpoint)
        return self

    async def __aexit__(self, *_: object) -> None:
        self._lifetime.close()
        await self._stream.close()

    def __aiter__(self) -> Responses[M]:
        return self

    async def __anext__(self) -> M:
        self._lifetime.check()
        try:
            return self._kind.FromString(await self._stream.receive())
        except anyio.EndOfStream:
            raise StopAsyncIteration from None
