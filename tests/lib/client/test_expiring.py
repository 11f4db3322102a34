"""Writes with a TTL through every kind of client and view, and durations as a timedelta. test_leaks.py counts their leases."""

from datetime import timedelta
from functools import partial

import anyio
import pytest

import trimaran
from trimaran import errors, recipes
from trimaran.api import messages as pb
from trimaran.api.expiring_put import EXPIRING_PUT
from trimaran_client import JSON, Client
from trimaran_client.calls.backend import View

pytestmark = pytest.mark.anyio

HOUR = timedelta(hours=1)


async def ttl_of(client, key):
    lease = (await client.get(key)).lease
    return (await client.lease_time_to_live(lease)).granted_ttl_s if lease else None


async def concurrently(call):
    results = []

    async def run():
        results.append(await call())

    async with anyio.create_task_group() as tasks:
        for _ in range(4):
            tasks.start_soon(run)
    return sorted(results)


async def test_only_one_put_of_a_missing_key_succeeds_and_the_others_leave_no_lease(end):
    async with end.connect() as plain:
        client, before = plain.namespace(end.key()), set(await plain.leases())
        assert await concurrently(partial(client.put_if_missing, "k", b"1", ttl_s=HOUR)) == [False] * 3 + [True]
        assert not await client.put_if_missing("k", b"2", ttl_s=60)
        assert not await client.put_if_missing("k", b"2")
        assert await client.put_if_missing("lasting", b"")
        assert (await ttl_of(client, "k"), await ttl_of(client, "lasting")) == (3600, None)
        kv = await client.get("k")
        assert (kv.value, set(await plain.leases()) - before) == (b"1", {kv.lease})
        assert (await client.put("k", bytes(1_000_000), ttl_s=60, prev_kv=True)).prev_kv == kv
        await Client(client.backend).put("k", bytes(1_000_000), ttl_s=60)  # etcd refuses the RPC during the upload


async def test_increment_sets_the_ttl_only_when_it_creates_the_key(end):
    async with end.connect() as plain:
        client = plain.namespace(end.key())
        assert await concurrently(partial(client.increment, "n", ttl_s=HOUR)) == [1, 2, 3, 4]
        assert (await client.increment("n", 5, ttl_s=60), await ttl_of(client, "n")) == (9, 3600)
        await client.lease_revoke((await client.get("n")).lease)
        assert await concurrently(lambda: Client(client.backend).increment("n", ttl_s=60)) == [1, 2, 3, 4]
        assert await ttl_of(client, "n") == 60
        await client.increment("lasting")
        assert (await client.increment("lasting", ttl_s=60), await ttl_of(client, "lasting")) == (2, None)


@pytest.mark.parametrize("anyio_backend", ["trio"])
async def test_each_write_is_one_entry_through_every_view():
    async with trimaran.open_node(storage="memory") as node:
        client = recipes.traced(recipes.ordered(node.namespace("app/"))).using(timeout_s=HOUR)
        view, machine = client.typed(JSON), node.node.member.machine
        before = machine.applied_index
        await view.put("a", [1], ttl_s=HOUR)
        await view.put("a", [2], ttl_s=HOUR)
        assert await view.put_if_missing("b", [3], ttl_s=HOUR)
        assert await view.increment("c", ttl_s=HOUR) == 1
        assert machine.applied_index == before + 4
        assert client.backend.inner.seen.revision == machine.store.revision
        assert await node.typed(JSON).get_prefix("") == {b"app/a": [2], b"app/b": [3], b"app/c": 1}


async def test_leasing_client_takes_a_key_from_its_owner_before_it_writes_with_a_ttl(end):
    async with end.connect() as plain:
        client = plain.namespace(end.key())
        async with recipes.leasing(client, "l/", ttl_s=HOUR) as owner, recipes.leasing(client, "l/") as writer:
            for key, write, value in (
                ("a", writer.put, b"1"),
                ("b", writer.put_if_missing, b"1"),
                ("c", writer.increment, 1),
            ):
                assert await owner.get(key) is None
                assert owner.owns(key)
                await write(key, value, ttl_s=60)
                assert ((await owner.get(key)).value, await ttl_of(client, key)) == (b"1", 60)


