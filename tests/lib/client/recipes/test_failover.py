"""The test cluster for asyncio and threads, and the recipes under its faults."""

import asyncio
from contextlib import suppress
from random import Random

import pytest

import trimaran
from tests.lib.client.ends import SOON_S
from trimaran import Put, errors, recipes
from trimaran.client import JSON
from trimaran_testing.cluster import open_cluster
from trimaran_testing.failover import open_cluster_asyncio
from trimaran_testing.fixtures import trimaran_cluster, trimaran_cluster_asyncio  # noqa: F401


def test_cluster_for_trio_names_the_one_for_asyncio(tmp_path):
    with pytest.raises(RuntimeError, match="requires trio: use open_cluster_asyncio"):
        asyncio.run(open_cluster(3, tmp_path).__aenter__())


def test_threaded_program_sees_each_fault(trimaran_cluster):  # noqa: F811
    cluster = trimaran_cluster
    with trimaran.connect_blocking(cluster.endpoints) as client:
        with client.lock("lock", ttl_s=600) as lock:
            cluster.expire_lease(lock.session.lease_id)
            lock.wait_lost()
        client.put("k", b"kept")
    old = cluster.leader()
    cluster.isolate(old)
    assert cluster.leader() != old
    with trimaran.connect_blocking(cluster.endpoint(old), timeout_s=0.2) as client, pytest.raises(errors.ApiError):
        client.get("k")
    cluster.heal()
    cluster.stop()
    with trimaran.connect_blocking(cluster.endpoints, dial_timeout_s=0.1) as client, pytest.raises(errors.ApiError):
        client.get("k", serializable=True)
    cluster.start("m1")
    cluster.start()
    for name in cluster.names:
        with trimaran.connect_blocking(cluster.endpoint(name)) as client:
            assert client.get("k").value == b"kept"
    with pytest.raises(ValueError, match="unknown member 'm4': the members are m1, m2, m3"):
        cluster.stop("m4")


def test_fixture_works_in_any_asyncio_loop(trimaran_cluster_asyncio):  # noqa: F811
    cluster = trimaran_cluster_asyncio

    async def main():
        async with trimaran.connect(cluster.endpoints) as client:
            await client.put("k", b"", ttl_s=600)
            await cluster.expire_leases()
            assert await client.get("k") is None

    asyncio.run(main())
    assert asyncio.run(cluster.leader()) in cluster.names


class Workload:
    """Consumers, semaphore holders and counters. Each step may fail; `repeat` then starts it again."""

    def __init__(self, seed):
        self.random = Random(seed)
        self.values = []
        self.uncertain = 0
        self.holders = []

    async def repeat(self, step, client):
        while True:
            with suppress(errors.ApiError, TimeoutError, ZeroDivisionError):
                await step(client)
            await asyncio.sleep(0.02)

    async def consume(self, client):
        async with recipes.WorkQueue(client, "queue", ttl_s=2).take() as job:
            await asyncio.sleep(0.05)
            if self.random.random() < 0.1:
                raise ZeroDivisionError
            await job.ack(Put(b"results/" + job.value))

    async def count(self, client):
        self.uncertain += 1
        self.values.append(await client.increment("counter"))
        self.uncertain -= 1

    async def hold(self, client):
        async with client.semaphore("semaphore", 2, ttl_s=2) as permit:
            if result := await client.txn(compare=[permit.held]):
                self.holders.append((permit.fencing_token, result.revision))
            await asyncio.sleep(0.05)


@pytest.mark.long
@pytest.mark.parametrize("seed", [2])
def test_recipes_keep_their_guarantees_under_faults(tmp_path, seed):
    async def faults(cluster):
        async def isolate_leader():
            await cluster.isolate(await cluster.leader())
            await cluster.leader()
            await cluster.heal()

        async def restart_leader():
            await cluster.restart(await cluster.leader())

        for fault in work.random.sample([isolate_leader, restart_leader, cluster.restart, cluster.expire_leases], 4):
            progress = len(work.values) + 10
            while len(work.values) < progress:
                await asyncio.sleep(0.02)
            await fault()

    async def main():
        async with (
            open_cluster_asyncio(3, tmp_path) as cluster,
            trimaran.connect(cluster.endpoints, timeout_s=2) as one,
            trimaran.connect(cluster.endpoints[::-1], timeout_s=2) as other,
            trimaran.connect(cluster.endpoints) as client,
            client.typed(JSON).live("counter", default=0) as live,
        ):
            queue = recipes.WorkQueue(client, "queue")
            await client.txn(success=[queue.enqueue_op(b"%d" % number) for number in range(120)])
            async with asyncio.TaskGroup() as group:
                steps = [work.consume, work.count, work.hold] * 2
                tasks = [group.create_task(work.repeat(step, each)) for step in steps for each in (one, other)]
                await faults(cluster)
                while await queue.count():
                    await asyncio.sleep(0.1)
                for task in tasks:
                    task.cancel()
            results = {kv.name: kv.version for kv in await client.get_prefix("results/")}
            assert results == {f"results/{number}": 1 for number in range(120)}
            assert len(set(work.values)) == len(work.values)
            total = await client.increment("counter", 0)
            assert len(work.values) <= total <= len(work.values) + work.uncertain
            while live.value < total:
                await asyncio.wait_for(anext(live), SOON_S)
            assert work.holders
            for token, revision in work.holders:
                keys = await client.get_prefix("semaphore/", revision=revision)
                assert sum(kv.create_revision <= token for kv in keys) <= 2

    work = Workload(seed)
    asyncio.run(main())
