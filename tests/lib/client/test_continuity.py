"""A client notices that its store was restored or replaced, and does not mistake a lagging member for that."""

from __future__ import annotations

import shutil
from contextlib import asynccontextmanager, suppress
from types import SimpleNamespace

import anyio
import pytest

import trimaran
from tests import servers
from tests.lib.client.ends import SOON_S
from trimaran import errors, recipes
from trimaran.api import messages as pb
from trimaran.client import TEXT, Permission
from trimaran_client.data import wire
from trimaran_client.life.closed import ClientClosed
from trimaran_client.life.tasks import Tasks
from trimaran_client.remote.backend import RemoteBackend
from trimaran_client.remote.channel import Channel
from trimaran_client.remote.cluster_check import ClusterCheck
from trimaran_client.remote.continuity import Continuity
from trimaran_client.remote.watches import Watches

OLD_REVISION = 20
#: Whether the cluster ID changes, and the revision of the new store.
CHANGES = {"lower": (True, 10), "equal": (True, OLD_REVISION), "higher": (True, 30), "same ID": (False, 10)}


@pytest.fixture(params=["trimaran", servers.ETCD])
def server(request):
    return getattr(servers, request.param)


async def fill(url, value, revision, auth):
    """Both stores get the same keys at the same revisions, so only the values differ."""
    async with trimaran.connect(url) as client:
        await client.put("app/flag", value.encode())
        await client.put("app/service/1", recipes.Endpoint(value).encode())
        await client.put("app/election/1", value.encode())
        await client.put("app/barrier" if value == "old" else f"app/queue/{1:019}", b"job")
        while (await client.put("filler", b"")).revision < revision:
            pass
        if not auth:
            return
        await client.auth.role_add("app")
        await client.auth.role_grant_permission("app", Permission.readwrite("app/", prefix=True))
        for name in "root", "app":
            await client.auth.user_add(name, "secret")
            await client.auth.user_grant_role(name, name)
        await client.auth.enable()


@asynccontextmanager
async def replaceable(describe, folder, change, *, auth):
    """A client in a namespace, and a function that puts another store in the place of its own."""
    has_new_id, revision = CHANGES[change]
    login = {"user": "app", "password": "secret"} if auth else {}
    flags = ["--initial-cluster-token", "new"] if has_new_id else []
    with servers.running(describe(folder / "new", *flags)) as new:
        await fill(new.url, "new", revision, auth)

    def replace():
        old.kill()
        shutil.rmtree(old.directory / "data")
        shutil.move(new.directory / "data", old.directory / "data")
        old.start()

    with servers.running(describe(folder / "old")) as old, anyio.fail_after(2 * SOON_S):
        await fill(old.url, "old", OLD_REVISION, auth)
        async with trimaran.connect(old.url, **login) as client:
            yield client.namespace("app/"), replace


@pytest.mark.long
@pytest.mark.anyio
@pytest.mark.parametrize("change", CHANGES)
async def test_followers_load_the_new_store(server, tmp_path, change):
    """The program makes no call, so only the watch stream can notice."""
    async with (
        replaceable(server, tmp_path, change, auth=True) as (client, replace),
        anyio.create_task_group() as waiters,
    ):
        waiters.start_soon(recipes.Queue(client, "queue").dequeue)
        waiters.start_soon(recipes.Barrier(client, "barrier").wait)
        async with (
            client.watch("flag") as watch,
            client.typed(TEXT).live("flag") as live,
            recipes.Cache(client, "flag") as cache,
            recipes.EndpointManager(client, "service").resolver() as resolver,
        ):
            changes, leaders = cache.changes(), client.election("election").observe()
            for each in live, resolver, leaders:
                await anext(each)
            replace()
            with pytest.raises(errors.StoreReplaced):
                await anext(watch)
            assert isinstance(live.error, errors.StoreReplaced) or live.value == "new"
            assert (await anext(live), live.error) == ("new", None)
            assert (await anext(changes)).kv.value == (await anext(leaders)).value == b"new"
            assert await anext(resolver) == {b"service/1": recipes.Endpoint("new")}
            await cache.wait_revision((await client.put("flag", b"newer")).revision)
            assert (cache.peek("flag").kv.value, await anext(live)) == (b"newer", "newer")


