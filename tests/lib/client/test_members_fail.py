"""Clusters whose members die, stop or are partitioned while a client works: trimaran's and etcd's.

After each fault: every acknowledged write exists, each acknowledged increment is counted once, watches have
no gap and no duplicate, and leases that are kept alive still exist.
"""

from __future__ import annotations

import signal
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import anyio
import anyio.to_thread
import pytest

import trimaran
from tests.benchmark.cluster import leader, members, started
from tests.evidence import real_disk
from tests.servers import Server, require_tool
from tests.system.cluster.harness import Cluster, cluster_of
from tests.system.cluster.proxy import Policy, Rule
from trimaran import Key, Put
from trimaran.api.errors import ApiError
from trimaran_client import Client

pytestmark = [pytest.mark.long, pytest.mark.cluster, pytest.mark.anyio]


@pytest.fixture
def anyio_backend() -> str:
    """One async library is enough here: other tests compare the two, without an election."""
    return "trio"


#: Timeout: an election, and some more time for a busy machine.
SOON_S = 60


class Work:
    """A client that writes, watches and keeps a lease, and the results."""

    def __init__(self, client: Client) -> None:
        self.client = client
        self.acknowledged = 0
        self.unknown = 0
        self.reads = 0
        self.events: list[tuple[int, bytes, int]] = []
        self.stopped = False
        self.added = anyio.Event()

    async def add(self) -> None:
        """Increment a counter by compare-and-swap; after an error without `retry_safe`, it may have been applied."""
        while not self.stopped:
            kv = await self.client.get("w/counter")
            compare = Key("w/counter").missing if kv is None else Key("w/counter").mod_revision == kv.mod_revision
            value = 0 if kv is None else int(kv.value)
            self.reads += 1
            try:
                if await self.client.txn(compare=[compare], success=[Put("w/counter", b"%d" % (value + 1))]):
                    self.acknowledged += 1
            except ApiError as error:
                assert not error.retry_safe, error
                self.unknown += 1
        self.added.set()

    async def watch(self) -> None:
        async with self.client.watch_prefix("w/", start_revision=1) as watch:
            async for event in watch:
                self.events.append((event.revision, event.kv.key, event.kv.version))

    async def until(self, condition: Callable[[], bool]) -> None:
        with anyio.fail_after(SOON_S):
            while not condition():
                await anyio.sleep(0.01)

    async def wait_for_progress(self) -> None:
        """Return once twenty more increments were acknowledged."""
        target = self.acknowledged + 20
        await self.until(lambda: self.acknowledged >= target)

    async def classify_error(self) -> None:
        self.stopped = True
        with anyio.fail_after(SOON_S):
            await self.added.wait()
            kv = await self.client.get("w/counter")
        assert kv is not None
        assert int(kv.value) == kv.version
        assert self.acknowledged <= kv.version <= self.acknowledged + self.unknown
        await self.until(lambda: bool(self.events) and self.events[-1][0] >= kv.mod_revision)
        assert [version for _, _, version in self.events] == list(range(1, kv.version + 1))


@pytest.fixture(params=["trimaran", "etcd"])
def cluster(request: pytest.FixtureRequest) -> Iterator[list[Server]]:
    kind = str(request.param)
    program = [require_tool("etcd")] if kind == "etcd" else [sys.executable, "-m", "trimaran", "serve"]
    with real_disk("client-") as folder:
        servers = members(kind, program, Path(folder))
        with started(servers):
            yield servers


async def test_client_stays_available_when_members_are_killed(cluster: list[Server]) -> None:
    """The leader, then a follower, is killed with kill -9, and is back before the next one is killed."""
    async with trimaran.connect([server.url for server in cluster]) as client, client.lease(10) as lease:
        work = Work(client)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(work.add)
            tasks.start_soon(work.watch)
            await work.wait_for_progress()
            for choose in (lambda lead: lead, lambda lead: next(each for each in cluster if each is not lead)):
                victim = choose(await anyio.to_thread.run_sync(leader, cluster))
                await anyio.to_thread.run_sync(victim.kill)
                await work.wait_for_progress()
                assert victim.url in client.passed_over
                await anyio.to_thread.run_sync(victim.start)
                await work.until(lambda victim=victim: victim.url not in client.passed_over)  # type: ignore[misc]
            await work.classify_error()
            assert not lease.lost
            assert await client.lease_renew(lease.id) > 0
            tasks.cancel_scope.cancel()


