"""Puts with a TTL, counters, typed values and live configuration."""

import subprocess
import sys
from dataclasses import dataclass, field
from datetime import date

import anyio
import pytest

import trimaran
from tests.lib.client.ends import SOON_S
from tests.lib.client.recipes.several import SHORTEST_TTL_S, clients
from tests.servers import child_environment
from trimaran import recipes
from trimaran.api import messages as pb
from trimaran_client import JSON, Client, EventKind, TypedEvent
from trimaran_client.calls.backend import View
from trimaran_client.data.requests import Txn

pytestmark = pytest.mark.anyio


@dataclass
class Limits:
    workers: int = 1
    holidays: list[date] = field(default_factory=list)

    def __post_init__(self):
        if self.workers == 0:
            raise ValueError("workers must not be 0")


class Transactions(View):
    """Counts them, and can run something first."""

    count = 0
    before = None

    async def do(self, op, *, endpoint=None):
        if isinstance(op, Txn):
            self.count += 1
            before, self.before = self.before, None
            if before is not None:
                await before()
        return await self.inner.do(op)


async def test_key_with_a_ttl_expires_unless_it_is_put_again(end):
    async with clients(end, 1) as [client], client.watch_prefix(end.key(), puts=False) as deletions:
        await client.put(end.key("kept"), b"1", ttl_s=SHORTEST_TTL_S)
        await client.put(end.key("kept"), b"2", ttl_s=600)
        await client.put(end.key("hits"), b"0", ttl_s=SHORTEST_TTL_S)
        await client.increment(end.key("hits"))
        assert (await anext(deletions)).kv.name == end.key("hits")
        kept = await client.get(end.key("kept"))
        assert (await client.lease_time_to_live(kept.lease)).granted_ttl_s == 600
        for invalid in ({"ttl_s": 0}, {"ttl_s": -0.5}, {"ttl_s": "5"}, {"ttl_s": 5, "lease": kept.lease}):
            with pytest.raises(ValueError, match="ttl_s"):
                await client.put(end.key("kept"), b"", **invalid)


async def test_rejected_put_with_a_ttl_leaves_no_lease(own_end):
    async with own_end.open() as client:
        with pytest.raises(trimaran.errors.EmptyKey):
            await client.put("", b"", ttl_s=600.0)
        with pytest.raises(TypeError):
            await client.put("k", "text", ttl_s=600)
        assert await client.leases() == ()


