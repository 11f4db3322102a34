"""Naming: the addresses of a service, kept in the store. Servers register them, clients watch them.

The layout is that of etcd's clients and grpc-go's resolver: key "<target>/<anything>", value {"Op": 0, "Addr":
"host:port", "Metadata": any}. Other values are ignored; if one replaces an endpoint, the endpoint is removed.
Source: etcd client/v3/naming/endpoints (endpoints_impl.go, internal/update.go), client/v3/naming/resolver.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from types import MappingProxyType
from typing import Any, TypeAlias

from trimaran_client.client import Client
from trimaran_client.data.kinds import check_async
from trimaran_client.data.named import Named
from trimaran_client.data.requests import Delete, KeyLike, Op, Put, encode_key
from trimaran_client.data.values import EventKind, KeyValue
from trimaran_client.following.follower import ValueFollower
from trimaran_client.following.prefix_feed import Changes, PrefixContents, PrefixFeed
from trimaran_client.life.lifetime import Lifetime


@dataclass(frozen=True, slots=True)
class Endpoint:
    """`metadata` is any JSON value; grpc-go's resolver does not use it."""

    address: str
    metadata: Any = None

    def encode(self) -> bytes:
        """Raises TypeError if `metadata` cannot be written as JSON."""
        fields = {"Op": 0, "Addr": self.address, "Metadata": self.metadata}
        return json.dumps(fields, separators=(",", ":"), ensure_ascii=False, allow_nan=False).encode()

    @classmethod
    def decode(cls, value: bytes) -> Endpoint | None:
        """None if it is not an endpoint. Like Go, accepts field names in upper or lower case, and missing fields."""
        try:
            fields = json.loads(value)
        except ValueError:
            return None
        if not isinstance(fields, dict):
            return None
        named = {name.lower(): field for name, field in fields.items()}
        address = named.get("addr") or ""
        return cls(address, named.get("metadata")) if isinstance(address, str) else None


@dataclass(frozen=True, slots=True)
class Added:
    """An endpoint was added or changed. `lease` is used in requests: when the lease ends, the endpoint is removed."""

    key: KeyLike
    endpoint: Endpoint
    lease: int = 0


@dataclass(frozen=True, slots=True)
class Deleted:
    key: KeyLike


Update: TypeAlias = Added | Deleted


class EndpointManager(Named):
    """The endpoints of one target. Keys are full keys of the store, and start with "<target>/"."""

    def __init__(self, client: Client, target: str) -> None:
        check_async(client)
        if not target:
            raise ValueError("target must not be empty: name the service, e.g. EndpointManager(client, 'shop/orders')")
        self.target = target
        self._prefix = f"{target}/".encode()
        self._client = client

    def _shown_name(self) -> str:
        return self.target

    async def add(self, key: KeyLike, endpoint: Endpoint, *, lease: int = 0) -> None:
        """Register an address under `key`, which must begin with `{target}/`. With a `lease`, it disappears when that ends."""
        await self.update([Added(key, endpoint, lease)])

    async def delete(self, key: KeyLike) -> None:
        """Remove the address that is registered under `key`."""
        await self.update([Deleted(key)])

    async def update(self, updates: Sequence[Update]) -> None:
        """Apply all updates at one revision.

        Raises ValueError for a key of another target, and then changes nothing.
        """
        await self._client.txn(success=[self._op(update) for update in updates])

    def _op(self, update: Update) -> Op:
        key = encode_key(update.key)
        if not key.startswith(self._prefix):
            raise ValueError(f"key {key!r} is outside target {self.target!r}: it must start with {self._prefix!r}")
        return Put(key, update.endpoint.encode(), update.lease) if isinstance(update, Added) else Delete(key)

    async def list(self, *, serializable: bool = False) -> dict[bytes, Endpoint]:
        """Read all registered endpoints, by their keys."""
        page = await self._client.get_prefix(self._prefix, serializable=serializable)
        return dict(_endpoints(page.kvs))

    def watch(self) -> EndpointWatch:
        """Follow the endpoints during a block: the first batch has the current ones, and each later batch their changes."""
        return EndpointWatch(self._client, self._prefix)

    def resolver(self) -> Resolver:
        """Keep the set of endpoints up to date in the background.

        >>> orders = trimaran.recipes.BlockingEndpointManager(store, "shop/orders")
        >>> _ = orders.add("shop/orders/1", trimaran.recipes.Endpoint("10.0.0.1:80"))
        >>> with orders.resolver() as resolver:
        ...     resolver.addresses
        ('10.0.0.1:80',)

        With a blocking store, the `with` block is optional. With an async one, use `async with`.
        """
        return Resolver(self.watch())


