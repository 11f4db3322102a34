"""An asyncio program cancels all tasks, including the client's, as signal handlers and `asyncio.run` do."""

from __future__ import annotations

import asyncio
import gc
from collections.abc import Iterator
from typing import Any
from unittest import mock

import anyio
import pytest

import trimaran
from trimaran import errors
from trimaran.client import TEXT


@pytest.fixture
def node() -> Iterator[Any]:
    with trimaran.open_node_blocking(storage="memory", listen_client_urls="http://127.0.0.1:0") as opened:
        yield opened


async def settle(client: Any) -> None:
    """Let all tasks start: anyio warns about one that is cancelled before that."""
    await client.get("k")
    await anyio.wait_all_tasks_blocked()


async def cancel_other_tasks(client: Any) -> None:
    await settle(client)
    await cancel_at_once()


async def cancel_at_once() -> None:
    others = asyncio.all_tasks() - {asyncio.current_task()}
    for task in others:
        task.cancel()
    await asyncio.gather(*others, return_exceptions=True)


def test_next_call_connects_again(node: Any) -> None:
    async def main() -> None:
        async with trimaran.connect(node.client_urls, timeout_s=5) as client:
            for count in (1, 2, 3):
                assert await client.increment("k") == count
                await cancel_other_tasks(client)

    asyncio.run(main())


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")  # see `settle`
@pytest.mark.parametrize("turns", range(10))
def test_client_connects_after_a_cancellation_at_any_stage_of_dialling(node: Any, turns: int) -> None:
    async def main() -> None:
        async with trimaran.connect(node.client_urls, timeout_s=5) as client:
            for _ in range(turns):
                await asyncio.sleep(0)
            await cancel_at_once()
            assert await client.increment("k") == 1

    asyncio.run(main())
    gc.collect()


def test_endpoints_are_synced_again_after_the_next_call(node: Any) -> None:
    async def main() -> None:
        async with asyncio.timeout(10), trimaran.connect(node.client_urls, auto_sync_interval_s=0.2) as client:
            await cancel_other_tasks(client)
            has_synced = asyncio.Event()
            with mock.patch.object(type(client), "sync", side_effect=has_synced.set):
                await client.get("k")
                await has_synced.wait()

    asyncio.run(main())


def test_lock_and_lease_are_released_afterwards(node: Any) -> None:
    async def main() -> None:
        async with trimaran.connect(node.client_urls) as client, client.lock("l"), client.lease(ttl_s=600) as lease:
            await client.put("k", b"", lease=lease.id)
            await cancel_other_tasks(client)

    asyncio.run(main())
    assert not list(node.get_prefix(""))


def test_background_task_releases_its_lock_when_the_loop_ends(node: Any) -> None:
    async def work(is_held: asyncio.Event) -> None:
        async with trimaran.connect(node.client_urls) as client, client.lock("l"), client.lease(ttl_s=600) as lease:
            await client.put("k", b"", lease=lease.id)
            await settle(client)
            is_held.set()
            await asyncio.Event().wait()

    async def main() -> asyncio.Task[None]:
        task = asyncio.create_task(work(is_held := asyncio.Event()))
        await is_held.wait()
        return task

    for _ in range(10):  # the tasks are cancelled in any order
        assert asyncio.run(main()).cancelled()
        assert not list(node.get_prefix(""))


def test_watch_and_live_value_report_that_updates_have_ended(node: Any) -> None:
    async def main() -> None:
        async with (
            asyncio.timeout(10),
            trimaran.connect(node.client_urls) as client,
            client.typed(TEXT).live("k", default="") as live,
            client.watch("k") as watch,
        ):
            await cancel_other_tasks(client)
            with pytest.raises(errors.Canceled, match="has cancelled"):
                await anext(watch)
            assert isinstance(live.error, errors.Canceled)

    asyncio.run(main())


def test_holder_learns_that_its_lock_is_no_longer_renewed(node: Any) -> None:
    async def main() -> None:
        async with asyncio.timeout(10), trimaran.connect(node.client_urls) as client, client.lock("l") as lock:
            await cancel_other_tasks(client)
            await lock.wait_lost()

    asyncio.run(main())


def test_awaited_client_sends_a_release_before_it_closes_with_its_loop(node: Any) -> None:
    async def work(client: Any, is_held: asyncio.Event) -> None:
        async with client.lock("l"):
            await settle(client)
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
