"""Counters, locks, queues and periodic jobs on a learner, with encryption and a policy, and over PostgreSQL."""

import pytest

import trimaran
from tests.plugins.order.server import one_postgres
from tests.plugins.tasks.running import under_trio
from trimaran import Put, errors, recipes
from trimaran_cipher.cipher import KEY_BYTES, Key
from trimaran_cipher.key_file import KeyFile, write_key_file
from trimaran_testing.cluster import open_cluster

JOB = b"the payload of a confidential job"


async def check_recipes(one, other):
    """Two clients share each recipe, and use only keys under `app/`."""
    assert [await client.increment("app/counter") for client in (one, other, one)] == [1, 2, 3]

    async with one.semaphore("app/permits", 2), other.semaphore("app/permits", 2):
        with pytest.raises(TimeoutError):
            async with other.semaphore("app/permits", 2, timeout_s=0.2):
                pytest.fail("a third permit was granted")
    assert (await one.get_prefix("app/permits")).count == 0

    await recipes.WorkQueue(one, "app/queue").enqueue(JOB, delay_s=0.05)
    with pytest.raises(ZeroDivisionError):
        async with recipes.WorkQueue(one, "app/queue", ttl_s=2).take():
            raise ZeroDivisionError
    async with recipes.WorkQueue(other, "app/queue").take() as job:
        await job.ack(Put("app/result", job.value))
    assert (await one.get("app/result")).value == JOB
    assert await recipes.WorkQueue(one, "app/queue").count() == 0

    async def forward(job):
        await one.queue("app/consumed").enqueue(job.value)

    for worker, producer in ((one, other), (other, one)):
        consumer = recipes.WorkQueue(worker, "app/queue").consume(forward)
        await recipes.WorkQueue(producer, "app/queue").enqueue(JOB)
        assert await producer.queue("app/consumed").dequeue() == JOB
        await consumer.stop()
        assert await recipes.WorkQueue(producer, "app/queue").count() == 0

    async with one.lock("app/lock", label="one"):
        assert (await other.lock("app/lock").holder()).label == "one"

    async def report(run):
        await one.queue("app/runs").enqueue(b"%d" % run.fencing_token)

    for worker, reader in ((one, other), (other, one)):
        job = worker.periodic("app/job", 0.05, report)
        tokens = [int(await reader.queue("app/runs").dequeue()) for _ in range(3)]
        await job.stop()
        assert (tokens, (await reader.periodic("app/job", 1).last_run()).state) == (sorted({*tokens}), "succeeded")


@under_trio
async def test_recipes_need_only_their_prefix_and_are_stored_encrypted(tmp_path):
    key = Key(bytes(KEY_BYTES))
    write_key_file(tmp_path / "keys", KeyFile(key, (key,)))
    policy = tmp_path / "policy.toml"
    policy.write_text('[roles.app]\nembedded = true\nallow = [{ prefix = "app/", access = "readwrite" }]\n')
    options = {"wrapper.encrypted": {"key_file": str(tmp_path / "keys")}, "authorizer.policy": {"file": str(policy)}}
    async with trimaran.open_node(
        data_dir=tmp_path / "data", wrappers=("encrypted",), authorization="policy", plugin_options=options
    ) as node:
        await check_recipes(node, node)
        with pytest.raises(errors.PermissionDenied):
            await node.increment("other/counter")
        with pytest.raises(errors.PermissionDenied):
            await recipes.WorkQueue(node, "other/queue").take().__aenter__()
    files = [path.read_bytes() for path in (tmp_path / "data").rglob("*") if path.is_file()]
    assert files
    assert not any(JOB in data for data in files)


@under_trio
async def test_recipes_are_shared_between_a_voter_and_an_embedded_learner(tmp_path):
    async with open_cluster(1, tmp_path) as cluster:
        await cluster.clients["m1"].cluster.add(["local://m2:1"], learner=True)
        cluster.add("m2")
        await cluster.until(lambda: "m2" in cluster.nodes)
        assert cluster.nodes["m2"].member.is_learner
        await check_recipes(cluster.clients["m1"], cluster.clients["m2"])


@under_trio
async def test_member_that_is_catching_up_neither_repeats_a_period_nor_misses_a_holder(tmp_path):
    runs = []
    async with open_cluster(3, tmp_path, snapshot_count=10, snapshot_catchup_entries=2) as cluster:
        await cluster.until(lambda: cluster.leader)
        name, *others = sorted(cluster.nodes, key=lambda each: cluster.nodes[each] is cluster.leader)
        behind, leader = cluster.clients[name], cluster.clients[others[-1]]
        cluster.net.isolate(name, others)
        jobs = [client.periodic("daily", 86400, runs.append) for client in (behind, leader)]
        await cluster.until(lambda: runs)
        async with leader.lock("lock", label="leader"):
            for _ in range(40):
                await leader.put("k", b"")
            cluster.net.heal()
            assert (await behind.lock("lock").holder()).label == "leader"
        await check_recipes(behind, leader)
        for job in jobs:
            await job.stop()
    assert len(runs) == 1


@pytest.mark.long
@under_trio
async def test_recipes_are_shared_between_members_over_postgresql():
    with one_postgres() as postgres:
        settings = {"order": "postgresql", "order_option": {"dsn": postgres.dsn()}}
        async with trimaran.open_node(name="one", **settings) as one, trimaran.open_node(name="two", **settings) as two:
            await check_recipes(one, two)
