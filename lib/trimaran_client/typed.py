"""A view of a client that converts values with a codec, and its watches."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import timedelta
from typing import Generic, TypeVar

from trimaran_client.base_client import BaseClient
from trimaran_client.calls.watching import Watch
from trimaran_client.codecs.codec import Codec, codec_of, decoded
from trimaran_client.data.requests import KeyLike, encode_key, replacement
from trimaran_client.data.values import DeleteResult, EventKind, PutResult
from trimaran_client.following.live import Live
from trimaran_client.life.timeouts import one_call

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
    """A view of a store that reads and writes objects instead of bytes. `store.typed` makes one.

    Its methods are the store's, with the same arguments. Errors of the codec, such as a ValueError, are not caught.
    """

    def __init__(self, client: BaseClient, codec: Codec[V] | type[V]) -> None:
        self._client = client
        self._codec: Codec[V] = codec_of(codec)

    async def get(self, key: KeyLike) -> V | None:
        """Read one key's value, or None if the key does not exist. Raises ValueError if it does not fit the type.

        >>> _ = store.put("workers", b"8")
        >>> store.typed(int).get("workers")
        8
        """
        kv = await self._client.get(key)
        return None if kv is None else decoded(self._codec, kv)

    async def get_prefix(self, prefix: KeyLike) -> dict[bytes, V]:
        """Read the values of all keys that start with `prefix`, as a dict whose keys are bytes.

        >>> _ = store.put("stock/lamp", b"3")
        >>> store.typed(int).get_prefix("stock/")
        {b'stock/lamp': 3}
        """
        page = await self._client.get_prefix(prefix)
        return {kv.key: decoded(self._codec, kv) for kv in page}

    async def put(self, key: KeyLike, value: V, *, lease: int = 0, ttl_s: int | timedelta | None = None) -> PutResult:
        """Store an object. `lease` and `ttl_s` are as for the store's `put`.

        >>> _ = store.typed(list[int]).put("ports", [80, 443])
        >>> store.get("ports").value
        b'[80,443]'
        """
        return await self._client.put(key, self._codec.encode(value), lease=lease, ttl_s=ttl_s)

    async def put_if_missing(
        self, key: KeyLike, value: V, *, lease: int = 0, ttl_s: int | timedelta | None = None
    ) -> bool:
        """Store an object unless `key` exists, and return whether it was written.

        >>> store.typed(str).put_if_missing("seats/1A", "ada")
        True
        """
        return await self._client.put_if_missing(key, self._codec.encode(value), lease=lease, ttl_s=ttl_s)

    async def increment(self, key: KeyLike, by: int = 1, *, ttl_s: int | timedelta | None = None) -> int:
        """Like the store's `increment`. The codec is not used: a counter is a decimal integer, which is also valid JSON."""
        return await self._client.increment(key, by, ttl_s=ttl_s)

    async def compare_and_set(self, key: KeyLike, expected: V | None, value: V) -> bool:
        """Write `value` only if the key's value equals `expected`, and return whether it did. None stands for a missing key.

        >>> states = store.typed(str)
        >>> states.compare_and_set("order/7", None, "paid"), states.compare_and_set("order/7", "new", "cancelled")
        (True, False)

        It compares decoded values, so the formatting of the stored one does not matter. The key keeps its
        lease.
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
        """Like the store's `delete`."""
        return await self._client.delete(key)

    async def delete_prefix(self, prefix: KeyLike) -> DeleteResult:
        """Like the store's `delete_prefix`."""
        return await self._client.delete_prefix(prefix)

    def watch(self, key: KeyLike, *, start_revision: int = 0) -> TypedWatch[V]:
        """Like the store's `watch`, but each event has a decoded `value`, which is None for a deletion.

        >>> with store.typed(int).watch("workers") as watch:
        ...     _ = store.put("workers", b"8")
        ...     watch.next().value
        8

        With an async store, use `async with` and `async for`.
        """
        return TypedWatch(self._client.watch(key, start_revision=start_revision), self._codec)

    def watch_prefix(self, prefix: KeyLike, *, start_revision: int = 0) -> TypedWatch[V]:
        """Like `watch`, for all keys that start with `prefix`."""
        return TypedWatch(self._client.watch_prefix(prefix, start_revision=start_revision), self._codec)

    def live(self, key: KeyLike, *, default: V | None = None) -> Live[V]:
        """Follow one key, such as your settings, so that `value` always has its latest valid value without a call.

        >>> _ = store.put("workers", b"8")
        >>> with store.typed(int).live("workers", default=4) as workers:
        ...     workers.value
        8

        With a blocking store, the `with` block is optional. With an async one, use `async with`. A missing
        key has the value `default`. At the start, an invalid value raises the codec's error, and a missing
        key without a default raises KeyError. Later, these are logged, and the last valid value stays.
        """
        return Live(self._client, encode_key(key), self._codec, default)
