"""The client of a frontend, and that of an async service, act as their caller and leave nothing behind."""

from contextlib import asynccontextmanager
from functools import partial

import pytest
import trio
from google.protobuf.empty_pb2 import Empty

import trimaran
from tests.plugins.tasks.running import enable_auth, under_trio, until
from trimaran import errors
from trimaran.api.call import Access, OnLearners
from trimaran.client import Permission
from trimaran.hooks.policy import allow, deny
from trimaran.hooks.services import ServiceMethod, ServicesPlugin
from trimaran_testing.cluster import open_cluster

PATH, PEER = "/example.Service/Run", "127.0.0.1:1"


class Way:
    """Runs `work(client)` with the client of a frontend, or of a service that the frontend calls."""

    def __init__(self, via):
        self.via = via
        method = ServiceMethod(PATH, Empty, self.handle, access=Access.OPEN, on_learners=OnLearners.ALL)
        self.services = [ServicesPlugin("run", "", lambda _: [method])]

    async def handle(self, call, request):
        await self.work(call.client)
        return request

    async def run(self, node, work, **credentials):
        self.work = work
        async with node.client(PEER, **credentials) as client:
            await (client.call(PATH, Empty(), Empty) if self.via else work(client))

    @asynccontextmanager
    async def open(self, **settings):
        async with trimaran.open_node(storage="memory", services=self.services, **settings) as root:
            yield root, partial(self.run, root.node)


@pytest.fixture(params=["", PATH], ids=["frontend", "service"])
def way(request):
    return Way(request.param)


async def log_in(root):
    await root.auth.role_add("own")
    await root.auth.role_grant_permission("own", Permission.readwrite("own/", prefix=True))
    await root.auth.user_add("alice", "secret")
    await root.auth.user_grant_role("alice", "own")
    await enable_auth(root)
    return await root.auth.authenticate("alice", "secret")


async def enter(block):
    async with block:
        pass


async def operations(root, key):
    lease = await root.lease_grant(600)
    await root.put(f"{key}-leased", b"", lease=lease.id)
    return [
        lambda client: client.get(key),
        lambda client: client.put(key, b"1"),
        lambda client: client.increment(key),
        lambda client: client.using(require_leader=True, timeout_s=60).delete(key),
        lambda client: enter(client.watch(key)),
        lambda client: enter(client.lock(key)),
        lambda client: client.lease_renew(lease.id),
        lambda client: client.lease_revoke(lease.id),
    ]


@under_trio
async def test_stored_roles_apply_and_a_caller_without_valid_credentials_can_do_nothing(way):
    async with way.open() as (root, run):
        token = await log_in(root)
        for work in await operations(root, "own/k"):
            for credentials in ({}, {"token": "wrong"}, {"common_name": "root"}):
                with pytest.raises((errors.UserEmpty, errors.InvalidAuthToken, errors.PermissionDenied)):
                    await run(work, **credentials)
            await run(work, token=token)
        for work in [*await operations(root, "other"), lambda client: client.auth.disable()]:
            with pytest.raises(errors.PermissionDenied):
                await run(work, token=token)


@under_trio
async def test_certificate_name_identifies_the_caller(way):
    async with way.open(auth_callers=["certificate"]) as (root, run):
        await log_in(root)
        await run(lambda client: client.put("own/k", b""), common_name="alice")
        with pytest.raises(errors.PermissionDenied):
            await run(lambda client: client.put("other", b""), common_name="alice")


