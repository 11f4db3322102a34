"""Queues: each value is taken once and in order, and no value is lost when a caller gives up."""

from __future__ import annotations

import asyncio
from random import Random

import anyio
import anyio.lowlevel
import pytest

from tests.lib.client.ends import SOON_S, End
from tests.lib.client.recipes.several import client_of, clients, keys
from trimaran_client import Client
from trimaran_client.process.system import SYSTEM
from trimaran_client.queues.priority_queue import PriorityQueue
from trimaran_client.queues.queue import Queue, QueueBlocked, QueueEmpty

pytestmark = pytest.mark.anyio


async def test_values_are_dequeued_in_fifo_order(end: End) -> None:
    async with clients(end) as [client, other]:
        queue = Queue(client, end.key("q"))
        key = await queue.enqueue(b"0")
        assert key.startswith(end.key("q/").encode()), "recipe.Queue: the name, a slash, something unique"
        for each in range(1, 10):
            await queue.enqueue(b"%d" % each)
        assert [await Queue(other, end.key("q")).dequeue() for _ in range(10)] == [b"%d" % each for each in range(10)]
        assert await keys(client, end.key("q")) == []


@pytest.mark.parametrize("kind", [Queue, PriorityQueue])
async def test_dequeue_that_times_out_takes_nothing(end: End, kind: type[Queue | PriorityQueue]) -> None:
    async with clients(end, 1) as [client]:
        with pytest.raises(QueueEmpty, match=r"nothing was added to .*q/ within 0\.05 s"):
            await kind(client, end.key("q")).dequeue(timeout_s=0.05)
        await client.put(end.key(f"q/{1:019}" if kind is Queue else f"q/00000/{1:016}"), b"job")
        assert await kind(client, end.key("q")).dequeue(timeout_s=SOON_S) == b"job"


async def test_order_follows_revisions_and_not_key_names(end: End) -> None:
    """recipe.Queue takes the lowest revision, because names come from clocks that may differ."""
    async with clients(end, 1) as [client]:
        await client.put(end.key(f"q/{2:019}"), b"first")
        await client.put(end.key(f"q/{1:019}"), b"second")
        queue = Queue(client, end.key("q"))
        assert [await queue.dequeue(), await queue.dequeue()] == [b"first", b"second"]


async def test_each_value_is_taken_by_exactly_one_consumer(end: End) -> None:
    taken: list[bytes] = []

    async def take(client: Client, count: int) -> None:
        queue = Queue(client, end.key("q"))
        for _ in range(count):
            value = await queue.dequeue()
            taken.append(value)

    async def fill(client: Client, name: bytes) -> None:
        queue = Queue(client, end.key("q"))
        for each in range(10):
            await queue.enqueue(name + b"%d" % each)

    async with clients(end, 4) as some:
        async with anyio.create_task_group() as tasks:
            for client in some[:2]:
                tasks.start_soon(take, client, 10)
            for client, name in zip(some[2:], (b"a", b"b"), strict=True):
                tasks.start_soon(fill, client, name)
        assert sorted(taken) == sorted(name + b"%d" % each for name in (b"a", b"b") for each in range(10))


async def test_wait_in_an_empty_queue_ends_with_the_next_value(end: End) -> None:
    async with clients(end) as [client, other], anyio.create_task_group() as tasks:

        async def take() -> None:
            assert await Queue(client, end.key("q")).dequeue() == b"late"

        tasks.start_soon(take)
        for _ in range(10):
            await other.get(end.key("k"))
        await Queue(other, end.key("q")).enqueue(b"late")


async def test_waiting_on_an_empty_queue_does_not_poll(end: End, monkeypatch: pytest.MonkeyPatch) -> None:
    async with clients(end) as [client, other]:
        asked = 0
        request = client.request

        async def count(*args: object) -> object:
            nonlocal asked
            asked += 1
            return await request(*args)  # type: ignore[arg-type]

        monkeypatch.setattr(client, "request", count)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(Queue(client, end.key("q")).dequeue)
            while not asked:
                await other.get(end.key("k"))
            for _ in range(50):
                await other.put(end.key("k"), b"")
            assert asked == 1
            await Queue(other, end.key("q")).enqueue(b"v")
        assert asked == 2


