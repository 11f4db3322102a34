"""Every recipe inside a namespace, and over an ordering or leasing client: it works, and writes no key outside."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager

import anyio
import pytest

from tests.lib.client.ends import SOON_S, End
from trimaran_client import Client
from trimaran_client.queues.priority_queue import PriorityQueue
from trimaran_client.queues.queue import Queue
from trimaran_client.recipes.barrier import Barrier
from trimaran_client.recipes.cache import Cache
from trimaran_client.recipes.double_barrier import DoubleBarrier
from trimaran_client.recipes.leasing_kv import leasing
from trimaran_client.recipes.mirror import Copy
from trimaran_client.recipes.naming import Endpoint, EndpointManager
from trimaran_client.recipes.ordering import ordered
from trimaran_client.recipes.rwmutex import RWMutex
from trimaran_client.recipes.transactional import Transaction, stm

pytestmark = [pytest.mark.long, pytest.mark.anyio]


async def lock(client: Client) -> None:
    async with client.session() as session, session.lock("lock") as held:
        assert await client.txn(compare=[held.held])


async def rwmutex(client: Client) -> None:
    async with client.session() as one, client.session() as two:
        async with RWMutex(one, "rw").read(), RWMutex(two, "rw").read():
            pass
        async with RWMutex(two, "rw").write():
            pass


async def election(client: Client) -> None:
    async with client.election("election").campaign(b"me"):
        assert (await client.election("election").leader()).value == b"me"


async def queues(client: Client) -> None:
    await Queue(client, "queue").enqueue(b"1")
    assert await Queue(client, "queue").dequeue() == b"1"
    await PriorityQueue(client, "priorities").enqueue(b"low", 2)
    await PriorityQueue(client, "priorities").enqueue(b"high", 1)
    assert await PriorityQueue(client, "priorities").dequeue() == b"high"


async def barriers(client: Client) -> None:
    barrier = Barrier(client, "barrier")
    await barrier.hold()
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(barrier.wait)
        await barrier.release()
    async with client.session() as session, DoubleBarrier(session, "double", count=1):
        pass


async def transaction(client: Client) -> None:
    async def increment(txn: Transaction) -> int:
        value = int(await txn.get("counter") or b"0") + 1
        txn.put("counter", b"%d" % value)
        return value

    assert [await stm(client, increment) for _ in range(3)] == [1, 2, 3]


async def cache(client: Client) -> None:
    async with Cache(client, "cached/") as copy:
        await client.put("cached/k", b"v")
        assert await copy.get("cached/k") == await client.get("cached/k")


async def naming(client: Client) -> None:
    manager = EndpointManager(client, "service")
    await manager.add("service/a", Endpoint("a:1"))
    async with manager.resolver() as resolver:
        assert resolver.endpoints == {b"service/a": Endpoint("a:1")}


async def mirror(client: Client) -> None:
    await client.put("from/k", b"v")
    async with Copy(client, client, "from/", "to/") as copying:
        while (await anext(copying)).revision == 0:
            pass
    kv = await client.get("to/k")
    assert kv is not None
    assert kv.value == b"v"


RECIPES = [lock, rwmutex, election, queues, barriers, transaction, cache, naming, mirror]


@asynccontextmanager
async def namespaced(client: Client) -> AsyncIterator[Client]:
    yield client.namespace("deeper/")


@asynccontextmanager
async def in_order(client: Client) -> AsyncIterator[Client]:
    yield ordered(client)


@asynccontextmanager
async def leased(client: Client) -> AsyncIterator[Client]:
    async with leasing(client, "leasing/") as cached:
        yield cached


@pytest.mark.parametrize("view", [namespaced, in_order, leased])
@pytest.mark.parametrize("recipe", RECIPES)
async def test_recipe_works_inside_a_namespace(
    end: End, recipe: Callable[[Client], Awaitable[None]], view: Callable[[Client], AbstractAsyncContextManager[Client]]
) -> None:
    async with end.connect() as client:
        inside, last = end.key("inside/"), end.key("last")
        async with client.watch_prefix(end.key()) as watch:
            with anyio.fail_after(SOON_S):
                async with view(client.namespace(inside)) as viewed:
                    await recipe(viewed)
                await client.put(last, b"")
                written = []
                async for event in watch:
                    if event.kv.name == last:
                        break
                    written.append(event.kv.name)
        assert written, "its writes are visible"
        assert [name for name in written if not name.startswith(inside)] == []