@pytest.mark.long
@pytest.mark.anyio
@pytest.mark.parametrize("change", ["higher", "same ID"])
async def test_first_call_after_a_restore_invalidates_the_old_state(server, tmp_path, change):
    async with (
        replaceable(server, tmp_path, change, auth=False) as (client, replace),
        recipes.Cache(client, "flag") as cache,
        recipes.leasing(client, "_leasing/") as cached,
        client.lock("lock") as lock,
    ):
        mirror = recipes.Mirror(client, "", page_size=1)
        await anext(base := mirror.base())
        await cached.get("flag")
        replace()
        assert (await cache.get("flag")).value == (await cached.get("flag")).value == b"new"
        with pytest.raises((errors.StoreReplaced, errors.FutureRev)):
            await anext(base)
        with pytest.raises(errors.StoreReplaced):
            mirror.updates()
        await lock.wait_lost()


@pytest.mark.long
def test_blocking_watch_survives_a_restart_but_not_a_wipe(server, tmp_path):
    def wipe():
        member.kill()
        shutil.rmtree(tmp_path / "data")
        member.start()

    with servers.running(server(tmp_path)) as member, trimaran.connect_blocking(member.url) as client:
        client.put("k", b"")
        wipe()
        with client.watch("k") as watch, client.watch("k", start_revision=3) as future:
            member.kill()
            member.start()
            client.get("k")  # unlike a write, it is retried until the client has reconnected
            assert client.put("k", b"").revision == watch.next(SOON_S).revision
            assert client.put("k", b"").revision == future.next(SOON_S).revision
            wipe()
            with pytest.raises(errors.StoreReplaced):
                future.next(SOON_S)


@pytest.mark.anyio
@pytest.mark.parametrize("failure", [None, errors.LeaderChanged, errors.PermissionDenied])
async def test_lagging_member_does_not_end_a_watch(trimaran_url, monkeypatch, failure):
    on_message, unary, reads = Watches.on_message, Channel.unary, []

    async def lagging(self, message, channel):
        response = pb.WatchResponse.FromString(message)
        if response.created:
            response.header.revision = 1
        await on_message(self, response.SerializeToString(), channel)

    async def failing_once(self, path, *args, **options):
        if path == wire.RANGE:
            reads.append(path)
            if failure and len(reads) == 1:
                raise failure
        return await unary(self, path, *args, **options)

    monkeypatch.setattr(Watches, "on_message", lagging)
    monkeypatch.setattr(Channel, "unary", failing_once)
    async with trimaran.connect(trimaran_url) as client:
        put = await client.put("lagging", b"")
        async with client.watch("lagging", start_revision=put.revision) as watch, client.watch("lagging"):
            assert (await anext(watch)).revision == put.revision
    assert len(reads) == (2 if failure is errors.LeaderChanged else 1)


@pytest.mark.anyio
async def test_close_during_the_check_fails_a_read_but_not_a_write_that_was_applied(trimaran_url, monkeypatch):
    async def closed(*_):
        raise ClientClosed

    async with trimaran.connect(trimaran_url) as client:
        with monkeypatch.context() as patch:
            patch.setattr(type(client.backend._watches.continuity.seen), "continues", lambda *_: False)
            patch.setattr(RemoteBackend, "_examine", closed)
            written = await client.put("closing", b"")
            with pytest.raises(ClientClosed):
                await client.get_prefix("closing")
        assert (await client.get("closing")).mod_revision == written.revision


@pytest.mark.long
@pytest.mark.anyio
async def test_lock_is_lost_even_if_the_restored_store_has_its_key(server, tmp_path):
    """There, the key still waits behind that of the previous holder."""
    with servers.running(server(tmp_path)) as member, anyio.fail_after(2 * SOON_S):
        async with trimaran.connect(member.url) as client, client.session() as session:
            await client.put("lock/earlier", b"")
            await client.put(f"lock/{session.lease_id:x}", b"", lease=session.lease_id)
            member.kill()
            shutil.copytree(tmp_path / "data", tmp_path / "backup", ignore=shutil.ignore_patterns("trimaran.run"))
            member.start()
            await client.get("lock/earlier")
            await client.delete("lock/earlier")
            async with session.lock("lock") as lock:
                member.kill()
                shutil.rmtree(tmp_path / "data")
                shutil.move(tmp_path / "backup", tmp_path / "data")
                member.start()
                await lock.wait_lost()
                assert await client.get(lock.key)
                assert not await client.txn(compare=[lock.held])
                claim = lock._held()
            assert [kv.key for kv in await client.get_prefix("lock/")] == [b"lock/earlier"]
            await client.delete("lock/earlier")
            async with session.lock("lock") as later:
                await claim.leave()
                assert await client.txn(compare=[later.held])


