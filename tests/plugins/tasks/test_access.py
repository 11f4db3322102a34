"""A task's calls are those of the user task:NAME, whichever way they take."""

import json
from functools import partial

import pytest
import trio

import trimaran
from tests.plugins.tasks.running import Lender, Log, enable_auth, under_trio, until
from trimaran import errors
from trimaran.api import messages as pb
from trimaran.client import Permission

USER = "task:probe"
in_memory = partial(trimaran.open_node, storage="memory")


async def grant(node, prefix):
    await node.auth.role_add("own")
    await node.auth.role_grant_permission("own", Permission.readwrite(prefix, prefix=True))
    await node.auth.user_add(USER, no_password=True)
    await node.auth.user_grant_role(USER, "own")


async def watch(client, key):
    async with client.watch(key):
        pass


async def lock(client, name, lease):
    await client.backend.call("/v3lockpb.Lock/Lock", pb.LockRequest(name=name, lease=lease).SerializeToString())


@under_trio
async def test_task_without_a_user_is_denied_everything_and_the_log_says_how_to_grant_access():
    lender, log = Lender(), Log()
    async with in_memory(tasks=[lender], log=log) as node:
        task, lease = await lender.client(), await node.lease_grant(60)
        await enable_auth(node)
        for call in (task.get("k"), task.put("k", b""), watch(task, "k"), lock(task, b"k", lease.id)):
            with pytest.raises(errors.PermissionDenied):
                await call
        with pytest.raises(errors.UserNotFound):
            await task.auth.user_add(USER, no_password=True)
    (denial,) = log.of("task_denied")
    assert f"trimaran user add {USER} --no-password" in denial["next_step"]


@under_trio
async def test_task_has_the_permissions_of_its_roles_also_in_services_and_renewals():
    lender = Lender()
    async with in_memory(tasks=[lender]) as node:
        task = await lender.client()
        await grant(node, "own/")
        await enable_auth(node)
        own, other = await task.lease_grant(60), await node.lease_grant(60)
        await node.put("other/held", b"", lease=other.id)
        await task.put("own/k", b"")
        await watch(task, "own/k")
        await lock(task, b"own/lock", own.id)
        assert await task.lease_renew(own.id) > 0
        for call in (
            task.put("other/k", b""),
            watch(task, "other/k"),
            lock(task, b"other/lock", own.id),
            task.lease_renew(other.id),
            task.using(require_leader=True, timeout_s=60).get("other/k"),
            task.auth.user_grant_role(USER, "root"),
        ):
            with pytest.raises(errors.PermissionDenied):
                await call
        responses = await task.backend.stream("/etcdserverpb.Maintenance/Snapshot", b"")
        with pytest.raises(errors.PermissionDenied):
            await responses.receive()


@under_trio
async def test_enabling_auth_ends_a_watch_and_the_task_recovers_once_it_is_granted_access():
    log, watching = Log(), []

    async def probe(client):
        async with client.watch("own/k") as events:
            watching.append(True)
            await anext(events)

    async with in_memory(tasks=[probe], log=log) as node:
        await until(lambda: watching)
        await enable_auth(node)
        failure = (await log.wait("task_failed"))[0]
        assert "traceback" not in failure
        assert f"grant-role {USER}" in failure["next_step"]
        await grant(node, "own/")
        await until(lambda: len(watching) == 2)
        await node.put("own/k", b"")
        await log.wait("task_finished")


@under_trio
async def test_writes_are_repeated_if_roles_change_while_they_are_in_progress():
    lender = Lender()
    async with in_memory(tasks=[lender]) as node:
        task = await lender.client()
        await grant(node, "own/")
        await enable_auth(node)
        # Trio runs the two in random order, so the role comes first in about half of the rounds.
        for number in range(30):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(node.auth.role_add, f"role{number}")
                nursery.start_soon(task.put, "own/k", b"")
        assert (await node.get("own/k")).version == 30


@under_trio
async def test_policy_admission_and_audit_see_the_task_and_not_the_program(tmp_path):
    (tmp_path / "policy.toml").write_text(
        '[roles.program]\nembedded = true\nallow = [{ prefix = "", access = "readwrite" }]\n'
        f'[roles.task]\nusers = ["{USER}"]\nallow = [{{ prefix = "own/", access = "readwrite" }}]\n'
    )
    lender, log, admitted = Lender(), Log(), []
    async with in_memory(
        tasks=[lender],
        log=log,
        authorization="policy",
        policy_file=tmp_path / "policy.toml",
        admission=[lambda request: admitted.append(request.principal)],
        audit_log=tmp_path / "audit.log",
    ):
        task = await lender.client()
        await task.put("own/k", b"")
        with pytest.raises(errors.PermissionDenied):
            await task.put("other/k", b"")
    assert [(each.name, each.method, each.embedded) for each in admitted] == [(USER, "task", False)]
    records = [json.loads(line) for line in (tmp_path / "audit.log").read_text().splitlines()]
    assert [(each["user"], each["outcome"]) for each in records] == [(USER, "ok"), (USER, "denied")]
    assert "policy file" in log.of("task_denied")[0]["next_step"]


@under_trio
async def test_watch_of_a_task_outlives_the_maximum_age_of_streams():
    lender = Lender()
    async with in_memory(tasks=[lender], auth_stream_max_age="100ms") as node:
        task, expired = await lender.client(), trio.Event()
        await grant(node, "own/")
        await enable_auth(node)
        async with task.watch("own/k") as events:
            node.node.member.timers.call_after(0.2, expired.set)
            await expired.wait()
            put = await node.put("own/k", b"")
            assert (await anext(events)).revision == put.revision


@under_trio
async def test_network_client_cannot_log_in_as_a_task():
    async with in_memory(tasks=[Lender()], listen_client_urls="http://127.0.0.1:0") as node:
        await grant(node, "own/")
        await enable_auth(node)
        async with trimaran.connect(node.client_urls[0]) as remote:
            with pytest.raises(errors.UserEmpty):
                await remote.get("own/k")
            with pytest.raises(errors.NoPasswordUser):
                await remote.auth.authenticate(USER, "guess")
