"""Functions as tasks of the asyncio and blocking forms of an embedded node."""

import asyncio
import queue
from functools import partial

import pytest

import trimaran
from tests.plugins.tasks.running import Log, enable_auth
from trimaran import errors
from trimaran.hooks.tasks import on_one_member


def test_blocking_node_runs_a_function_under_its_name():
    log, written = Log(), queue.Queue()

    async def write(key, client):
        written.put(await client.put(key, b""))

    with trimaran.open_node_blocking(storage="memory", tasks=[partial(write, "key")], log=log) as node:
        assert written.get(timeout=60).revision == node.get("key").mod_revision
    assert log.of("task_started") == [{"task": "write"}]


def run(main):
    asyncio.run(asyncio.wait_for(main(), 120))


def test_function_runs_in_the_asyncio_loop_is_restarted_and_can_clean_up(tmp_path):
    log, loops = Log(), []

    async def main():
        holding = asyncio.Event()

        async def work(client):
            loops.append(asyncio.get_running_loop())
            if len(loops) == 1:
                raise KeyError("bug")
            async with client.lease(600) as lease, client.watch("never") as watch:
                await client.put("held", b"", lease=lease.id)
                holding.set()
                try:
                    await anext(watch)
                finally:
                    await client.put("flushed", b"")

        async with trimaran.open_node_asyncio(data_dir=tmp_path, tasks=[on_one_member(work)], log=log):
            await holding.wait()
        assert loops == [asyncio.get_running_loop()] * 2
        async with trimaran.open_node_asyncio(data_dir=tmp_path) as node:
            assert [kv.key for kv in await node.get_prefix("")] == [b"flushed"]

    run(main)
    assert [(each["task"], each["error"]) for each in log.of("task_failed")] == [("work", "KeyError: 'bug'")]


def test_asyncio_function_does_not_have_the_programs_permissions():
    async def main():
        clients = asyncio.Queue()

        async def lend(client):
            clients.put_nowait(client)
            await asyncio.Event().wait()

        async with trimaran.open_node_asyncio(storage="memory", tasks=lend) as node:
            task = await clients.get()
            await enable_auth(node)
            with pytest.raises(errors.PermissionDenied):
                await task.put("key", b"")
            with pytest.raises(errors.PermissionDenied):
                await task.watch("key").__aenter__()
        with pytest.raises(errors.Stopped):
            await task.get("key")

    run(main)


async def _no_argument(): ...


@pytest.mark.parametrize(("task", "said"), [(print, "must be an async function"), (_no_argument, "one argument")])
def test_invalid_function_is_reported_under_asyncio(task, said):
    async def main():
        async with trimaran.open_node_asyncio(storage="memory", tasks=[task]):
            pass

    with pytest.raises(trimaran.PluginError, match=said):
        run(main)
