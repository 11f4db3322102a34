"""Tasks in clusters: leader changes, learners and PostgreSQL, and the change feed of docs/plugins/tasks.md."""

import json
from pathlib import Path

import pytest
import trio

import trimaran
from tests.lib.settings.sources import documented
from tests.plugins.order.server import one_postgres
from tests.plugins.tasks.running import Lender, Log, enable_auth, metric, under_trio, until
from trimaran.client import Permission
from trimaran.hooks.tasks import RunsOn, TaskFunction, TaskPlugin, gauge, on_one_member
from trimaran_testing.cluster import open_cluster

pytestmark = pytest.mark.long


def running(cluster, task):
    return sorted(name for name, node in cluster.nodes.items() if metric(node, "trimaran_task_running", task))


async def depose(cluster):
    """Cut the leader off, and return its name once the others have a new one."""
    old = cluster.leader.config.name
    cluster.net.isolate(old, [name for name in cluster.nodes if name != old])
    await cluster.until(lambda: cluster.leader and cluster.leader.config.name != old)
    return old


@under_trio
async def test_one_member_task_follows_the_leader_and_the_other_kind_keeps_running(tmp_path):
    single, everywhere = Lender(), Lender()
    single.metrics = lambda: [gauge("own", "", 1)]
    tasks = [TaskPlugin("single", "", lambda _: single, RunsOn.ONE_MEMBER), everywhere]
    async with open_cluster(3, tmp_path, tasks=tasks) as cluster:
        await until(lambda: cluster.leader and running(cluster, "single") == [cluster.leader.config.name])
        assert [metric(node, "own") for node in cluster.nodes.values()] == [1, 1, 1]
        await depose(cluster)
        await until(lambda: cluster.leader and running(cluster, "single") == [cluster.leader.config.name])
        assert running(cluster, "probe") == ["m1", "m2", "m3"]
        assert len(everywhere.clients) == 3


@under_trio
async def test_one_member_task_that_returns_runs_once_in_each_term(tmp_path):
    terms = []

    async def once(client):
        terms.append((await client.maintenance.status()).raft_term)

    async with open_cluster(3, tmp_path, tasks=[on_one_member(once)]) as cluster:
        for name in ("m1", "m2", "m1"):
            leader, wanted = cluster.leader.config.name, cluster.nodes[name].member
            await cluster.clients[leader].maintenance.move_leader(wanted.id)
            await until(lambda wanted=wanted: wanted.is_leader and wanted.order.term in terms)
    assert len(terms) == len(set(terms)) >= 3


@under_trio
async def test_task_on_a_learner_starts_after_it_has_caught_up_and_is_authorized_there(tmp_path):
    seen = []

    async def probe(client):
        seen.append((await client.get_prefix("own/", serializable=True)).count)
        await client.put("own/from-learner", b"")
        await client.get("other")

    log = Log()
    async with open_cluster(1, tmp_path, log=log) as cluster:
        client = cluster.clients["m1"]
        for number in range(50):
            await client.put(f"own/{number}", b"")
        await client.auth.role_add("own")
        await client.auth.role_grant_permission("own", Permission.readwrite("own/", prefix=True))
        await client.auth.user_add("task:probe", no_password=True)
        await client.auth.user_grant_role("task:probe", "own")
        await enable_auth(client)
        await client.cluster.add(["local://m2:1"], learner=True)
        cluster.add("m2", tasks=[probe, on_one_member(Lender(), "single")])
        assert (await log.wait("task_failed"))[0]["error"].startswith("PermissionDenied")
        assert cluster.nodes["m2"].member.is_learner
        assert seen[0] == 50
        assert await client.get("own/from-learner")
        assert {each["task"] for each in log.of("task_started")} == {"probe"}


