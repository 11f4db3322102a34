"""A queue with many idle consumers: few of them react at once, and no job waits for those."""

from contextlib import AsyncExitStack, asynccontextmanager

import anyio
import pytest

from tests.lib.client.recipes.several import clients, until_keys
from trimaran import Put, errors
from trimaran.recipes import QueueEmpty
from trimaran_client.queues import idle_line
from trimaran_client.queues.delivery import Delivery
from trimaran_client.queues.idle_line import FRONT

pytestmark = pytest.mark.anyio

#: Longer than any test, so that only the line's own signals wake a consumer.
NEVER_S = 10_000


@pytest.fixture
def lining_up_at_once(monkeypatch):
    monkeypatch.setattr(idle_line, "WAKE_UPS_MAX", 0)
    monkeypatch.setattr(idle_line, "REST_S", NEVER_S)


@pytest.fixture
def reads(monkeypatch):
    """The take of each read of a queue."""
    takes, front = [], Delivery._front

    async def read(take, backend):
        takes.append(take)
        return await front(take, backend)

    monkeypatch.setattr(Delivery, "_front", read)
    return takes


@asynccontextmanager
async def consumers(client, count, work):
    """Each calls `work` with one job after another."""

    async def consume():
        while True:
            async with client.work_queue("q").take() as job:
                await work(job)

    async with anyio.create_task_group() as tasks:
        for _ in range(count):
            tasks.start_soon(consume)
        yield
        tasks.cancel_scope.cancel()


async def test_consumers_that_wake_in_vain_line_up_until_they_end(end, monkeypatch):
    monkeypatch.setattr(idle_line, "REST_S", NEVER_S)
    done, finished = anyio.create_memory_object_stream(10)
    async with clients(end, 1) as (whole,):
        client = whole.namespace(end.key())
        with done, finished:
            async with consumers(client, 12, done.send):
                while (await client.get_prefix("q/.idle/", count_only=True)).count < 6:
                    await client.work_queue("q").enqueue(b"job")
                    await finished.receive()
        await until_keys(client, "q/.idle/", 0)


async def test_lone_consumer_never_lines_up(end):
    done, finished = anyio.create_memory_object_stream(10)
    async with clients(end, 1) as (whole,):
        client = whole.namespace(end.key())
        with done, finished:
            async with client.watch_prefix("q/.idle/") as line, consumers(client, 1, done.send):
                for _ in range(10):
                    await client.work_queue("q").enqueue(b"job")
                    await finished.receive()
                await client.put("q/.idle/end", b"")
                assert (await anext(line)).kv.key == b"q/.idle/end"


async def test_burst_reaches_every_consumer_although_most_rest(end, lining_up_at_once):
    async with clients(end, 1) as (whole,):
        client = whole.namespace(end.key())
        async with AsyncExitStack() as stack:
            for count in range(1, 11):  # one at a time, so that none joins ahead of another
                await stack.enter_async_context(consumers(client, 1, lambda _job: anyio.sleep_forever()))
                await until_keys(client, "q/.idle/", count)
            await client.txn(success=[client.work_queue("q").enqueue_op(b"job") for _ in range(10)])
            await until_keys(client, "q/claims/", 10)
            assert not await client.get_prefix("q/.idle/")


async def fill_front(client, lease):
    """The keys of consumers that do nothing."""
    await client.txn(success=[Put(f"q/.idle/{number:016x}-1", b"", lease) for number in range(FRONT)])


async def test_consumers_behind_the_front_read_nothing_while_nothing_happens(
    end, lining_up_at_once, monkeypatch, reads
):
    monkeypatch.setattr(idle_line, "REST_S", 0)
    async with clients(end, 1) as (whole,), whole.lease(ttl_s=600) as lease:
        client = whole.namespace(end.key())
        await fill_front(client, lease.id)
        async with consumers(client, 5, lambda _job: anyio.sleep_forever()):
            await until_keys(client, "q/.idle/", FRONT + 5)
            for _ in range(50):  # time for as many rounds of reads
                await client.put("other", b"")
            assert len(reads) == 5


async def test_job_is_read_only_at_the_front_of_the_line(end, lining_up_at_once, reads):
    async with clients(end, 1) as (whole,), AsyncExitStack() as stack:
        client = whole.namespace(end.key())
        for count in range(1, 21):
            await stack.enter_async_context(consumers(client, 1, lambda _job: anyio.sleep_forever()))
            await until_keys(client, "q/.idle/", count)
        await client.put("other", b"")
        at_back = set(reads[10:])
        reads.clear()
        await client.work_queue("q").enqueue(b"job")
        await until_keys(client, "q/claims/", 1)
        assert at_back.isdisjoint(reads)


