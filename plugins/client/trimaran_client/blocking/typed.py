"""The typed view for threads, with its watches and live values."""

from __future__ import annotations

from datetime import timedelta
from functools import partial
from typing import Any, TypeVar

from trimaran_client.blocking.adapters import Adapter, Forwarded, IteratorAdapter, same_as
from trimaran_client.blocking.binding import Binding
from trimaran_client.blocking.followers import FollowerBinding, ValueAdapter
from trimaran_client.blocking.holding import Entering
from trimaran_client.blocking.pulling import PullEvents
from trimaran_client.blocking.waiting import call_in
from trimaran_client.client import Client
from trimaran_client.codec import Codec, decoded
from trimaran_client.following.live import Live
from trimaran_client.requests import KeyLike
from trimaran_client.threads.portal import Portal
from trimaran_client.typed import CodecView, TypedEvent, TypedWatch
from trimaran_client.values import DeleteResult, PutResult

V = TypeVar("V")


class BlockingTypedWatch(IteratorAdapter[TypedEvent[V]], Adapter[TypedWatch[V]]):
    def __init__(self, portal: Portal[Any], inner: TypedWatch[V]) -> None:
        super().__init__(portal, inner)
        self._items = self._events = PullEvents(portal, partial(_step, inner), inner.next_revision)

    def _take(self, taken: list[tuple[TypedEvent[V] | Exception, int]], timeout_s: float | None) -> TypedEvent[V]:
        self._events.take(taken, timeout_s)
        step = taken[0][0]
        if isinstance(step, Exception):
            taken.clear()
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
        bound: Binding[Live[V]] = self.binding.current()
        bound.portal.check_open()
        return bound.inner.value

    error = Forwarded[Exception | None]()


class BlockingCodecView(Adapter[CodecView[V]]):
    """A view of a client that converts values.

    `get` runs a model's validators in the calling thread. A codec of your own always runs in the client's thread.
    """

    def __init__(self, client: Adapter[Client], codec: Codec[V] | type[V]) -> None:
        self.binding = client.binding.view(lambda inner: CodecView(inner, codec))
        self._client, self._codec = client, self.inner._codec
        self._is_thread_safe = type(self._codec).__module__ == Codec.__module__

    @same_as(CodecView.get)
    def get(self, key: KeyLike) -> V | None:
        if not self._is_thread_safe:
            return call_in(self.portal, self.inner.get, key)
        kv = self._client.run(Client.get, key)
        return None if kv is None else decoded(self._codec, kv)

    @same_as(CodecView.get_prefix)
    def get_prefix(self, prefix: KeyLike) -> dict[bytes, V]:
        return call_in(self.portal, self.inner.get_prefix, prefix)

    @same_as(CodecView.put)
    def put(self, key: KeyLike, value: V, *, lease: int = 0, ttl_s: int | timedelta | None = None) -> PutResult:
        return call_in(self.portal, self.inner.put, key, value, lease=lease, ttl_s=ttl_s)

    @same_as(CodecView.put_if_missing)
    def put_if_missing(self, key: KeyLike, value: V, *, lease: int = 0, ttl_s: int | timedelta | None = None) -> bool:
        return call_in(self.portal, self.inner.put_if_missing, key, value, lease=lease, ttl_s=ttl_s)

    @same_as(CodecView.increment)
    def increment(self, key: KeyLike, by: int = 1, *, ttl_s: int | timedelta | None = None) -> int:
        return call_in(self.portal, self.inner.increment, key, by, ttl_s=ttl_s)

    @same_as(CodecView.compare_and_set)
    def compare_and_set(self, key: KeyLike, expected: V | None, value: V) -> bool:
        return call_in(self.portal, self.inner.compare_and_set, key, expected, value)

    @same_as(CodecView.delete)
    def delete(self, key: KeyLike) -> DeleteResult:
        return call_in(self.portal, self.inner.delete, key)

    @same_as(CodecView.delete_prefix)
    def delete_prefix(self, prefix: KeyLike) -> DeleteResult:
        return call_in(self.portal, self.inner.delete_prefix, prefix)

    @same_as(CodecView.watch)
    def watch(self, key: KeyLike, *, start_revision: int = 0) -> Entering[BlockingTypedWatch[V]]:
        make = partial(self.inner.watch, key, start_revision=start_revision)
        return Entering(self.portal, make, BlockingTypedWatch[V])

    @same_as(CodecView.watch_prefix)
    def watch_prefix(self, prefix: KeyLike, *, start_revision: int = 0) -> Entering[BlockingTypedWatch[V]]:
        make = partial(self.inner.watch_prefix, prefix, start_revision=start_revision)
        return Entering(self.portal, make, BlockingTypedWatch[V])

    @same_as(CodecView.live)
    def live(self, key: KeyLike, *, default: V | None = None) -> BlockingLive[V]:
        return BlockingLive.of(FollowerBinding(self.binding, lambda view: view.live(key, default=default)))
