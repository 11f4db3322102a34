"""Watches, caches and owned keys when connections break: no event is missed, no stale value is served as current."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

import anyio
import anyio.lowlevel
import pytest

import trimaran
from tests.lib.client.ends import SOON_S, End
from tests.lib.client.proxy import Proxy
from tests.servers import ETCD
from trimaran_client.recipes.cache import Cache
from trimaran_client.recipes.leasing_kv import leasing
from trimaran_client.recipes.mirror import Copy
from trimaran_client.recipes.naming import Endpoint, EndpointManager
from trimaran_client.remote.failures import NotSent

pytestmark = pytest.mark.anyio


@pytest.fixture(params=["trimaran", ETCD])
def served(request: pytest.FixtureRequest, tmp_path: Path) -> End:
    kind = str(request.param)
    return End(kind, request.getfixturevalue(f"{kind}_url"), tmp_path, f"{request.node.originalname}-{tmp_path.name}")


@pytest.fixture
def proxy(served: End) -> Iterator[Proxy]:
    port = urlsplit(served.url).port
    assert port is not None
    with Proxy(port) as proxy:
        yield proxy


async def test_cache_catches_up_after_a_disconnect(served: End, proxy: Proxy) -> None:
    async with served.connect() as direct, trimaran.connect(proxy.url) as client:
        key, gone = served.key("p/k"), served.key("p/gone")
        await direct.put(gone, b"")
        with anyio.fail_after(SOON_S):
            async with Cache(client, served.key("p/")) as cache:
                changes = cache.changes()
                for n in range(3):
                    proxy.cut()
                    await direct.put(key, b"%d" % n)
                    await direct.delete(gone)
                    proxy.heal()
                    kv = await cache.get(key)
                    assert kv is not None
                    assert kv.value == b"%d" % n
                    assert await cache.get(gone) is None
                    last = await direct.put(gone, b"")
                    await cache.wait_revision(last.revision)
                    assert cache.peek_prefix() == (await direct.get_prefix(served.key("p/"))).kvs
                seen = [(await anext(changes)).kv.key for _ in range(9)]
        assert seen == [key.encode(), gone.encode(), gone.encode()] * 3


async def test_disconnected_owner_releases_its_key_after_reconnecting(served: End, proxy: Proxy) -> None:
    """While partitioned, the owner serves reads from its copy. This is correct because a writer waits for the owner."""
    prefix = served.key("leasing/")
    async with (
        served.connect() as direct,
        trimaran.connect(proxy.url) as client,
        leasing(client, prefix) as owner,
        leasing(direct, prefix) as writer,
    ):
        key = served.key("k")
        await direct.put(key, b"old")
        await owner.get(key)
        assert owner.owns(key)
        proxy.cut()
        with anyio.fail_after(SOON_S):
            async with anyio.create_task_group() as tasks:
                async with direct.watch(prefix + key) as watch:
                    tasks.start_soon(writer.put, key, b"new")
                    await anext(watch)  # the owner is asked to release the key, but the request does not reach it
                kv = await owner.get(key)
                assert kv is not None
                assert kv.value == b"old"
                assert await direct.get(key) == kv
                proxy.heal()
            kv = await owner.get(key)
        assert kv is not None
        assert kv.value == b"new"


async def test_copy_resumes_after_its_source_disconnects(served: End, proxy: Proxy) -> None:
    async with served.connect() as direct, trimaran.connect(proxy.url) as client:
        source, destination = served.key("from/"), served.key("to/")
        with anyio.fail_after(SOON_S):
            async with Copy(client, direct, source, destination) as copying:
                await anext(copying)
                last = 0
                for n in range(5):
                    proxy.reset()
                    await direct.put(f"{source}{n}", b"")
                    last = (await direct.delete(f"{source}{n - 1}")).revision if n else last
                async for progress in copying:
                    if progress.revision >= last:
                        break
            assert [kv.name for kv in await direct.get_prefix(destination)] == [f"{destination}4"]


async def test_resolver_catches_up_after_a_disconnect(served: End, proxy: Proxy) -> None:
    async with served.connect() as direct, trimaran.connect(proxy.url) as client:
        target = served.key("svc")
        with anyio.fail_after(SOON_S):
            async with EndpointManager(client, target).resolver() as resolver:
                proxy.cut()
                await EndpointManager(direct, target).add(f"{target}/a", Endpoint("a:1"))
                proxy.heal()
                async for endpoints in resolver:
                    if endpoints:
                        break
                assert list(resolver.addresses) == ["a:1"]


async def test_session_lost_in_an_outage_restarts_once_the_cluster_is_back(served: End, proxy: Proxy) -> None:
    # The dial timeout also limits the first connection and the final revocation, which have to succeed.
    async with served.connect() as direct, trimaran.connect(proxy.url, dial_timeout_s=3) as client:
        with anyio.fail_after(SOON_S):
            async with client.session(ttl_s=2) as session, anyio.create_task_group() as tasks:
                first = session.lease_id
                proxy.cut()
                await session.wait_lost()
                tasks.start_soon(session.restart)
                attempts = proxy.connections
                while proxy.connections < attempts + 5:
                    await anyio.lowlevel.checkpoint()
                with pytest.raises(NotSent):  # starts after the restart's call, so that one has failed too
                    await client.get(served.key())
                assert session.lost
                proxy.heal()
                while session.lost:
                    await anyio.lowlevel.checkpoint()
                assert session.lease_id in await direct.leases()
        assert first not in await direct.leases()
