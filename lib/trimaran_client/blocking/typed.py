"""The typed view for threads, with its watches and live values."""

from __future__ import annotations

from datetime import timedelta
from functools import partial
from typing import Any, TypeVar

from trimaran_client.blocking.adapters import (
    Adapter,
    Forwarded,
    IteratorAdapter,
    adapted,
    binding_of,
    call_through,
    same_as,
)
from trimaran_client.blocking.binding import Binding
from trimaran_client.blocking.blocks import Entering
from trimaran_client.blocking.followers import FollowerBinding, ValueAdapter
from trimaran_client.blocking.pulling import PullEvents
from trimaran_client.blocking.waiting import call_in
from trimaran_client.client import Client
from trimaran_client.codecs.codec import Codec, codec_of, decoded
from trimaran_client.data.requests import KeyLike
from trimaran_client.data.values import DeleteResult, PutResult
from trimaran_client.following.live import Live
from trimaran_client.threads.portal import Portal
from trimaran_client.typed import CodecView, TypedEvent, TypedWatch

V = TypeVar("V")


class BlockingTypedWatch(IteratorAdapter[TypedEvent[V]], Adapter[TypedWatch[V]]):
    def __init__(self, portal: Portal[Any], inner: TypedWatch[V]) -> None:
        super().__init__(portal, inner)
        self._events = PullEvents(portal, partial(_step, inner), inner.next_revision)
        self._items = self._events

    def _take(self, taken: list[tuple[TypedEvent[V] | Exception, int]], timeout_s: float | None) -> TypedEvent[V]:
        self._events.take(taken, timeout_s)
        step = taken[0][0]
        if isinstance(step, Exception):
            taken.clear()  # or it would be put back, and raised again
            raise step
        return step

    @property
    def next_revision(self) -> int:
        return self._events.next_revision


async def _step(watch: TypedWatch[V]) -> list[tuple[TypedEvent[V] | Exception, int]]:
    """An invalid value is an item too, because the watch continues after it."""
    try:
        return [(await anext(watch), watch.next_revision)]
    except Exception as error:  # raised in the thread that takes this step
        return [(error, watch.next_revision)]


class BlockingLive(ValueAdapter[V, Live[V]]):
    """Reading `value` does not call into the client's thread, once it is open in this process."""

    @property
    def value(self) -> V:
        bound: Binding[Live[V]] = self._binding.current()
        bound.portal.check_open()
        return bound.inner.value

    error = Forwarded[Exception | None]()


class BlockingCodecView(Adapter[CodecView[V]]):
    """A view of a client that converts values.

    `get` runs a model's validators in the calling thread. A codec of your own always runs in the client's thread.
    """

    def __init__(self, client: Adapter[Client], codec: Codec[V] | type[V]) -> None:
        self._codec: Codec[V] = codec_of(codec)
        self._binding = binding_of(client).view(partial(CodecView, codec=self._codec))
        self._client = client
        self._is_thread_safe = type(self._codec).__module__ == Codec.__module__

    @same_as(CodecView.get)
    def get(self, key: KeyLike) -> V | None:
        if not self._is_thread_safe:
            return call_in(self._portal, self._inner.get, key)
        kv = call_through(self._client, Client.get, key)
        if kv is None:
            return None
        return decoded(self._codec, kv)

    @same_as(CodecView.get_prefix)
    def get_prefix(self, prefix: KeyLike) -> dict[bytes, V]:
        return call_in(self._portal, self._inner.get_prefix, prefix)

    def put(self, key: KeyLike, value: V, *, lease: int = 0, ttl_s: int | timedelta | None = None) -> PutResult:
        """Store an object. `lease` and `ttl_s` are as for the store's `put`.

        >>> _ = store.typed(list[int]).put("ports", [80, 443])
        >>> store.get("ports").value
        b'[80,443]'
        """
        return call_in(self._portal, self._inner.put, key, value, lease=lease, ttl_s=ttl_s)

    def put_if_missing(self, key: KeyLike, value: V, *, lease: int = 0, ttl_s: int | timedelta | None = None) -> bool:
        """Store an object unless `key` exists, and return whether it was written.

        >>> store.typed(str).put_if_missing("seats/1A", "ada")
        True
        """
        return call_in(self._portal, self._inner.put_if_missing, key, value, lease=lease, ttl_s=ttl_s)

    @same_as(CodecView.increment)
    def increment(self, key: KeyLike, by: int = 1, *, ttl_s: int | timedelta | None = None) -> int:
        return call_in(self._portal, self._inner.increment, key, by, ttl_s=ttl_s)

    def compare_and_set(self, key: KeyLike, expected: V | None, value: V) -> bool:
        """Write `value` only if the key's value equals `expected`, and return whether it did. None stands for a missing key.

        >>> states = store.typed(str)
        >>> states.compare_and_set("order/7", None, "paid"), states.compare_and_set("order/7", "new", "cancelled")
        (True, False)

        It compares decoded values, so the formatting of the stored one does not matter. The key keeps its
        lease.
        """
        return call_in(self._portal, self._inner.compare_and_set, key, expected, value)

    @same_as(CodecView.delete)
    def delete(self, key: KeyLike) -> DeleteResult:
        return call_in(self._portal, self._inner.delete, key)

    @same_as(CodecView.delete_prefix)
    def delete_prefix(self, prefix: KeyLike) -> DeleteResult:
        return call_in(self._portal, self._inner.delete_prefix, prefix)

    @same_as(CodecView.watch)
    def watch(self, key: KeyLike, *, start_revision: int = 0) -> Entering[BlockingTypedWatch[V]]:
        make = partial(self._inner.watch, key, start_revision=start_revision)
        return Entering(self._portal, make, BlockingTypedWatch[V])

    @same_as(CodecView.watch_prefix)
    def watch_prefix(self, prefix: KeyLike, *, start_revision: int = 0) -> Entering[BlockingTypedWatch[V]]:
        make = partial(self._inner.watch_prefix, prefix, start_revision=start_revision)
        return Entering(self._portal, make, BlockingTypedWatch[V])

    def live(self, key: KeyLike, *, default: V | None = None) -> BlockingLive[V]:
        """Follow one key, such as your settings, so that `value` always has its latest valid value without a call.

        >>> _ = store.put("workers", b"8")
        >>> with store.typed(int).live("workers", default=4) as workers:
        ...     workers.value
        8

        With a blocking store, the `with` block is optional. With an async one, use `async with`. A missing
        key has the value `default`. At the start, an invalid value raises the codec's error, and a missing
        key without a default raises KeyError. Later, these are logged, and the last valid value stays.
        """
        return adapted(BlockingLive, FollowerBinding(self._binding, lambda view: view.live(key, default=default)))