def _endpoints(kvs: Sequence[KeyValue]) -> Iterator[tuple[bytes, Endpoint]]:
    for kv in kvs:
        endpoint = Endpoint.decode(kv.value)
        if endpoint is not None:
            yield kv.key, endpoint


class EndpointWatch:
    """Batches of updates, each of one or more whole revisions. The first has all current endpoints, and may be empty.

    If changes were compacted before they were read, or the store was replaced, a batch has the differences instead.
    Cancelling a wait loses nothing.

    Attributes:
        endpoints: the endpoints by key, after the last batch. A view that changes with the next batch.
        revision: the revision of `endpoints`; 0 before the first batch.
    """

    def __init__(self, client: Client, prefix: bytes) -> None:
        self._following = PrefixFeed(client, prefix)
        self._current: dict[bytes, Endpoint] = {}
        self.endpoints: Mapping[bytes, Endpoint] = MappingProxyType(self._current)
        self.revision = 0
        self._lifetime = Lifetime("watch", "manager.watch()")

    async def __aenter__(self) -> EndpointWatch:
        with self._lifetime.opening():
            return self

    async def __aexit__(self, *_: object) -> None:
        self._lifetime.close()
        await self._following.__aexit__()

    def __aiter__(self) -> EndpointWatch:
        return self

    async def __anext__(self) -> tuple[Update, ...]:
        while True:
            self._lifetime.check()
            first = not self.revision
            news = await self._following.next()
            self.revision = news.revision if isinstance(news, PrefixContents) else max(self.revision, news.revision)
            updates = tuple(self._replaced(news) if isinstance(news, PrefixContents) else self._changed(news))
            if updates or first:
                return updates

    def _replaced(self, news: PrefixContents) -> Iterator[Update]:
        now = dict(_endpoints(news.kvs))
        yield from (Deleted(key) for key in self._current if key not in now)
        yield from (Added(key, endpoint) for key, endpoint in now.items() if self._current.get(key) != endpoint)
        self._current.clear()
        self._current.update(now)

    def _changed(self, news: Changes) -> Iterator[Update]:
        for event in news.events:
            endpoint = Endpoint.decode(event.kv.value) if event.kind is EventKind.PUT else None
            if endpoint is not None:
                self._current[event.kv.key] = endpoint
                yield Added(event.kv.key, endpoint)
            elif self._current.pop(event.kv.key, None) is not None:
                yield Deleted(event.kv.key)


class Resolver(ValueFollower[dict[bytes, Endpoint]]):
    """The current set of endpoints, updated by a background task during the block.

    Each `async for endpoints in resolver:` gives the current set, then the newest set after each change; it skips sets
    that were replaced while the loop was busy. If the server is unavailable for a while, no error is raised. Errors that
    end the watch permanently (permission revoked, embedded node closed) are raised by the loop and by `endpoints`.
    """

    def __init__(self, watch: EndpointWatch) -> None:
        super().__init__("resolver", "manager.resolver()", watch)
        self._watch = watch

    async def __aenter__(self) -> Resolver:
        """Returns when the first set is known."""
        with self._lifetime.opening():
            await self._watch.__aenter__()
            await anext(self._watch)
        self._tasks.start_soon(self._follow, self._update, "a resolver is no longer updated")
        return self

    @property
    def endpoints(self) -> dict[bytes, Endpoint]:
        """The endpoints by key, as a copy."""
        self._check()
        return dict(self._watch.endpoints)

    @property
    def addresses(self) -> tuple[str, ...]:
        """The addresses of all endpoints without duplicates, in the order of keys."""
        return tuple(dict.fromkeys(endpoint.address for _, endpoint in sorted(self.endpoints.items())))

    def _current(self) -> dict[bytes, Endpoint]:
        return self.endpoints

    async def _update(self) -> None:
        await anext(self._watch)
        self._publish()
