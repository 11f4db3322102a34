"""Calls, watches and leases when connections break: a proxy between the client and a member breaks them.

Two proxies in front of one member are two endpoints, so that failover is tested without a cluster; test_members_fail.py
has real ones. Each test checks one rule of retrying: what the client does, and what the member has executed.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from urllib.parse import urlsplit

import anyio
import pytest

import trimaran
from tests.lib.client.ends import SOON_S, End
from tests.lib.client.proxy import Proxy
from tests.servers import ETCD
from trimaran import Key, Put
from trimaran.api import errors
from trimaran.api.errors import ApiError
from trimaran_client import Client, EventKind
from trimaran_client.remote.caller import Deadline
from trimaran_client.remote.failures import ConnectionLost, NotSent

pytestmark = pytest.mark.anyio


@pytest.fixture(params=["trimaran", ETCD])
def end(request: pytest.FixtureRequest, tmp_path: Path) -> End:
    kind = str(request.param)
    return End(kind, request.getfixturevalue(f"{kind}_url"), tmp_path, request.node.originalname + tmp_path.name)


@pytest.fixture
def proxies(end: End) -> Iterator[tuple[Proxy, Proxy]]:
    port = urlsplit(end.url).port
    assert port is not None
    with ExitStack() as stack:
        yield stack.enter_context(Proxy(port)), stack.enter_context(Proxy(port))


@pytest.fixture
def proxy(proxies: tuple[Proxy, Proxy]) -> Proxy:
    return proxies[0]


async def until_version(client: Client, key: str, version: int) -> None:
    """Return once this existing key has reached the version."""
    kv = await client.get(key)
    assert kv is not None
    async with client.watch(key, start_revision=kv.mod_revision) as watch:
        async for event in watch:
            if event.kv.version >= version:
                return


# -- writes


async def test_write_whose_response_is_lost_is_not_resent(end: End, proxy: Proxy) -> None:
    """The server executed it, but the client cannot know that."""
    key = end.key()
    async with end.connect() as direct, trimaran.connect(proxy.url) as client:
        await client.put(key, b"first")
        proxy.stall(up=False)
        failures: list[ApiError] = []

        async def write() -> None:
            with pytest.raises(ApiError) as caught:
                await client.put(key, b"second")
            failures.append(caught.value)

        with anyio.fail_after(SOON_S):
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(write)
                await until_version(direct, key, 2)
                proxy.reset()
        assert isinstance(failures[0], ConnectionLost)
        assert not failures[0].retry_safe
        proxy.heal()
        await client.put(key, b"third")
        kv = await direct.get(key)
        assert kv is not None
        assert (kv.version, kv.value) == (3, b"third")


async def test_unsent_write_is_retried_at_another_endpoint(end: End, proxies: tuple[Proxy, Proxy]) -> None:
    one, two = proxies
    one.cut()
    key = end.key()
    async with trimaran.connect([one.url, two.url]) as client:
        with anyio.fail_after(SOON_S):
            for number in range(10):
                await client.put(key, b"%d" % number)
        kv = await client.get(key)
        assert kv is not None
        assert kv.version == 10
        assert one.url in client.passed_over
        assert two.url not in client.passed_over


async def test_unreachable_error_lists_the_endpoints_tried(end: End, proxies: tuple[Proxy, Proxy]) -> None:
    for each in proxies:
        each.cut()
    async with trimaran.connect([each.url for each in proxies], dial_timeout_s=0.3) as client:
        with anyio.fail_after(SOON_S), pytest.raises(NotSent) as caught:
            await client.put(end.key(), b"x")
        assert caught.value.retry_safe
        for each in proxies:
            assert each.url in str(caught.value)


async def test_recovered_endpoint_is_used_again(end: End, proxies: tuple[Proxy, Proxy]) -> None:
    one, two = proxies
    async with trimaran.connect([one.url, two.url], dial_timeout_s=SOON_S) as client:
        await client.put(end.key(), b"x")
        one.cut()
        two.cut()
        with anyio.fail_after(SOON_S):
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(client.get, end.key())
                while one.url not in client.passed_over or two.url not in client.passed_over:
                    await anyio.sleep(0.01)
                two.heal()
            assert one.url in client.passed_over
            two.cut()
            one.heal()
            kv = await client.get(end.key())
        assert kv is not None


async def test_transactions_are_executed_once_or_not_at_all(end: End, proxy: Proxy) -> None:
    """Several tasks increment a counter by compare-and-swap while connections are reset: no increment is lost."""
    key = end.key()
    acknowledged, unknown = [0], [0]

    async def add(client: Client, times: int) -> None:
        done = 0
        while done < times:
            kv = await client.get(key)
            value = int(kv.value) if kv is not None else 0
            compare = Key(key).missing if kv is None else Key(key).mod_revision == kv.mod_revision
            try:
                if await client.txn(compare=[compare], success=[Put(key, b"%d" % (value + 1))]):
                    acknowledged[0] += 1
                    done += 1
            except ApiError as error:
                assert not error.retry_safe, error
                unknown[0] += 1
                done += 1

    async with end.connect() as direct, trimaran.connect(proxy.url) as client:
        with anyio.fail_after(2 * SOON_S):
            async with anyio.create_task_group() as breaking:

                async def break_often() -> None:
                    while True:
                        before = proxy.down_bytes
                        while proxy.down_bytes < before + 2_000:
                            await anyio.sleep(0.001)
                        proxy.reset_after(500)

                breaking.start_soon(break_often)
                async with anyio.create_task_group() as adding:
                    for _ in range(5):
                        adding.start_soon(add, client, 60)
                breaking.cancel_scope.cancel()
        kv = await direct.get(key)
        assert kv is not None
        assert acknowledged[0] <= int(kv.value) <= acknowledged[0] + unknown[0]
        assert int(kv.value) == kv.version
        assert proxy.connections > 3


# -- reads


async def test_read_whose_response_is_lost_is_retried(end: End, proxy: Proxy) -> None:
    async with trimaran.connect(proxy.url) as client:
        await client.put(end.key(), b"there")
        with anyio.fail_after(SOON_S):
            for _ in range(20):
                proxy.reset_after(5)
                kv = await client.get(end.key())
                assert kv is not None
                assert kv.value == b"there"
        assert proxy.connections > 20


async def test_read_with_a_truncated_response_is_retried_in_full(end: End, proxy: Proxy) -> None:
    async with trimaran.connect(proxy.url) as client:
        for number in range(8):
            await client.put(end.key(f"{number}"), b"%d" % number * 100_000)
        proxy.reset_after(300_000)
        with anyio.fail_after(SOON_S):
            page = await client.get_prefix(end.key())
        assert [len(kv.value) for kv in page] == [100_000] * 8
        assert proxy.connections == 2


async def test_half_closed_connection_is_dropped_and_redialled(end: End, proxy: Proxy) -> None:
    async with trimaran.connect(proxy.url) as client:
        await client.put(end.key(), b"1")
        proxy.half_close()
        with anyio.fail_after(SOON_S):
            kv = await client.get(end.key())
        assert kv is not None
        assert kv.value == b"1"
        assert proxy.connections == 2


async def test_pings_detect_a_silent_endpoint_and_others_stay_in_use(end: End, proxies: tuple[Proxy, Proxy]) -> None:
    one, two = proxies
    urls = [one.url, two.url]
    async with trimaran.connect(urls, keepalive_interval_s=1, keepalive_timeout_s=0.5) as client:
        await client.put(end.key(), b"x")
        while one.connections == 0 or two.connections == 0:
            await anyio.sleep(0.01)
        one.stall()
        with anyio.fail_after(SOON_S):
            for _ in range(10):
                kv = await client.get(end.key())
                assert kv is not None
            while one.url not in client.passed_over:  # all calls may have gone to the other one
                await anyio.sleep(0.01)
        one.heal()


async def test_deadline_ends_a_call_and_names_the_timeout(end: End, proxy: Proxy) -> None:
    async with trimaran.connect(proxy.url) as client:
        await client.put(end.key(), b"x")
        proxy.stall()
        with anyio.fail_after(SOON_S), pytest.raises(Deadline, match=r"KV/Range took longer than 0\.2 s"):
            await client.using(timeout_s=0.2).get(end.key())
        proxy.heal()
        assert await client.get(end.key()) is not None


async def test_cancelled_call_leaves_the_connection_usable(end: End, proxy: Proxy) -> None:
    async with trimaran.connect(proxy.url) as client:
        await client.put(end.key(), b"x")
        proxy.stall(up=False)
        with anyio.move_on_after(0.05) as scope:
            await client.get(end.key())
        assert scope.cancelled_caught
        proxy.heal()
        with anyio.fail_after(SOON_S):
            assert await client.get(end.key()) is not None
        assert proxy.connections == 1


# -- endpoints


async def test_endpoints_are_used_round_robin(end: End, proxies: tuple[Proxy, Proxy]) -> None:
    async with trimaran.connect([each.url for each in proxies]) as client:
        with anyio.fail_after(SOON_S):
            while not all(each.connections for each in proxies):
                await client.get(end.key())
            await client.put(end.key(), b"v" * 10_000)
            before = [each.down_bytes for each in proxies]
            for _ in range(20):
                await client.get(end.key())
        shares = [each.down_bytes - start for each, start in zip(proxies, before, strict=True)]
        assert min(shares) > 80_000, shares


async def test_set_endpoints_moves_calls_watches_and_leases(end: End, proxies: tuple[Proxy, Proxy]) -> None:
    one, two = proxies
    async with trimaran.connect(one.url) as client, client.lease(5) as lease, client.watch(end.key()) as watch:
        client.set_endpoints(two.url)
        assert client.endpoints == (two.url,)
        await client.put(end.key(), b"x", lease=lease.id)
        with anyio.fail_after(SOON_S):
            event = await anext(watch)
        assert event.kv.value == b"x"
        one.cut()
        await client.put(end.key(), b"y")
        with anyio.fail_after(SOON_S):
            assert (await anext(watch)).kv.value == b"y"
        assert not lease.lost


async def test_sync_reads_endpoints_from_the_member_list(end: End, proxy: Proxy) -> None:
    async with trimaran.connect(proxy.url) as client:
        assert await client.sync() == (end.url,)
        assert client.endpoints == (end.url,)
        proxy.cut()
        assert await client.get(end.key()) is None


async def test_auto_sync_updates_endpoints_periodically(end: End, proxy: Proxy) -> None:
    async with trimaran.connect(proxy.url, auto_sync_interval_s=0.05) as client:
        with anyio.fail_after(SOON_S):
            while client.endpoints != (end.url,):
                await anyio.sleep(0.01)


# -- watches


async def test_watch_through_broken_connections_has_no_gap_and_no_duplicate(
    end: End, proxies: tuple[Proxy, Proxy]
) -> None:
    writes = 300
    urls = [each.url for each in proxies]
    async with end.connect() as direct, trimaran.connect(urls) as client, client.watch_prefix(end.key()) as watch:
        seen: list[tuple[int, bytes, int]] = []

        async def write() -> None:
            for number in range(writes):
                await direct.put(end.key(f"{number % 7}"), b"%d" % number)
                if number % 3 == 0:
                    await direct.txn(success=[Put(end.key("a"), b"%d" % number), Put(end.key("b"), b"%d" % number)])
                if number % 15 == 0:
                    proxies[number % 2].reset_after(number % 90)
                if number % 40 == 0:
                    proxies[(number // 40) % 2].reset()

        with anyio.fail_after(2 * SOON_S):
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(write)
                while len(seen) < writes + 2 * (writes // 3):
                    batch = await watch.next_batch()
                    seen += [(event.revision, event.kv.key, event.kv.version) for event in batch.events]
        assert len(set(seen)) == len(seen)
        assert [revision for revision, _, _ in seen] == sorted(revision for revision, _, _ in seen)
        assert sum(each.connections for each in proxies) > 10
        by_key: dict[bytes, list[int]] = {}
        for _, key, version in seen:
            by_key.setdefault(key, []).append(version)
        assert all(versions == list(range(1, len(versions) + 1)) for versions in by_key.values())


async def test_watch_that_resumes_into_compacted_history_raises(end: End, proxy: Proxy) -> None:
    async with end.connect() as direct, trimaran.connect(proxy.url) as client, client.watch(end.key()) as watch:
        proxy.cut()
        for number in range(5):
            result = await direct.put(end.key(), b"%d" % number)
        await direct.compact(result.revision)
        proxy.heal()
        with anyio.fail_after(SOON_S), pytest.raises(trimaran.client.WatchCompacted) as caught:
            await anext(watch)
        assert caught.value.compact_revision == result.revision
        async with client.watch(end.key(), start_revision=caught.value.compact_revision) as again:
            assert (await anext(again)).kv.value == b"4"


async def test_stalled_reader_blocks_no_other_watch_and_loses_nothing(end: End, proxy: Proxy) -> None:
    async with (
        trimaran.connect(proxy.url) as client,
        client.watch_prefix(end.key("slow")) as slow,
        client.watch(end.key("quick")) as quick,
    ):
        for number in range(60):
            await client.put(end.key(f"slow/{number}"), b"%d" % number * 50_000)
        await client.put(end.key("quick"), b"x")
        with anyio.fail_after(SOON_S):
            assert (await anext(quick)).kv.value == b"x"
            names = [(await anext(slow)).kv.name for _ in range(60)]
        assert names == [end.key(f"slow/{number}") for number in range(60)]


async def test_thousands_of_watches_share_one_stream_and_all_resume(end: End, proxy: Proxy) -> None:
    count = 2_000
    async with end.connect() as direct, trimaran.connect(proxy.url) as client:
        async with anyio.create_task_group() as tasks:
            got: list[str] = []
            ready = [0]

            async def watch_one(number: int) -> None:
                async with client.watch(end.key(f"{number}")) as watch:
                    ready[0] += 1
                    event = await anext(watch)
                    got.append(event.kv.name)

            with anyio.fail_after(2 * SOON_S):
                for number in range(count):
                    tasks.start_soon(watch_one, number)
                while ready[0] < count:
                    await anyio.sleep(0.01)
                assert proxy.connections == 1
                proxy.reset()
                for start in range(0, count, 100):
                    await direct.txn(success=[Put(end.key(f"{n}"), b"x") for n in range(start, start + 100)])
                while len(got) < count:
                    await anyio.sleep(0.01)
        assert proxy.connections == 2
        assert len(set(got)) == count


async def test_progress_is_reported_after_a_reconnect(end: End, proxy: Proxy) -> None:
    async with trimaran.connect(proxy.url) as client, client.watch(end.key()) as watch:
        await watch.request_progress()
        proxy.reset()
        with anyio.fail_after(SOON_S):
            batch = await watch.next_batch()
        assert batch.events == ()
        assert batch.revision >= 1


async def test_watch_cancelled_while_it_waits_loses_no_event(end: End, proxy: Proxy) -> None:
    async with trimaran.connect(proxy.url) as client, client.watch(end.key()) as watch:
        for number in range(20):
            with anyio.move_on_after(0):
                await anext(watch)
            await client.put(end.key(), b"%d" % number)
        with anyio.fail_after(SOON_S):
            assert [(await anext(watch)).kv.value for _ in range(20)] == [b"%d" % number for number in range(20)]


# -- leases


@pytest.mark.long
async def test_lease_outlives_its_connections(end: End, proxies: tuple[Proxy, Proxy]) -> None:
    """Meanwhile another lease of the same TTL, which is not renewed, expires twice.

    The lease really expires if this process is paused for two thirds of the TTL, so the TTL cannot be the minimum.
    """
    urls = [each.url for each in proxies]
    async with end.connect() as direct, trimaran.connect(urls) as client, client.lease(6) as lease:
        await client.put(end.key(), b"x", lease=lease.id)
        with anyio.fail_after(2 * SOON_S):
            for _ in range(2):
                other = await direct.lease_grant(lease.ttl_s)
                async with direct.watch(end.key("other")) as watch, anyio.create_task_group() as tasks:
                    await direct.put(end.key("other"), b"x", lease=other.id)
                    tasks.start_soon(_reset_often, proxies)
                    async for event in watch:
                        if event.kind is EventKind.DELETE:
                            break
                    tasks.cancel_scope.cancel()
        assert not lease.lost
        assert await direct.get(end.key()) is not None
        assert sum(each.connections for each in proxies) > 10


async def _reset_often(proxies: tuple[Proxy, Proxy]) -> None:
    while True:
        for each in proxies:
            await anyio.sleep(0.1)
            each.reset()


async def test_lease_that_cannot_be_renewed_is_reported_lost(end: End, proxy: Proxy) -> None:
    async with (
        end.connect() as direct,
        trimaran.connect(proxy.url, timeout_s=2, dial_timeout_s=0.5) as client,
        client.lease(2) as lease,
        direct.watch(end.key()) as watch,
    ):
        await client.put(end.key(), b"x", lease=lease.id)
        proxy.cut()
        with anyio.fail_after(SOON_S):
            await lease.wait_lost()
            with pytest.raises(trimaran.client.LeaseLost):
                lease.check()
            kinds = [(await anext(watch)).kind for _ in range(2)]
        assert kinds == [EventKind.PUT, EventKind.DELETE]


async def test_lease_revoked_by_another_client_is_reported_lost(end: End, proxy: Proxy) -> None:
    async with end.connect() as direct, trimaran.connect(proxy.url) as client, client.lease(2) as lease:
        await direct.lease_revoke(lease.id)
        with anyio.fail_after(SOON_S):
            await lease.wait_lost()
        with pytest.raises(errors.LeaseNotFound):
            await client.lease_renew(lease.id)


async def test_lease_is_revoked_when_cancelled_together_with_its_client(end: End) -> None:
    leases: list[int] = []
    async with end.connect() as direct:
        with anyio.CancelScope() as scope:
            async with end.connect() as client, client.lease(600) as lease:
                leases.append(lease.id)
                scope.cancel()
                await anyio.sleep_forever()
        assert not (await direct.lease_time_to_live(leases[0])).exists
