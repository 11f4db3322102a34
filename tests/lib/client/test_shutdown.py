"""An asyncio program cancels all tasks, as signal handlers and `asyncio.run` do. The client is not affected."""

from __future__ import annotations

import asyncio
import gc
import socket
import weakref
from collections.abc import Iterator
from contextlib import AsyncExitStack, closing
from typing import Any
from unittest import mock

import pytest

import trimaran
from tests.servers import without_slowness
from trimaran import recipes
from trimaran.client import TEXT


@pytest.fixture
def node() -> Iterator[Any]:
    with trimaran.open_node_blocking(storage="memory", listen_client_urls="http://127.0.0.1:0") as opened:
        yield opened


async def cancel_other_tasks() -> None:
    others = asyncio.all_tasks() - {asyncio.current_task()}
    for task in others:
        task.cancel()
    await asyncio.gather(*others, return_exceptions=True)


def test_client_has_no_task_that_the_program_could_cancel(node: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    look_up = socket.getaddrinfo
    monkeypatch.setattr(
        socket,
        "getaddrinfo",
        lambda _, *args, **more: look_up("::1", *args, **more) + look_up("127.0.0.1", *args, **more),
    )

    async def main() -> None:
        asyncio.get_running_loop().set_task_factory(factory := mock.Mock(side_effect=AssertionError))
        endpoints = [*node.client_urls, node.client_urls[0].replace("127.0.0.1", "localhost")]
        async with (
            trimaran.connect(endpoints, probe_interval_s=0.001) as client,
            client.lock("l"),
            recipes.Cache(client, "k"),
            recipes.leasing(client, "owners/") as leasing,
        ):
            await leasing.put("large", bytes(1_000_000))
            await client.increment("k")
            assert asyncio.all_tasks() == {asyncio.current_task()}
        asyncio.get_running_loop().set_task_factory(None)
        factory.assert_not_called()

    asyncio.run(main())


@pytest.mark.parametrize("turns", range(10))
def test_client_connects_after_a_cancellation_at_any_stage_of_dialling(node: Any, turns: int) -> None:
    async def main() -> None:
        async with trimaran.connect(node.client_urls, timeout_s=5) as client:
            for _ in range(turns):
                await asyncio.sleep(0)
            await cancel_other_tasks()
            assert await client.increment("k") == 1

    asyncio.run(main())


def test_endpoints_are_still_synced(node: Any) -> None:
    async def main() -> None:
        async with asyncio.timeout(10), trimaran.connect(node.client_urls, auto_sync_interval_s=0.2) as client:
            await cancel_other_tasks()
            has_synced = asyncio.Event()
            with mock.patch.object(type(client), "sync", side_effect=has_synced.set):
                await has_synced.wait()

    asyncio.run(main())


def test_lock_and_lease_are_released_afterwards(node: Any) -> None:
    async def main() -> None:
        async with trimaran.connect(node.client_urls) as client, client.lock("l"), client.lease(ttl_s=600) as lease:
            await client.put("k", b"", lease=lease.id)
            await cancel_other_tasks()

    asyncio.run(main())
    assert not list(node.get_prefix(""))


def test_background_task_releases_its_lock_when_the_loop_ends(node: Any) -> None:
    async def work(is_held: asyncio.Event) -> None:
        async with trimaran.connect(node.client_urls) as client, client.lock("l"), client.lease(ttl_s=600) as lease:
            await client.put("k", b"", lease=lease.id)
            is_held.set()
            await asyncio.Event().wait()

    async def main() -> asyncio.Task[None]:
        task = asyncio.create_task(work(is_held := asyncio.Event()))
        await is_held.wait()
        return task

    for _ in range(10):  # the tasks are cancelled in any order
        assert asyncio.run(main()).cancelled()
        assert not list(node.get_prefix(""))


def test_watch_and_live_value_continue(node: Any) -> None:
    async def main() -> None:
        async with (
            asyncio.timeout(10),
            trimaran.connect(node.client_urls) as client,
            client.typed(TEXT).live("k", default="") as live,
            client.watch("k") as watch,
        ):
            await cancel_other_tasks()
            await client.put("k", b"new")
            assert (await anext(watch)).kv.value == b"new"
            async for value in live:
                if value == "new":
                    break
            assert (live.value, live.error) == ("new", None)

    asyncio.run(main())


def test_awaited_client_stays_open_and_keeps_its_lock(node: Any) -> None:
    async def main() -> None:
        client = await trimaran.connect(node.client_urls)
        async with client.lock("l") as lock:
            await cancel_other_tasks()
            assert await client.txn(compare=[lock.held])
            assert not lock.lost
        await client.aclose()

    asyncio.run(main())
    assert not list(node.get_prefix(""))


@pytest.mark.filterwarnings("ignore:a trimaran client was not closed")
@pytest.mark.parametrize("ending", ["block", "awaited", "never_exited"])
def test_value_is_dequeued_or_stays_however_often_tasks_are_cancelled(node: Any, ending: str) -> None:
    async def consume(taken: list[bytes], is_ready: asyncio.Event) -> None:
        async with AsyncExitStack() as stack:
            opening = trimaran.connect(node.client_urls)
            client = await (opening if ending == "awaited" else opening.__aenter__())
            if ending == "block":
                stack.push_async_exit(opening)
            send = client.backend.txn

            async def txn(request: Any) -> Any:
                result = await send(request)
                is_ready.set()
                for _ in range(50):  # the response is still in flight
                    await asyncio.sleep(0)
                return result

            client.backend.txn = txn
            taken.append(await recipes.Queue(client, "q").dequeue())

    async def main(taken: list[bytes]) -> None:
        task = asyncio.create_task(consume(taken, is_ready := asyncio.Event()))
        await is_ready.wait()
        for _ in range(10):
            task.cancel()
            await asyncio.sleep(0)

    recipes.BlockingQueue(node, "q").enqueue(b"order")
    asyncio.run(main(taken := []))
    assert taken + [kv.value for kv in node.get_prefix("q/")] == [b"order"]


def test_generator_that_the_loop_closes_releases_its_lock(node: Any, caplog: pytest.LogCaptureFixture) -> None:
    async def lifespan() -> Any:
        async with trimaran.connect(node.client_urls) as client, client.lock("l"):
            try:
                yield
            finally:
                await client.put("stopped", b"")

    async def main() -> Any:
        asyncio.get_running_loop().set_task_factory(getattr(asyncio, "eager_task_factory", None))
        await anext(generator := lifespan())
        return generator

    asyncio.run(main())
    logged = list(filter(without_slowness, caplog.messages))
    assert ([kv.key for kv in node.get_prefix("")], node.leases(), logged) == ([b"stopped"], (), [])


def test_closed_client_does_not_keep_its_loop(node: Any) -> None:
    async def main() -> None:
        async with trimaran.connect(node.client_urls) as client:
            await client.lease_grant(60)

    with closing(asyncio.new_event_loop()) as loop:
        loop.run_until_complete(main())
    reference = weakref.ref(loop)
    del loop
    gc.collect()
    assert reference() is None


def test_awaited_client_sends_a_release_before_it_closes_with_its_loop(node: Any) -> None:
    async def work(client: Any, is_held: asyncio.Event) -> None:
        async with client.lock("l"):
            is_held.set()
            await asyncio.Event().wait()

    async def main() -> asyncio.Task[None]:
        task = asyncio.create_task(work(await trimaran.connect(node.client_urls), is_held := asyncio.Event()))
        await is_held.wait()
        return task

    for _ in range(10):
        with pytest.warns(ResourceWarning, match="was not closed"):
            asyncio.run(main())
        assert not list(node.get_prefix(""))
