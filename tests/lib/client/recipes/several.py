"""Several clients of one server, and functions that wait for an event of another client, never for a fixed time."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

import anyio
import pytest

from tests.lib.client.ends import SOON_S, End
from trimaran import recipes
from trimaran_client import Client, Get, KeyLike, KeyValue, RangePage

#: The shortest TTL that etcd grants.
SHORTEST_TTL_S = 2
#: The blocks of each kind of holder, for a client or a session of any kind. Only a session has the last.
HOLDS = {
    "lock": lambda owner: owner.lock("orders"),
    "semaphore": lambda owner: owner.semaphore("orders", 1),
    "election": lambda owner: owner.election("orders").campaign(b"me"),
    "write lock": lambda owner: (recipes.RWMutex if isinstance(owner, recipes.Session) else recipes.BlockingRWMutex)(
        owner, "orders"
    ).write(),
}


@asynccontextmanager
async def clients(end: End, count: int = 2) -> AsyncIterator[list[Client]]:
    """Clients with a connection each; for an embedded node, `count` times the same client. Has a timeout."""
    with anyio.fail_after(2 * SOON_S):
        async with AsyncExitStack() as stack:
            first = await stack.enter_async_context(end.connect())
            others = [
                first if end.is_embedded else await stack.enter_async_context(end.connect()) for _ in range(count - 1)
            ]
            yield [first, *others]


async def until_keys(client: Client, prefix: KeyLike, count: int) -> list[KeyValue]:
    """Wait until there are `count` keys under `prefix`; returns them, oldest first."""
    async with client.watch_prefix(prefix) as watch:
        while len(page := await client.get_prefix(prefix, sort_by="create_revision")) != count:
            await anext(watch)
        return list(page)


async def keys(client: Client, prefix: KeyLike) -> list[bytes]:
    return [kv.key for kv in await client.get_prefix(prefix, sort_by="create_revision")]


def completed_reads(client: Client, monkeypatch: pytest.MonkeyPatch) -> list[Get]:
    """A live list of the reads that the client completes from now on."""
    completed: list[Get] = []
    request = client.request

    async def count(get: Get) -> RangePage:
        page = await request(get)
        completed.append(get)
        return page

    monkeypatch.setattr(client, "request", count)
    return completed


@asynccontextmanager
async def client_of(end):
    """One client, in a namespace of the test's own."""
    async with clients(end, 1) as [client]:
        yield client.namespace(end.key())