@pytest.mark.anyio
@pytest.mark.parametrize("serializable", [False, True])
async def test_response_from_the_cache_of_a_proxy_is_not_a_restore(trimaran_url, monkeypatch, serializable):
    unary = Channel.unary

    async def cached(self, path, request, *args, **options):
        response = pb.RangeResponse.FromString(await unary(self, path, request, *args, **options))
        if not pb.RangeRequest.FromString(request).range_end:
            response.header.revision, response.header.cluster_id = 1, 7
        return response.SerializeToString()

    async with trimaran.connect(trimaran_url) as client:
        await client.put("cached", b"")
        monkeypatch.setattr(Channel, "unary", cached)
        assert await client.get("cached", serializable=serializable)
        assert client.backend.generation == 0


@pytest.fixture
def two_clusters(server, tmp_path):
    with (
        servers.running(server(tmp_path / "one")) as one,
        servers.running(server(tmp_path / "two", "--initial-cluster-token", "two")) as two,
    ):
        yield one, two


@pytest.mark.long
def test_endpoints_of_two_clusters_are_refused_until_one_is_removed(two_clusters):
    one, two = two_clusters
    with trimaran.connect_blocking(one.url, probe_interval_s=600) as client, client.watch("flag") as watch:
        client.put("k", b"")
        client.set_endpoints([one.url, two.url])
        ids = [client.maintenance.status(endpoint=each.url).cluster_id for each in two_clusters]
        with pytest.raises(errors.MixedClusters) as sent:  # noqa: PT012 - either call may go to the second cluster
            client.put("k", b"")
            client.put("k", b"")
        assert not sent.value.retry_safe
        for member, cluster_id in zip(two_clusters, ids, strict=True):
            assert f"{member.url} has the cluster ID {cluster_id:x}" in sent.value.text
        with pytest.raises(errors.MixedClusters) as refused:
            client.put("refused", b"")
        assert refused.value.retry_safe
        assert client.maintenance.status(endpoint=two.url).cluster_id == ids[1]
        client.set_endpoints([one.url])
        assert client.put("flag", b"").revision == watch.next(SOON_S).revision
        assert not client.get("refused")
        client.set_endpoints([two.url])
        assert not client.get("refused")
        with pytest.raises(errors.StoreReplaced):
            watch.next(SOON_S)


@pytest.mark.long
@pytest.mark.anyio
async def test_read_from_another_cluster_is_refused_until_that_stops(two_clusters):
    """Its revision is lower, and the read that confirms this goes to the first cluster again."""
    one, two = two_clusters
    async with trimaran.connect(one.url, probe_interval_s=600) as client:
        await client.put("k", b"v")
        await reach(client, one, two)
        with pytest.raises(errors.MixedClusters) as caught:  # noqa: PT012 - either call may go to the second cluster
            assert await client.get("k")
            assert await client.get("k")
        assert caught.value.retry_safe
        two.kill()
        assert await client.get("k")
        assert client.backend.generation == 0


@pytest.mark.long
@pytest.mark.anyio
async def test_other_cluster_gets_no_write_while_the_own_one_is_down(two_clusters):
    one, two = two_clusters
    async with trimaran.connect(one.url, probe_interval_s=600) as client:
        await client.put("k", b"v")
        await reach(client, *two_clusters)
        with pytest.raises(errors.MixedClusters):
            await client.backend.caller.cluster_check.run()
        one.kill()
        with pytest.raises(errors.MixedClusters, match="used first is down") as caught:
            await client.put("k", b"lost")
        assert caught.value.retry_safe
        two.kill()
        with pytest.raises(errors.MixedClusters):
            await client.backend.caller.cluster_check.run()
        two.start()
        client.set_endpoints([two.url])
        assert not await client.get("k")