@under_trio
async def test_policy_plugins_see_an_anonymous_caller(way):
    def authorize(principal, action):
        return deny("") if action.key.startswith(b"secret") and not principal.embedded else allow("")

    def admit(request):
        return "not admitted" if any(put.key == b"bad" for put in request.puts) else None

    events = []
    async with way.open(authorization=[authorize], admission=[admit], observers=[events.extend]) as (root, run):
        for work in await operations(root, "secret"):
            with pytest.raises(errors.ApiError, match=f"{errors.UserEmpty.text}|{errors.PermissionDenied.text}"):
                await run(work)
        with pytest.raises(errors.ApiError, match="not admitted"):
            await run(lambda client: client.put("bad", b""))
        await run(lambda client: client.put("good", b""))
    [put] = [each.request for each in events if [put.key for put in each.request.puts] == [b"good"]]
    assert (put.principal.name, put.principal.method, put.principal.address, put.via) == ("", "none", PEER, way.via)


@under_trio
async def test_watch_ends_when_its_permission_is_revoked(way):
    async def work(client):
        async with client.watch("own/k") as events:
            await root.auth.user_revoke_role("alice", "own")
            await root.put("own/k", b"")
            await anext(events)

    async with way.open() as (root, run):
        token = await log_in(root)
        with pytest.raises(errors.PermissionDenied):
            await run(work, token=token)


@under_trio
async def test_watch_ends_at_the_maximum_age_of_streams(way):
    async def work(client):
        async with client.watch("own/k") as events:
            await anext(events)

    async with way.open(auth_stream_max_age="1s") as (root, run):
        token = await log_in(root)
        with pytest.raises(errors.StatusError) as raised:
            await run(work, token=token)
        assert raised.value.code is errors.StatusCode.UNAVAILABLE


async def until_no_leases(root):
    while await root.leases():
        await trio.sleep(0.01)


@under_trio
async def test_cancellation_releases_a_lock_although_an_authorizer_runs_on_a_thread(way):
    async def work(client):
        async with client.lock("lock", ttl_s=600), client.watch("k"):
            scope.cancel()
            await trio.sleep_forever()

    async with way.open(authorization=[lambda principal, action: allow("")]) as (root, run):
        with trio.CancelScope() as scope:
            await run(work)
        await until_no_leases(root)
        assert not root.node.member.activity.streams


@under_trio
async def test_lease_that_is_granted_during_a_cancellation_is_revoked(way):
    def authorize(principal, action):
        if action.rpc.endswith("LeaseGrant"):
            trio.from_thread.run_sync(scope.cancel, trio_token=token)
        return allow("")

    events, token = [], trio.lowlevel.current_trio_token()
    async with way.open(authorization=[authorize], observers=[events.extend]) as (root, run):
        with trio.CancelScope() as scope:
            await run(lambda client: enter(client.lease(600)))
        await until(lambda: any(each.request.rpc.endswith("LeaseRevoke") for each in events))
        assert not await root.leases()


@under_trio
async def test_closing_ends_what_the_plugin_has_left_open(way):
    async def work(client):
        kept.extend([client, await client.lease(600).__aenter__(), await client.watch("k").__aenter__()])
        assert root.node.member.activity.streams

    kept = []
    async with way.open() as (root, run):
        await run(work)
        client, lease, _ = kept
        assert lease.lost
        assert not root.node.member.activity.streams
        with pytest.raises(errors.Stopped):
            await client.get("k")


@under_trio
async def test_learner_refuses_what_it_refuses_a_remote_client(way, tmp_path):
    async with open_cluster(1, tmp_path, services=way.services) as cluster:
        root = cluster.clients["m1"]
        await root.cluster.add(["local://m2:1"], learner=True)
        cluster.add("m2")
        await cluster.until(lambda: "m2" in cluster.nodes)
        learner = cluster.nodes["m2"]
        await way.run(learner, lambda client: client.get("k", serializable=True))
        for work in await operations(root, "k"):
            with pytest.raises(errors.NotSupportedForLearner):
                await way.run(learner, work)
        assert len(await root.leases()) == 1
        assert not learner.member.activity.streams


@under_trio
async def test_credentials_must_be_text():
    async with trimaran.open_node(storage="memory") as root:
        with pytest.raises(TypeError, match="must be str"):
            root.node.client(PEER, token=b"token")