async def takes_a_later_job(client, until_waiting, **options):
    async def take():
        async with client.work_queue("q").take(**options) as job:
            assert job.value == b"job"

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(take)
        await until_waiting()
        await client.work_queue("q").enqueue(b"job")
    return await client.work_queue("q").count() == 0


@pytest.mark.parametrize("rescue", ["a read", "its timeout", "no leases"])
async def test_job_does_not_wait_for_a_frozen_front(end, lining_up_at_once, monkeypatch, rescue):
    monkeypatch.setattr(idle_line, "REST_S", 0.01 if rescue == "a read" else NEVER_S)
    monkeypatch.setattr(idle_line, "_LAST_S", 58.0)
    async with clients(end, 1) as (whole,), whole.lease(ttl_s=600) as lease:
        client = whole.namespace(end.key())
        await fill_front(client, 0 if rescue == "no leases" else lease.id)
        timeout_s = 60 if rescue == "its timeout" else None
        assert await takes_a_later_job(client, lambda: until_keys(client, "q/.idle/", FRONT + 1), timeout_s=timeout_s)


async def test_pause_does_not_grow_with_the_number_of_dead_consumers(end, lining_up_at_once, monkeypatch):
    async def rest(*_arguments):
        pauses_s.append(anyio.current_effective_deadline() - anyio.current_time())

    monkeypatch.setattr(idle_line, "until_deleted", rest)
    async with clients(end, 1) as (whole,), whole.lease(ttl_s=600) as lease:
        client, pauses_s = whole.namespace(end.key()), []
        await client.txn(success=[Put(f"q/.idle/{0:016x}-{number:03}", b"", lease.id) for number in range(100)])
        assert await takes_a_later_job(client, lambda: until_keys(client, "q/.idle/", 101))
        assert max(pauses_s) <= 15 * NEVER_S


async def test_outage_while_lining_up_does_not_end_a_dequeue(end, lining_up_at_once, monkeypatch):
    async def lose_connection(_place, _revision):
        failed.set()
        raise errors.ConnectionLost("member", "reset")

    async def enqueue_later():
        await failed.wait()
        await client.queue("q").enqueue(b"value")

    monkeypatch.setattr(idle_line.IdlePlace, "_find_place", lose_connection)
    async with clients(end, 1) as (whole,), anyio.create_task_group() as tasks:
        client, failed = whole.namespace(end.key()), anyio.Event()
        tasks.start_soon(enqueue_later)
        assert await client.queue("q").dequeue() == b"value"


async def test_consumer_that_may_not_line_up_watches(end, lining_up_at_once, monkeypatch):
    async with clients(end, 1) as (whole,):
        client, refused, leases = whole.namespace(end.key()), anyio.Event(), []
        put = client.put

        async def refuse(key, value, **options):
            if b"/.idle/" not in key:
                return await put(key, value, **options)
            leases.append(options["lease"])
            refused.set()
            raise errors.PermissionDenied

        monkeypatch.setattr(client, "put", refuse)
        assert await takes_a_later_job(client, refused.wait)
        assert [(await client.lease_time_to_live(each)).exists for each in leases] == [False]


async def test_take_that_times_out_leaves_the_line(end, lining_up_at_once, monkeypatch):
    monkeypatch.setattr(idle_line, "_LAST_S", 0.1)
    async with clients(end, 1) as (whole,), whole.lease(ttl_s=600) as lease:
        client = whole.namespace(end.key())
        await fill_front(client, lease.id)
        with pytest.raises(QueueEmpty):
            await client.work_queue("q").take(timeout_s=0.5).__aenter__()
        await until_keys(client, "q/.idle/", FRONT)


@pytest.mark.parametrize("has_priorities", [False, True])
async def test_values_reach_every_dequeue_in_the_line(end, lining_up_at_once, has_priorities):
    async def dequeue():
        taken.append(await queue.dequeue())

    async with clients(end, 1) as (whole,):
        client, taken = whole.namespace(end.key()), []
        queue = client.priority_queue("q") if has_priorities else client.queue("q")
        async with anyio.create_task_group() as tasks:
            for _ in range(8):
                tasks.start_soon(dequeue)
            await until_keys(client, "__q/.idle/", 8)
            assert not await client.get_prefix("q")  # Go's consumers would take such a key
            for number in range(8):
                tasks.start_soon(queue.enqueue, b"%d" % number, *[1] * has_priorities)
        assert sorted(map(int, taken)) == list(range(8))
        assert not await client.get_prefix("__q/.idle/")