async def test_cancellation_at_any_point_loses_no_value(end: End) -> None:
    """Each value is either still in the queue or was returned to a caller."""
    taken: list[bytes] = []
    async with clients(end) as [client, other]:
        queue = Queue(client, end.key("q"))
        for rounds in range(20):
            await Queue(other, end.key("q")).enqueue(b"%d" % rounds)
            async with anyio.create_task_group() as tasks:

                async def take() -> None:
                    taken.append(await queue.dequeue())

                tasks.start_soon(take)
                for _ in range(rounds):
                    await anyio.lowlevel.checkpoint()
                tasks.cancel_scope.cancel()
        while len(taken) < 20:
            taken.append(await queue.dequeue())
        assert taken == [b"%d" % each for each in range(20)]
        assert await keys(client, end.key("q")) == []


@pytest.mark.parametrize("anyio_backend", ["asyncio"])
async def test_native_asyncio_cancellation_loses_no_value(end: End) -> None:
    """Task.cancel ignores anyio's shields: a value that was already taken is put back."""
    taken: list[bytes] = []
    async with clients(end) as [client, other]:
        queue = Queue(client, end.key("q"))
        for rounds in range(30):
            await Queue(other, end.key("q")).enqueue(b"%d" % rounds)
            task = asyncio.ensure_future(queue.dequeue())
            for _ in range(rounds):
                await asyncio.sleep(0)
            task.cancel()
            try:
                taken.append(await task)
            except asyncio.CancelledError:
                assert task.cancelled()
        while len(taken) < 30:
            taken.append(await queue.dequeue())
        assert sorted(taken) == sorted(b"%d" % each for each in range(30))
        assert await keys(client, end.key("q")) == []


async def test_lowest_priority_number_comes_first_and_ties_are_fifo(end: End) -> None:
    async with clients(end) as [client, other]:
        queue = PriorityQueue(client, end.key("p"))
        random = Random(5)
        expected = []
        for each in range(20):
            priority = random.choice((0, 7, 300, 65535))
            await queue.enqueue(b"%d" % each, priority)
            expected.append((priority, each))
        values = [await PriorityQueue(other, end.key("p")).dequeue() for _ in range(20)]
        assert values == [b"%d" % each for _, each in sorted(expected)]


async def test_priority_queue_keys_match_the_go_client(end: End) -> None:
    """recipes/key.go, newSequentialKV: five digits of priority, sixteen of sequence, and a key that counts writes."""
    async with clients(end, 1) as [client]:
        queue = PriorityQueue(client, end.key("p"))
        assert await queue.enqueue(b"a", 12) == f"{end.key('p')}/00012/0000000000000000".encode()
        assert await queue.enqueue(b"b", 12) == f"{end.key('p')}/00012/0000000000000001".encode()
        assert await queue.enqueue(b"c", 1) == f"{end.key('p')}/00001/0000000000000000".encode()
        assert await client.get(f"__{end.key('p')}/00012") is not None
        for wrong in (-1, 65536):
            with pytest.raises(ValueError, match=str(wrong)):
                await queue.enqueue(b"", wrong)


async def test_concurrent_enqueues_get_different_sequence_numbers(end: End) -> None:
    async with clients(end, 4) as some:
        made: list[bytes] = []

        async def fill(client: Client) -> None:
            for _ in range(4):
                key = await PriorityQueue(client, end.key("p")).enqueue(b"v", 3)
                made.append(key)

        async with anyio.create_task_group() as tasks:
            for client in some:
                tasks.start_soon(fill, client)
        assert len(set(made)) == 16
        assert sorted(made) == await keys(some[0], end.key("p/"))