async def test_client_stays_available_when_the_leader_is_stopped(cluster: list[Server]) -> None:
    """SIGSTOP: the member's connections stay open, but it sends nothing."""
    async with trimaran.connect([server.url for server in cluster], probe_interval_s=0.5) as client:
        work = Work(client)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(work.add)
            tasks.start_soon(work.watch)
            await work.wait_for_progress()
            victim = await anyio.to_thread.run_sync(leader, cluster)
            assert victim.process is not None
            victim.process.send_signal(signal.SIGSTOP)
            try:
                await work.wait_for_progress()
            finally:
                victim.process.send_signal(signal.SIGCONT)
            await work.until(lambda: victim.url not in client.passed_over)
            await work.classify_error()
            tasks.cancel_scope.cancel()


@pytest.fixture
def apart() -> Iterator[Cluster]:
    """Three members with a network that the test controls."""
    with cluster_of(3, memory=True) as cluster:
        yield cluster


def url(cluster: Cluster, name: str) -> str:
    return f"http://{cluster.members[name].address}"


async def test_watch_moves_away_from_a_partitioned_member(apart: Cluster) -> None:
    """The connection stays open. The stream ends because the member has no leader any more."""
    lead = apart.wait_leader()
    alone = apart.followers()[0]
    rest = [name for name in apart.members if name != alone]
    async with (
        trimaran.connect(url(apart, alone)) as client,
        trimaran.connect(url(apart, lead)) as elsewhere,
        client.watch("k") as watch,
    ):
        await client.put("k", b"1")
        assert (await anext(watch)).kv.value == b"1"
        client.set_endpoints([url(apart, name) for name in apart.members])
        apart.network.set([alone], rest, Policy(Rule.SILENT))
        apart.network.set(rest, [alone], Policy(Rule.SILENT))
        with anyio.fail_after(SOON_S):
            await elsewhere.put("k", b"2")
            assert (await anext(watch)).kv.value == b"2"
        assert lead in rest


async def test_require_leader_fails_immediately_without_a_leader(apart: Cluster) -> None:
    apart.wait_leader()
    alone = apart.followers()[0]
    rest = [name for name in apart.members if name != alone]
    async with trimaran.connect(url(apart, alone), timeout_s=None) as client:
        await client.put("k", b"1")
        apart.network.set([alone], rest, Policy(Rule.SILENT))
        apart.network.set(rest, [alone], Policy(Rule.SILENT))
        strict = client.using(timeout_s=20, require_leader=True)
        with anyio.fail_after(SOON_S), pytest.raises(ApiError, match="no leader"):
            await _read_for_ever(strict)
        kv = await client.get("k", serializable=True)  # a serializable read needs no leader
        assert kv is not None


async def _read_for_ever(client: Client) -> None:
    while True:
        await client.get("k", serializable=True)


async def test_learners_are_skipped(apart: Cluster) -> None:
    lead = apart.wait_leader()
    learner = apart.add(through=lead, learner=True)
    apart.join(learner.name)
    apart.wait_healthy(learner.name)
    urls = [url(apart, lead), f"http://{learner.address}"]
    async with trimaran.connect(urls) as client:
        with anyio.fail_after(SOON_S):
            for number in range(20):
                await client.put("k", b"%d" % number)
            while urls[1] not in client.passed_over:
                await client.get("k")
        assert "learner" in client.passed_over[urls[1]]
        assert urls[1] not in await client.sync()
        assert len(client.endpoints) == 3
