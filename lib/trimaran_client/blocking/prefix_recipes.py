"""Recipes that track a prefix, for threads: mirrors and copies, naming, the cache, leasing clients."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import timedelta
from functools import partial
from typing import Any

import anyio

from trimaran_client.blocking.adapters import (
    Adapter,
    ContextAdapter,
    Forwarded,
    PullingAdapter,
    adapted,
    binding_of,
    blocking,
    deriving,
    entering,
    inner_of,
    on_thread,
    portal_of,
    run_on_thread,
    same_as,
)
from trimaran_client.blocking.blocks import Entering
from trimaran_client.blocking.client import BlockingClient
from trimaran_client.blocking.followers import FollowerAdapter, FollowerBinding, FollowerLoop, ValueAdapter
from trimaran_client.blocking.waiting import call_in, may_be_lost
from trimaran_client.blocking.watching import BlockingScan, BlockingWatch
from trimaran_client.calls.backend import View
from trimaran_client.client import Client
from trimaran_client.data.kinds import check_blocking
from trimaran_client.data.requests import KeyLike, Op
from trimaran_client.data.values import Event, OpResult
from trimaran_client.following.prefix_feed import PAGE_SIZE
from trimaran_client.locks.session import TTL_S
from trimaran_client.recipes.cache import HISTORY, SIZE_BYTES_MAX, Cache, Peek, peek_unless_changing
from trimaran_client.recipes.leasing_kv import LeasingClient, leasing
from trimaran_client.recipes.mirror import TXN_OPS_MAX, Copy, CopyProgress, Mirror, copy
from trimaran_client.recipes.naming import Endpoint, EndpointManager, EndpointWatch, Resolver, Update
from trimaran_client.threads.portal import Portal

# -- mirrors and copies


class BlockingMirror(Adapter[Mirror]):
    """Iterate first over `base()`, then over the watch of `updates()`."""

    def __init__(
        self, client: BlockingClient, prefix: KeyLike, *, revision: int = 0, page_size: int = PAGE_SIZE
    ) -> None:
        check_blocking(client)
        super().__init__(portal_of(client), Mirror(inner_of(client), prefix, revision=revision, page_size=page_size))

    revision = Forwarded[int]()

    base = deriving(Mirror.base, BlockingScan)
    updates = entering(Mirror.updates, BlockingWatch)


class BlockingCopy(ContextAdapter[Copy], PullingAdapter[CopyProgress, Copy]):
    """A continuous copy of a prefix that you drive, one transaction at a time. The arguments are those of `copy_blocking`.

    >>> _ = store.put("config/port", b"8080")
    >>> with trimaran.recipes.BlockingCopy(store, store, "config/", "copy/") as copying:
    ...     copying.next(timeout_s=5).written
    1
    >>> store.get("copy/port").value
    b'8080'
    """

    def __init__(
        self,
        source: BlockingClient,
        destination: BlockingClient,
        prefix: KeyLike = "",
        dest_prefix: KeyLike | None = None,
        *,
        start_revision: int = 0,
        txn_ops_max: int = TXN_OPS_MAX,
        page_size: int = PAGE_SIZE,
    ) -> None:
        check_blocking(source, destination)
        inner = Copy(
            inner_of(source),
            _as_destination(source, destination),
            prefix,
            dest_prefix,
            start_revision=start_revision,
            txn_ops_max=txn_ops_max,
            page_size=page_size,
        )
        super().__init__(portal_of(source), inner)


def copy_blocking(
    source: BlockingClient,
    destination: BlockingClient,
    prefix: KeyLike = "",
    dest_prefix: KeyLike | None = None,
    *,
    start_revision: int = 0,
    txn_ops_max: int = TXN_OPS_MAX,
) -> None:
    """Copy the keys under `prefix` to another store, and then every later change, until it is interrupted or a store is closed.

    >>> trimaran.recipes.copy_blocking(store, other_store, "config/")  # doctest: +SKIP

    `dest_prefix` replaces the prefix, which by default stays the same. With `start_revision`, only the
    changes from that revision on are copied. Raises WatchCompacted if changes are lost. `BlockingCopy`
    also reports its progress.
    """
    check_blocking(source, destination)
    to = _as_destination(source, destination)
    call = partial(copy, start_revision=start_revision, txn_ops_max=txn_ops_max)
    call_in(portal_of(source), call, inner_of(source), to, prefix, dest_prefix)


def _as_destination(source: BlockingClient, destination: BlockingClient) -> Client:
    if portal_of(source) is portal_of(destination):
        return inner_of(destination)
    return Client(_CrossThread(portal_of(source), destination))


class _CrossThread(View):
    """Makes a client in another portal's thread usable as the destination of a copy."""

    def __init__(self, here: Portal[Any], client: BlockingClient) -> None:
        super().__init__(inner_of(client).backend)
        self._here = here
        self._there = portal_of(client)

    async def do(self, op: Op, *, endpoint: str | None = None) -> OpResult:
        future = self._there.submit(self.inner.do, op, endpoint=endpoint)
        done = anyio.Event()
        future.add_done_callback(lambda _: self._here.post(done.set))
        try:
            await done.wait()
        except BaseException:
            future.cancel()
            raise
        return future.result()


# -- naming


