"""Codecs for values that are not bytes, and a view of a client that applies one."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any, Generic, Protocol, TypeVar

from trimaran_client.requests import KeyLike
from trimaran_client.values import PutResult

if TYPE_CHECKING:
    from trimaran_client.client import Client

V = TypeVar("V")


class Codec(Protocol[V]):
    def encode(self, value: V, /) -> bytes: ...
    def decode(self, data: bytes, /) -> V: ...


class Text:
    """UTF-8."""

    def encode(self, value: str) -> bytes:
        return value.encode()

    def decode(self, data: bytes) -> str:
        return data.decode()


class Json:
    """Compact JSON with sorted keys, so that equal values have equal bytes."""

    def encode(self, value: Any) -> bytes:
        return json.dumps(value, sort_keys=True, separators=(",", ":")).encode()

    def decode(self, data: bytes) -> Any:
        return json.loads(data)


TEXT = Text()
JSON = Json()


class CodecView(Generic[V]):
    """Gets and puts decoded values. Errors of the codec are not caught."""

    def __init__(self, client: Client, codec: Codec[V]) -> None:
        self._client = client
        self._codec = codec

    async def get(self, key: KeyLike) -> V | None:
        kv = await self._client.get(key)
        return None if kv is None else self._codec.decode(kv.value)

    async def get_prefix(self, prefix: KeyLike) -> dict[bytes, V]:
        page = await self._client.get_prefix(prefix)
        return {kv.key: self._codec.decode(kv.value) for kv in page}

    async def put(self, key: KeyLike, value: V, *, lease: int = 0) -> PutResult:
        return await self._client.put(key, self._codec.encode(value), lease=lease)