async def test_waiting_on_an_empty_priority_queue_takes_the_first_of_several_arrivals(end: End) -> None:
    async with clients(end) as [client, other]:
        values: list[bytes] = []

        async def take(client: Client) -> None:
            values.append(await PriorityQueue(client, end.key("p")).dequeue())

        async with anyio.create_task_group() as tasks:
            for each in (client, other):
                tasks.start_soon(take, each)
            await client.get(end.key("k"))
            await PriorityQueue(other, end.key("p")).enqueue(b"a", 2)
            await PriorityQueue(other, end.key("p")).enqueue(b"b", 1)
        assert sorted(values) == [b"a", b"b"]


async def test_dequeue_without_waiting_tries_once(end: End) -> None:
    async with clients(end, 1) as [client]:
        queue = Queue(client, end.key("q"))
        await queue.enqueue(b"1")
        assert await queue.dequeue(timeout_s=0) == b"1"
        with pytest.raises(QueueEmpty):
            await queue.dequeue(timeout_s=0)


async def test_value_that_was_put_back_survives_a_producer_that_reuses_its_key(end: End) -> None:
    """Go's producer has read the empty queue, and does not check whether its key exists."""
    async with client_of(end) as client:
        queue = PriorityQueue(client, "p")
        key = await queue.enqueue(b"first", 1)
        for _ in range(3):
            await queue._values.put_back(await queue._values.take(0))
        assert await keys(client, "p/") == [b"p/00001/+0000000000000000"]
        await client.put(key, b"second")
        await queue.enqueue(b"third", 1)
        assert [await queue.dequeue(timeout_s=0) for _ in range(3)] == [b"first", b"second", b"third"]


async def test_values_that_had_the_same_key_are_both_put_back(end: End) -> None:
    async with client_of(end) as client:
        queue, taken = PriorityQueue(client, "p"), []
        for value in b"a", b"b":
            await queue.enqueue(value, 1)
            taken.append(await queue._values.take(0))
        for kv in taken:
            await queue._values.put_back(kv)
        assert {await queue.dequeue(timeout_s=0) for _ in taken} == {b"a", b"b"}


async def test_enqueue_keeps_a_value_that_an_older_consumer_puts_back(end: End, monkeypatch) -> None:
    async with client_of(end) as client:
        queue, request = PriorityQueue(client, "p"), client.request

        async def read_then_put_back(get):
            monkeypatch.undo()
            page = await request(get)
            await client.put("p/00001/0000000000000000", b"first")
            return page

        monkeypatch.setattr(client, "request", read_then_put_back)
        await queue.enqueue(b"second", 1)
        assert [await queue.dequeue(timeout_s=0) for _ in range(2)] == [b"first", b"second"]


@pytest.mark.parametrize("kind", [Queue, PriorityQueue])
@pytest.mark.parametrize("name", ["ada", "7", "00001/7", "jobs/01700000000000000000-0000000a", "a/1700000000000000000"])
async def test_key_of_another_layout_is_named_and_stays(end, kind, name):
    async with client_of(end) as client:
        await client.put(f"orders/{name}", b"a record")
        with pytest.raises(QueueBlocked, match=f"orders/{name}"):
            await kind(client, "orders").dequeue(timeout_s=0)
        assert await client.get(f"orders/{name}")


async def test_neither_kind_of_queue_takes_the_values_of_the_other(end):
    async with client_of(end) as client:
        await Queue(client, "plain").enqueue(b"")
        await PriorityQueue(client, "ranked").enqueue(b"", 1)
        for queue in (PriorityQueue(client, "plain"), Queue(client, "ranked")):
            with pytest.raises(QueueBlocked):
                await queue.dequeue(timeout_s=0)


async def test_value_from_a_clock_in_1970_is_taken(end, monkeypatch):
    async with client_of(end) as client:
        with monkeypatch.context() as patched:
            patched.setattr(SYSTEM, "unix_time_ns", lambda: 95 * 10**9)
            await Queue(client, "orders").enqueue(b"early")
        assert await Queue(client, "orders").dequeue(timeout_s=0) == b"early"