@pytest.mark.long
@pytest.mark.anyio
async def test_watch_returns_to_its_own_cluster(two_clusters):
    async with trimaran.connect(two_clusters[0].url, probe_interval_s=600) as client:
        put = await client.put("k", b"")
        await reach(client, *two_clusters)
        while client.backend.caller.balancer.pick_now().endpoint.url != two_clusters[0].url:
            pass  # until the other cluster is next
        async with client.watch("k", start_revision=put.revision) as watch:
            assert (await anext(watch)).revision == put.revision
        assert client.backend.generation == 0
        with pytest.raises(errors.MixedClusters):
            await client.get("k")


@pytest.mark.parametrize(
    ("rounds", "is_blocked"),
    [
        pytest.param([{"a": 1, "b": 2}, {"a": 3, "b": 2}, {"a": 0, "b": 2}], True, id="restored, then down"),
        pytest.param([{"a": 1, "b": 2, "c": 3}, {"b": 2, "c": 0}], False, id="removed from the endpoints"),
    ],
)
@pytest.mark.anyio
async def test_check_follows_the_endpoints_of_the_clients_own_cluster(rounds, is_blocked):
    """Each round has the cluster ID of each endpoint, or 0 if it is down."""

    async def ask(channel):
        return channel.connected

    balancer = SimpleNamespace(
        find=lambda url: SimpleNamespace(channel=SimpleNamespace(connected=balancer.endpoints[url]))
    )
    async with Tasks() as tasks:
        (check := ClusterCheck(balancer, tasks, ask)).own_id = lambda: 1
        for balancer.endpoints in rounds:
            with suppress(errors.MixedClusters):
                await check.run()
    assert check.is_due == is_blocked


async def reach(client, *members):
    client.set_endpoints([each.url for each in members])
    balancer = client.backend.caller.balancer
    while not all(balancer.find(url).channel.connected for url in client.endpoints):
        await balancer.wait_change()


@pytest.mark.long
@pytest.mark.anyio
async def test_check_logs_in_to_each_cluster_as_an_ordinary_user(two_clusters):
    for each in two_clusters:
        await fill(each.url, "old", OLD_REVISION, auth=True)
    async with trimaran.connect(two_clusters[0].url, user="app", password="secret") as client:
        await client.get("app/flag")
        await reach(client, *two_clusters)
        with pytest.raises(errors.MixedClusters):
            await client.backend.caller.cluster_check.run()


@pytest.mark.long
@pytest.mark.anyio
async def test_status_check_finds_two_clusters(two_clusters):
    async with trimaran.connect(two_clusters[0].url) as client:
        await reach(client, *two_clusters)
        for each in two_clusters:
            await client.backend.caller.status(client.backend.caller.channel_to(each.url))
        with pytest.raises(errors.MixedClusters):
            await client.lease_grant(60)


@pytest.mark.long
@pytest.mark.anyio
async def test_old_member_without_a_leader_does_not_block_the_restored_cluster(two_clusters):
    old, new = two_clusters
    async with trimaran.connect(old.url) as client:
        await client.put("k", b"")
        await client.cluster.add(["http://127.0.0.1:9"])
        with anyio.fail_after(2 * SOON_S):
            while (await client.maintenance.status()).leader:
                await anyio.lowlevel.checkpoint()
        await reach(client, old, new)
        client.backend.caller.balancer.report(client.backend.caller.balancer.find(old.url), errors.NoLeader())
        await client.put("k", b"")
        assert client.backend.generation == 1


@pytest.mark.parametrize(
    ("cluster_id", "revision", "bound", "replacements"),
    [
        pytest.param(1, 5, 0, 0, id="serializable read"),
        pytest.param(1, 5, 5, 0, id="overtaken response"),
        pytest.param(0, 0, 9, 0, id="header of a proxy"),
        pytest.param(1, 8, 9, 1, id="revision went back"),
        pytest.param(2, 9, 0, 1, id="new cluster"),
    ],
)
def test_only_a_replacement_is_reported_and_only_once(cluster_id, revision, bound, replacements):
    reported = []
    continuity = Continuity(reported.append)
    continuity.note(pb.ResponseHeader(cluster_id=1, revision=9))
    for _ in range(2):
        continuity.note(pb.ResponseHeader(cluster_id=cluster_id, revision=revision), bound)
    assert continuity.seen.generation == len(reported) == replacements