@pytest.mark.parametrize(("client_count", "transactions_max"), [(1, 5), (30, 900)])
async def test_contended_counter_gives_each_value_once_with_few_transactions(end, client_count, transactions_max):
    """Retrying without a pause would take about 45,000."""
    values = []

    async def increment(client):
        values.append(await client.increment(end.key("n")))

    async with clients(end, 1) as [shared]:
        counted = Transactions(shared.backend)
        async with anyio.create_task_group() as tasks:
            for client in [Client(counted) for _ in range(client_count)] * (300 // client_count):
                tasks.start_soon(increment, client)
        assert sorted(values) == list(range(1, 301))
        assert (await shared.get(end.key("n"))).value == b"300"
        assert counted.count <= transactions_max


async def test_counter_accepts_any_integer_and_no_other_value(end):
    async with clients(end, 1) as [client]:
        await client.put(end.key("n"), b"40\r\n")
        assert await client.increment(end.key("n"), -(2**70)) == 40 - 2**70
        with pytest.raises(TypeError):
            await client.increment(end.key("n"), 0.5)
        await client.put(end.key("n"), b"forty")
        with pytest.raises(ValueError, match="is not a counter"):
            await client.increment(end.key("n"))
        assert (await client.get(end.key("n"))).value == b"forty"


async def test_cancelled_increment_does_not_affect_those_that_share_its_transaction(end):
    async with clients(end, 1) as [shared]:
        counted, scope, values = Transactions(shared.backend), anyio.CancelScope(), []
        client = Client(counted)

        async def cancel_and_interfere():
            scope.cancel()
            await shared.put(end.key("n"), b"100")

        async def cancelled():
            with scope:
                values.append(await client.increment(end.key("n"), 1000))

        counted.before = cancel_and_interfere
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(cancelled)
            values.append(await client.increment(end.key("n")))
        assert values == [101]


async def test_dataclass_is_validated_when_written_and_read(end):
    async with clients(end, 1) as [client]:
        view, key = client.typed(Limits), end.key("limits")
        await view.put(key, Limits(2, [date(2027, 1, 1)]))
        assert (await client.get(key)).value == b'{"workers":2,"holidays":["2027-01-01"]}'
        assert await view.get_prefix(key) == {key.encode(): Limits(2, [date(2027, 1, 1)])}
        with pytest.raises(ValueError, match=r"\$\.workers"):
            await view.put(key, Limits("two"))
        with pytest.raises(TypeError, match="expected a Limits, got dict"):
            await view.put(key, {"workers": 2})
        for stored in (b'{"workers": 0}', b'{"workers": "2"}', b"workers: 2"):
            await client.put(key, stored)
            with pytest.raises(ValueError, match="in the value of key"):
                await view.get(key)
        assert (await view.delete(key)).deleted == 1
        with pytest.raises(TypeError, match="expected a codec"):
            client.typed(object)


@pytest.mark.parametrize("typed", ["JSON", "Limits"])
async def test_file_with_a_byte_order_mark_is_read(end, typed):
    async with clients(end, 1) as [client]:
        await client.put(end.key("k"), b'\xef\xbb\xbf{\r\n  "workers": 3\r\n}\r\n')
        found = await client.typed(JSON if typed == "JSON" else Limits).get(end.key("k"))
        assert found in ({"workers": 3}, Limits(3))


@pytest.mark.long
async def test_pydantic_model_round_trips_with_aliases(end):
    pydantic = pytest.importorskip("pydantic")

    class Pool(pydantic.BaseModel):
        size: pydantic.PositiveInt = pydantic.Field(alias="poolSize")

    class Login(pydantic.BaseModel):
        password: pydantic.SecretStr

    async with clients(end, 1) as [client]:
        view, pool = client.typed(Pool), Pool(poolSize=3)
        await view.put(end.key("k"), pool)
        assert await view.get(end.key("k")) == pool
        pool.size = -1
        with pytest.raises(pydantic.ValidationError):
            await view.put(end.key("k"), pool)
        with pytest.raises(ValueError, match="would be read back as a different value"):
            await client.typed(Login).put(end.key("k"), Login(password="written as asterisks"))


def test_dataclasses_do_not_need_pydantic():
    code = (
        "import sys, dataclasses, trimaran; sys.modules['pydantic'] = None\n"
        "from trimaran_client.codecs.codec import codec_of\n"
        "print(codec_of(dataclasses.make_dataclass('Point', [('x', int)])).decode(b'{\"x\": 1}'))"
    )
    assert subprocess.check_output([sys.executable, "-c", code], env=child_environment(), text=True) == "Point(x=1)\n"


async def test_compare_and_set_compares_values_and_survives_a_concurrent_write(end):
    async with clients(end, 1) as [client], client.lease(600) as lease:
        counted, key = Transactions(client.backend), end.key("k")
        view = Client(counted).typed(Limits)
        assert await view.compare_and_set(key, None, Limits(1))
        assert not await view.compare_and_set(key, None, Limits(2))
        counted.before = lambda: client.put(key, b'{ "workers": 1 }', lease=lease.id)
        assert await view.compare_and_set(key, Limits(1), Limits(2))
        assert (await client.get(key)).lease == lease.id
        counted.before = lambda: client.put(key, b'{"workers": 7}')
        assert not await view.compare_and_set(key, Limits(2), Limits(3))
        assert await view.get(key) == Limits(7)


async def test_typed_watch_continues_after_an_invalid_value(end):
    async with clients(end, 1) as [client], client.typed(Limits).watch_prefix(end.key()) as watch:
        key = end.key("k").encode()
        first = (await client.put(key, b"[]")).revision
        second = (await client.put(key, b"{}")).revision
        third = (await client.delete(key)).revision
        with pytest.raises(ValueError, match=f"at revision {first}"):
            await anext(watch)
        assert await anext(watch) == TypedEvent(EventKind.PUT, key, Limits(), second)
        assert await anext(watch) == TypedEvent(EventKind.DELETE, key, None, third)


async def until(condition):
    while not condition():
        await anyio.sleep(0.01)


async def test_live_value_keeps_the_last_valid_one(end, caplog):
    async with clients(end, 1) as [client]:
        view, key = client.typed(Limits), end.key("k")
        with pytest.raises(KeyError, match="there is no default"):
            await view.live(key).__aenter__()
        async with view.live(key, default=Limits(9)) as live:
            assert await anext(live) == live.value == Limits(9)
            await view.put(key, Limits(2))
            assert await anext(live) == Limits(2)
            await client.put(key, b'{"workers": "a secret"}')
            await until(lambda: live.error)
            assert live.value == Limits(2)
            assert "has an invalid value" in caplog.text
            assert "secret" not in caplog.text
            with pytest.raises(ValueError, match="workers"):
                await view.live(key, default=Limits()).__aenter__()
            await view.delete(key)
            assert (await anext(live), live.error) == (Limits(9), None)


async def test_live_value_reads_the_key_again_after_a_compaction(own_end):
    class Overtaken(View):
        async def watch(self, request):
            if request.start_revision == 3:
                await client.put("k", b"2")
                await client.compact((await client.put("other", b"")).revision)
            return await self.inner.watch(request)

    with anyio.fail_after(SOON_S):
        async with own_end.open() as client:
            await client.put("k", b"1")
            async with Client(Overtaken(client.backend)).typed(JSON).live("k") as live:
                await until(lambda: live.value == 2)


async def test_live_value_of_a_leased_key_starts_after_the_compacted_revision(own_end):
    """A leasing client reads the key from memory, with the revision that it saw last."""
    starts = []

    class Recording(View):
        async def watch(self, request):
            if request.key == b"k":
                starts.append(request.start_revision)
            return await self.inner.watch(request)

    with anyio.fail_after(SOON_S):
        async with own_end.open() as client, recipes.leasing(Client(Recording(client.backend)), "leases/") as leasing:
            await client.put("k", b"1")
            await leasing.get("k")
            await client.put("other", b"")
            compacted = (await client.put("other", b"")).revision
            await client.compact(compacted)
            async with leasing.typed(JSON).live("k") as live:
                await until(lambda: starts)
                assert starts[0] > compacted
                await client.put("k", b"2")
                await until(lambda: live.value == 2)


@pytest.mark.parametrize("embedded", [False, True])
def test_blocking_forms(trimaran_url, tmp_path, embedded):
    node = {"data_dir": tmp_path, "storage": "memory"}
    with trimaran.open_node_blocking(**node) if embedded else trimaran.connect_blocking(trimaran_url) as whole:
        client = whole.namespace(tmp_path.name + "/")
        view, queue = client.typed(Limits), recipes.BlockingWorkQueue(client, "queue")
        client.put("n", b"4", ttl_s=600)
        assert (client.increment("n"), bool(client.get("n").lease)) == (5, True)
        with view.live("k", default=Limits()) as live, view.watch("k") as watch:
            assert live.next(SOON_S) == Limits()
            assert view.compare_and_set("k", None, Limits(2))
            event = watch.next(SOON_S)
            assert event.value == live.next(SOON_S) == live.value == Limits(2)
            assert watch.next_revision == event.revision + 1
        with client.semaphore("s", 1), pytest.raises(TimeoutError), client.semaphore("s", 1, timeout_s=0):
            pass
        client.txn(success=[queue.enqueue_op(b"job")])
        with queue.take() as job:
            assert (job.value, job.attempt, queue.count()) == (b"job", 1, 1)
        assert queue.count() == 0
        path = "/etcdserverpb.Cluster/MemberList"
        members = client.call(path, pb.MemberListRequest(), pb.MemberListResponse).members
        assert len(members) == 1
        assert pb.MemberListResponse.FromString(client.backend.call(path, b"")).members == members
        with client.call_stream("/etcdserverpb.Maintenance/Snapshot", pb.SnapshotRequest(), pb.SnapshotResponse) as got:
            assert list(got)[-1].remaining_bytes == 0
