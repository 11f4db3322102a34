"""Naming: endpoints in the key layout of etcd's Go client, listed, watched and kept up to date."""

from __future__ import annotations

import json

import anyio
import pytest

from tests.lib.client.ends import SOON_S, End
from trimaran_client import WatchCompacted
from trimaran_client.recipes.naming import Added, Deleted, Endpoint, EndpointManager, EndpointWatch

pytestmark = pytest.mark.anyio


async def test_endpoint_is_stored_as_by_the_go_client(end: End) -> None:
    """client/v3/naming/endpoints/internal/update.go: Op, Addr, Metadata."""
    async with end.connect() as client:
        manager = EndpointManager(client, end.key("svc"))
        key = end.key("svc/a")
        await manager.add(key, Endpoint("127.0.0.1:2379", {"weight": 3}))
        found = await client.get(key)
        assert found is not None
        assert found.value == b'{"Op":0,"Addr":"127.0.0.1:2379","Metadata":{"weight":3}}'
        assert await manager.list() == {key.encode(): Endpoint("127.0.0.1:2379", {"weight": 3})}


@pytest.mark.parametrize(
    ("value", "endpoint"),
    [
        (b'{"Op":0,"Addr":"h:1","Metadata":null}', Endpoint("h:1")),
        (b'{"addr":"h:1"}', Endpoint("h:1")),
        (b'{"Metadata":"m"}', Endpoint("", "m")),
        (b'{"Op":0,"Addr":"h:\\u003c1\\u003e","Metadata":[1.5]}', Endpoint("h:<1>", [1.5])),
        (b'{"Addr":7}', None),
        (b"h:1", None),
        (b"[]", None),
        (b"\xff", None),
    ],
)
async def test_values_are_read_as_go_reads_them(value: bytes, endpoint: Endpoint | None) -> None:
    assert Endpoint.decode(value) == endpoint


async def test_updates_are_atomic(end: End) -> None:
    async with end.connect() as client:
        manager = EndpointManager(client, end.key("svc"))
        a, b = end.key("svc/a"), end.key("svc/b")
        await manager.update([Added(a, Endpoint("a:1")), Added(b, Endpoint("b:1"))])
        first, second = await client.get(a), await client.get(b)
        assert first is not None
        assert second is not None
        assert first.mod_revision == second.mod_revision
        with pytest.raises(ValueError, match="must start with"):
            await manager.update([Deleted(a), Added(end.key("svc2/c"), Endpoint("c:1"))])
        assert len(await manager.list(serializable=True)) == 2
        await manager.delete(a)
        assert list(await manager.list()) == [b.encode()]


async def test_endpoint_is_removed_with_its_lease(end: End) -> None:
    async with end.connect() as client:
        manager = EndpointManager(client, end.key("svc"))
        async with client.lease(60) as lease:
            await manager.add(end.key("svc/a"), Endpoint("a:1"), lease=lease.id)
            assert len(await manager.list()) == 1
        assert await manager.list() == {}


async def test_watch_delivers_current_endpoints_and_then_changes(end: End) -> None:
    async with end.connect() as client:
        manager = EndpointManager(client, end.key("svc"))
        a, b = end.key("svc/a").encode(), end.key("svc/b").encode()
        await manager.add(a, Endpoint("a:1"))
        with anyio.fail_after(SOON_S):
            async with manager.watch() as watch:
                assert await anext(watch) == (Added(a, Endpoint("a:1")),)
                await client.put(end.key("svc2"), b"of another target")
                await manager.update([Added(b, Endpoint("b:1")), Deleted(a)])
                assert await anext(watch) == (Added(b, Endpoint("b:1")), Deleted(a))
                assert watch.endpoints == {b: Endpoint("b:1")}
                await client.put(b, b"no endpoint any more")
                assert await anext(watch) == (Deleted(b),)
                await client.put(b, b"still none")
                await manager.delete(b)
                await manager.add(a, Endpoint("a:2"))
                assert await anext(watch) == (Added(a, Endpoint("a:2")),)


async def test_watch_of_a_target_without_endpoints_begins_with_an_empty_batch(end: End) -> None:
    async with end.connect() as client, EndpointManager(client, end.key("svc")).watch() as watch:
        assert await anext(watch) == ()


async def test_watch_delivers_the_difference_after_a_compaction(end: End, monkeypatch: pytest.MonkeyPatch) -> None:
    async with end.connect() as client:
        manager = EndpointManager(client, end.key("svc"))
        keys = [end.key(f"svc/{name}").encode() for name in "abcd"]
        await manager.update([Added(key, Endpoint("old:1")) for key in keys[:3]])
        with anyio.fail_after(SOON_S):
            async with manager.watch() as watch:
                await anext(watch)
                lose_the_watch(watch, monkeypatch)
                await manager.update(
                    [Deleted(keys[0]), Added(keys[1], Endpoint("new:1")), Added(keys[3], Endpoint("new:2"))]
                )
                assert set(await anext(watch)) == {
                    Deleted(keys[0]),
                    Added(keys[1], Endpoint("new:1")),
                    Added(keys[3], Endpoint("new:2")),
                }
                monkeypatch.undo()
                await manager.delete(keys[3])
                assert await anext(watch) == (Deleted(keys[3]),)


def lose_the_watch(watch: EndpointWatch, monkeypatch: pytest.MonkeyPatch) -> None:
    """End the running watch as if its history were compacted: not every server can be made to do that."""

    async def compacted() -> None:
        raise WatchCompacted(1)

    inner = watch._following._watch
    assert inner is not None
    monkeypatch.setattr(inner, "next_batch", compacted)


async def test_resolver_keeps_the_current_set(end: End) -> None:
    async with end.connect() as client:
        manager = EndpointManager(client, end.key("svc"))
        a, b = end.key("svc/a"), end.key("svc/b")
        await manager.add(b, Endpoint("b:1"))
        with anyio.fail_after(SOON_S):
            async with manager.resolver() as resolver:
                assert list(resolver.addresses) == ["b:1"]
                assert await anext(resolver) == {b.encode(): Endpoint("b:1")}
                await manager.add(a, Endpoint("a:1"))
                async for endpoints in resolver:
                    if len(endpoints) == 2:
                        break
                assert list(resolver.addresses) == ["a:1", "b:1"]
                await manager.update([Deleted(a), Deleted(b)])
                async for endpoints in resolver:
                    if not endpoints:
                        break
                assert resolver.endpoints == {}


async def test_naming_works_in_a_namespace(end: End) -> None:
    async with end.connect() as client:
        inside = client.namespace(end.key("app/"))
        manager = EndpointManager(inside, "svc")
        await manager.add("svc/a", Endpoint("a:1"))
        async with manager.watch() as watch:
            assert await anext(watch) == (Added(b"svc/a", Endpoint("a:1")),)
        found = await client.get(end.key("app/svc/a"))
        assert found is not None
        assert json.loads(found.value)["Addr"] == "a:1"