async def test_programs_own_view_sees_every_write(end):
    class ReadOnly(View):
        def __getattr__(self, name):
            return getattr(self.inner, name)

        async def do(self, op, *, endpoint=None):
            raise errors.PermissionDenied

    async with end.connect() as plain:
        client = Client(ReadOnly(plain.backend)).namespace(end.key())
        for write in (client.put, client.put_if_missing):
            with pytest.raises(errors.PermissionDenied):
                await write("k", b"", ttl_s=60)


@pytest.mark.parametrize(
    "opening",
    [partial(trimaran.open_node_blocking, storage="memory"), trimaran.open_store_blocking],
    ids=["node", "store"],
)
def test_blocking_client_writes_each_expiring_key_with_one_entry(opening, tmp_path, monkeypatch):
    with opening(data_dir=tmp_path) as client, monkeypatch.context() as patch:
        patch.setattr(client._inner, "_expiring", None)  # the calling thread must not need the async client
        before = client.maintenance.status().raft_index
        client.put("a", b"1", ttl_s=HOUR)
        assert client.put_if_missing("b", b"1", ttl_s=HOUR)
        assert client.increment("c", ttl_s=HOUR) == 1
        assert [client.lease_time_to_live(kv.lease).granted_ttl_s for kv in client.get_prefix("")] == [3600] * 3
        assert client.maintenance.status().raft_index == before + 3


def test_invalid_ttls_are_refused():
    with trimaran.open_node_blocking(storage="memory") as node:
        for write in (
            partial(node.put, "k", b""),
            partial(node.put_if_missing, "k", b""),
            partial(node.increment, "k"),
        ):
            for ttl_s in (0, -1, -0.5, "9", 2**64 + 1, timedelta(0), float("nan")):
                with pytest.raises(ValueError, match="number of seconds"):
                    write(ttl_s=ttl_s)
            with pytest.raises(errors.LeaseTTLTooLarge):
                write(ttl_s=2**62)
        with pytest.raises(ValueError, match="not both"):
            node.put_if_missing("k", b"", lease=7, ttl_s=9)
        for ttl_s, put in ((0, {}), (9, {"lease": 7}), (9, {"ignore_lease": True})):
            request = pb.ExpiringPutRequest(TTL=ttl_s, put=pb.PutRequest(key=b"k", **put))
            with pytest.raises(errors.ApiError, match=r"at least 1 second|lease is provided"):
                node.call(EXPIRING_PUT, request, pb.ExpiringPutResponse)
        assert (node.get("k"), node.leases()) == (None, ())


def test_durations_accept_a_timedelta(tmp_path):
    short = timedelta(milliseconds=1)
    with trimaran.open_store_blocking(tmp_path, timeout_s=HOUR, open_timeout_s=HOUR) as client:
        assert client.lease_grant(HOUR).ttl_s == 3600
        assert client.lease_grant(HOUR + short).ttl_s == 3601
        for hold in (
            partial(client.lock, "l"),
            partial(client.semaphore, "s", 1),
            partial(client.election("e").campaign, b""),
        ):
            with hold(ttl_s=HOUR), pytest.raises(TimeoutError, match=r"0\.001 s"), hold(timeout_s=short):
                pass
        with client.watch("k") as watch, pytest.raises(TimeoutError):
            watch.next(short)
        jobs = recipes.BlockingWorkQueue(client, "q", ttl_s=HOUR, retry_delay_s=short, retry_delay_max_s=HOUR)
        with pytest.raises(recipes.QueueEmpty), jobs.take(timeout_s=short):
            pass