@under_trio
async def test_one_member_task_moves_when_its_member_stops_over_postgresql():
    async def member(name, dsn, stop, task_status):
        tasks = [TaskFunction(Lender(), runs_on=RunsOn.ONE_MEMBER)]
        async with trimaran.open_node(name=name, order="postgresql", order_option={"dsn": dsn}, tasks=tasks) as node:
            task_status.started(node.node)
            await stop.wait()

    with one_postgres() as postgres:
        stops = {"one": trio.Event(), "two": trio.Event()}
        async with trio.open_nursery() as nursery:
            nodes = {name: await nursery.start(member, name, postgres.dsn(), stop) for name, stop in stops.items()}
            await until(lambda: any(metric(node, "trimaran_task_running", "probe") for node in nodes.values()))
            leader, other = sorted(nodes, key=lambda name: not nodes[name].member.is_leader)
            assert metric(nodes[other], "trimaran_task_running", "probe") == 0
            stops[leader].set()
            await until(lambda: metric(nodes[other], "trimaran_task_running", "probe"))
            assert metric(nodes[leader], "trimaran_task_running", "probe") == 0
            stops[other].set()


@under_trio
async def test_one_member_task_does_not_run_while_the_database_is_down():
    lender = Lender()
    with one_postgres() as postgres:
        settings = {"order": "postgresql", "order_option": {"dsn": postgres.dsn()}}
        async with trimaran.open_node(tasks=[on_one_member(lender)], **settings) as node:
            await lender.client()
            await trio.to_thread.run_sync(postgres.kill)
            await until(lambda: not metric(node.node, "trimaran_task_running", "probe"))
            await trio.to_thread.run_sync(postgres.start)
            await until(lambda: len(lender.clients) > 1)


@pytest.fixture
def example(tmp_path, monkeypatch):
    """The names that the page's example defines."""
    monkeypatch.chdir(tmp_path)
    names = {}
    exec(documented("tasks.md"), names)
    return names


def published():
    path = Path("changes.jsonl")
    return [json.loads(line) for line in path.read_text().split("\n")[:-1]] if path.exists() else []


@under_trio
async def test_documented_feed_loses_nothing_if_its_leader_fails_in_the_middle_of_a_batch(example, tmp_path):
    publish, interrupted = example["publish"], trio.Event()

    async def hang_once(**record):
        if record.get("key") == b"app/b" and not interrupted.is_set():
            interrupted.set()
            await trio.sleep_forever()
        await publish(**record)

    example["publish"] = hang_once
    async with open_cluster(3, tmp_path, tasks=[example["trimaran_tasks"]()]) as cluster:
        await until(published)
        puts = [trimaran.client.Put(key, b"1") for key in ("app/a", "app/b")]
        await cluster.clients["m1"].txn(success=puts)
        await interrupted.wait()
        await depose(cluster)
        client = cluster.clients[cluster.leader.config.name]
        await client.put("elsewhere", b"")
        last = await client.delete("app/a")
        await until(lambda: published()[-1]["kind"] == "delete")
        # A batch may reach beyond its last event, if the cursor's previous write was applied together with that.
        while int((await client.get(example["CURSOR"])).value) < last.revision:
            await trio.sleep(0.01)
    changes = [(each["kind"], each["key"]) for each in published()[1:]]
    assert changes == [("put", "app/a"), ("put", "app/a"), ("put", "app/b"), ("delete", "app/a")]


@under_trio
async def test_documented_feed_publishes_the_current_state_if_its_history_is_compacted(example):
    plugin = example["trimaran_tasks"]()
    async with trimaran.open_node(data_dir="data", tasks=[plugin]) as node:
        while await node.get(example["CURSOR"]) is None:
            await trio.sleep(0.01)
    async with trimaran.open_node(data_dir="data") as node:
        await node.put("app/a", b"1")
        await node.compact((await node.put("app/a", b"2")).revision)
    async with trimaran.open_node(data_dir="data", tasks=[plugin]) as node:
        await until(lambda: len(published()) == 2)
        await node.put("app/b", b"3")
        await until(lambda: len(published()) == 3)
    assert [each.get("items", each.get("key")) for each in published()] == [[], [["app/a", "2"]], "app/b"]