class BlockingEndpointWatch(PullingAdapter[tuple[Update, ...], EndpointWatch]):
    @property
    def endpoints(self) -> Mapping[bytes, Endpoint]:
        """A copy of the endpoints, after the last batch."""
        return run_on_thread(self._portal, lambda: dict(self._inner.endpoints))

    revision = Forwarded[int]()


class BlockingResolver(ValueAdapter[dict[bytes, Endpoint], Resolver]):
    @property
    def endpoints(self) -> dict[bytes, Endpoint]:
        return run_on_thread(self._portal, lambda: self._inner.endpoints)

    @property
    def addresses(self) -> tuple[str, ...]:
        return run_on_thread(self._portal, lambda: self._inner.addresses)


class BlockingEndpointManager(Adapter[EndpointManager]):
    """Registers and discovers the addresses of the service `target`.

    >>> from trimaran.recipes import BlockingEndpointManager, Endpoint
    >>> orders = BlockingEndpointManager(store, "shop/orders")
    >>> with store.session() as session:
    ...     _ = orders.add("shop/orders/1", Endpoint("10.0.0.1:80"), lease=session.lease_id)
    ...     [each.address for each in orders.list().values()]
    ['10.0.0.1:80']

    Each key must begin with `{target}/`, or the call raises ValueError.
    """

    def __init__(self, client: BlockingClient, target: str) -> None:
        check_blocking(client)
        self._binding = binding_of(client).view(lambda inner: EndpointManager(inner, target))
        self.target = target

    add = blocking(EndpointManager.add)
    delete = blocking(EndpointManager.delete)
    update = blocking(EndpointManager.update)
    list = blocking(EndpointManager.list)
    watch = entering(EndpointManager.watch, BlockingEndpointWatch)

    @same_as(EndpointManager.resolver)
    def resolver(self) -> BlockingResolver:
        return adapted(BlockingResolver, FollowerBinding(self._binding, EndpointManager.resolver))


# -- the cache


class BlockingCacheChanges(FollowerLoop[Event]):
    """The changes of a cache, in order."""


class BlockingCache(FollowerAdapter[Cache]):
    """A local copy of the keys under `prefix`, which a watch keeps up to date.

    >>> _ = store.put("config/port", b"8080")
    >>> with trimaran.recipes.BlockingCache(store, "config/") as cache:
    ...     cache.peek("config/port").kv.value
    b'8080'

    The `with` block is optional: the first use opens it. Opening raises TooLarge if the keys take more
    than `size_bytes_max`. `history` is the number of changes that a slow reader of `changes` may fall
    behind.
    """

    def __init__(
        self,
        client: BlockingClient,
        prefix: KeyLike,
        *,
        size_bytes_max: int = SIZE_BYTES_MAX,
        history: int = HISTORY,
        page_size: int = PAGE_SIZE,
    ) -> None:
        check_blocking(client)
        make = partial(Cache, prefix=prefix, size_bytes_max=size_bytes_max, history=history, page_size=page_size)
        self._binding = FollowerBinding(binding_of(client), make)

    @property
    def prefix(self) -> bytes:
        return self._binding.inner.prefix

    revision = Forwarded[int]()
    size_bytes = Forwarded[int]()
    error = Forwarded[Exception | None]()

    def __len__(self) -> int:
        return len(self._inner)

    @same_as(Cache.peek)
    def peek(self, key: KeyLike) -> Peek:
        bound = self._binding.current()
        bound.portal.check_open()
        if not (bound.portal.is_closing or may_be_lost()):  # otherwise the client's thread raises the right error
            found = peek_unless_changing(bound.inner, key)
            if found is not None:
                return found
        return run_on_thread(bound.portal, partial(bound.inner.peek, key))

    peek_prefix = on_thread(Cache.peek_prefix)
    get = blocking(Cache.get)
    wait_revision = blocking(Cache.wait_revision)

    @same_as(Cache.changes)
    def changes(self) -> BlockingCacheChanges:
        changes = run_on_thread(self._portal, self._inner.changes)
        return BlockingCacheChanges(self._portal, changes, self)


# -- leasing clients


class BlockingLeasingClient(BlockingClient):
    def __init__(self, portal: Portal[Any], inner: LeasingClient) -> None:
        super().__init__(portal, inner)
        self._leasing = inner

    lease_id = Forwarded[int]()

    @same_as(LeasingClient.owns)
    def owns(self, key: KeyLike) -> bool:
        return run_on_thread(self._portal, partial(self._leasing.owns, key))


def leasing_blocking(
    client: BlockingClient, prefix: KeyLike, *, ttl_s: int | timedelta = TTL_S
) -> Entering[BlockingLeasingClient]:
    """Return a client that owns the keys that it reads, and serves them locally until another such client writes.

    >>> _ = store.put("config", b"1")
    >>> with trimaran.recipes.leasing_blocking(store, "_leasing/") as cached:
    ...     cached.get("config").value, cached.owns("config")
    (b'1', True)

    Its reads are correct only if every writer uses a leasing client with the same `prefix`, under which
    the owners are recorded. If this client dies, others wait up to `ttl_s`, 60 s by default, to write
    its keys.
    """
    check_blocking(client)
    return Entering(portal_of(client), partial(leasing, inner_of(client), prefix, ttl_s=ttl_s), BlockingLeasingClient)
