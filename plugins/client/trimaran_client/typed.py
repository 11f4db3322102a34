"""A view of a client that converts values with a codec, and its watches."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import timedelta
from typing import Generic, TypeVar

from trimaran_client.base_client import BaseClient
from trimaran_client.codec import Codec, codec_of, decoded
from trimaran_client.following.live import Live
from trimaran_client.requests import KeyLike, encode_key, replacement
from trimaran_client.timeouts import one_call
from trimaran_client.values import DeleteResult, EventKind, PutResult
from trimaran_client.watching import Watch

V = TypeVar("V")


@dataclass(frozen=True, slots=True)
class TypedEvent(Generic[V]):
    """One change of one key. `value` is None for a deletion."""

    kind: EventKind
    key: bytes
    value: V | None
    revision: int


class TypedWatch(Generic[V]):
    """A `Watch` with decoded values. An invalid value raises the codec's error; reading on continues after it."""

    def __init__(self, watch: Watch, codec: Codec[V]) -> None:
        self._watch = watch
        self._codec = codec

    async def __aenter__(self) -> TypedWatch[V]:
        await self._watch.__aenter__()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._watch.__aexit__()

    def __aiter__(self) -> TypedWatch[V]:
        return self

    async def __anext__(self) -> TypedEvent[V]:
        event = await anext(self._watch)
        value = decoded(self._codec, event.kv) if event.kind is EventKind.PUT else None
        return TypedEvent(event.kind, event.kv.key, value, event.revision)

    @property
    def next_revision(self) -> int:
        """The `start_revision` for a new watch that continues here."""
        return self._watch.next_revision


class CodecView(Generic[V]):
    """Reads, writes and watches decoded values. Errors of the codec are not caught."""

    def __init__(self, client: BaseClient, codec: Codec[V] | type[V]) -> None:
        self._client = client
        self._codec: Codec[V] = codec_of(codec)

    async def get(self, key: KeyLike) -> V | None:
        kv = await self._client.get(key)
        return None if kv is None else decoded(self._codec, kv)

    async def get_prefix(self, prefix: KeyLike) -> dict[bytes, V]:
        page = await self._client.get_prefix(prefix)
        return {kv.key: decoded(self._codec, kv) for kv in page}

    async def put(self, key: KeyLike, value: V, *, lease: int = 0, ttl_s: int | timedelta | None = None) -> PutResult:
        return await self._client.put(key, self._codec.encode(value), lease=lease, ttl_s=ttl_s)

    async def put_if_missing(
        self, key: KeyLike, value: V, *, lease: int = 0, ttl_s: int | timedelta | None = None
    ) -> bool:
        """Same as Client.put_if_missing."""
        return await self._client.put_if_missing(key, self._codec.encode(value), lease=lease, ttl_s=ttl_s)

    async def increment(self, key: KeyLike, by: int = 1, *, ttl_s: int | timedelta | None = None) -> int:
        """Same as Client.increment. The codec is not used: a counter is a decimal integer, which is also valid JSON."""
        return await self._client.increment(key, by, ttl_s=ttl_s)

    async def compare_and_set(self, key: KeyLike, expected: V | None, value: V) -> bool:
        """Write `value` if the key's value equals `expected`; None stands for a missing key. Returns whether it did.

        It compares decoded values, so the formatting of the stored one does not matter. The key keeps its lease.
        """
        data = self._codec.encode(value)
        with one_call(self._client.backend, "compare_and_set"):
            while True:
                kv = await self._client.get(key)
                if (None if kv is None else decoded(self._codec, kv)) != expected:
                    return False
                if await self._client.do(replacement(key, kv, data)):
                    return True

    async def delete(self, key: KeyLike) -> DeleteResult:
        return await self._client.delete(key)

    async def delete_prefix(self, prefix: KeyLike) -> DeleteResult:
        return await self._client.delete_prefix(prefix)

    def watch(self, key: KeyLike, *, start_revision: int = 0) -> TypedWatch[V]:
        """`async with view.watch("k") as watch: async for event in watch:`."""
        return TypedWatch(self._client.watch(key, start_revision=start_revision), self._codec)

    def watch_prefix(self, prefix: KeyLike, *, start_revision: int = 0) -> TypedWatch[V]:
        return TypedWatch(self._client.watch_prefix(prefix, start_revision=start_revision), self._codec)

    def live(self, key: KeyLike, *, default: V | None = None) -> Live[V]:
        """The key's latest valid value, kept up to date: `async with view.live("config") as config: config.value`."""
        return Live(self._client, encode_key(key), self._codec, default)
