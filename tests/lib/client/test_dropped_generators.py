"""A generator that is dropped inside a block releases what that holds, whichever task has entered it."""

import asyncio
import gc
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager

import pytest

import trimaran

DEADLINE_S = 60
BLOCKS = {
    "job": lambda client, **options: client.work_queue("jobs", retry_delay_s=0).take(**options),
    "lock": lambda client, **options: client.lock("lock", **options),
    "semaphore": lambda client, **options: client.semaphore("permits", 1, **options),
    "election": lambda client, **options: client.election("leader").campaign(b"", **options),
}


async def directly(block):
    async with block:
        yield


async def on_a_stack(block):
    async with AsyncExitStack() as stack:
        await stack.enter_async_context(block)
        yield


async def wrapped(block):
    async with asynccontextmanager(directly)(block):
        yield


async def fetch(items):
    await anext(items)


FETCHES = {
    "the same task": fetch,
    "a task for the step": lambda items: asyncio.ensure_future(anext(items)),
    "a task for a function": lambda items: asyncio.ensure_future(fetch(items)),
}


@pytest.mark.parametrize("is_remote", [False, True], ids=["node", "remote"])
@pytest.mark.parametrize("name", BLOCKS)
def test_async_generator(name, is_remote):
    async def drop(client, generator, how):
        await client.work_queue("jobs").enqueue(b"")
        block = BLOCKS[name](client)  # which the program keeps
        await FETCHES[how](generator(block))
        await asyncio.sleep(0)
        gc.collect()
        async with BLOCKS[name](client, timeout_s=DEADLINE_S):
            pass

    async def main():
        async with (
            trimaran.open_node_asyncio(storage="memory", listen_client_urls="http://127.0.0.1:0") as node,
            trimaran.connect(node.client_urls) as remote,
        ):
            for generator in (directly, on_a_stack, wrapped):
                for how in FETCHES:
                    await drop(remote if is_remote else node, generator, how)
            return await node.work_queue("jobs").count()

    assert asyncio.run(main()) == (0 if name == "job" else 9)


@pytest.mark.parametrize("name", BLOCKS)
def test_ordinary_generator(name):
    def plain(block):
        with block:
            yield

    def stacked(block):
        with ExitStack() as stack:
            stack.enter_context(block)
            yield

    def first(items):
        return next(items)

    with trimaran.open_node_blocking(storage="memory") as node:
        for generator in (plain, stacked):
            node.work_queue("jobs").enqueue(b"")
            first(generator(block := BLOCKS[name](node)))
            gc.collect()
            with BLOCKS[name](node, timeout_s=DEADLINE_S):
                del block
        assert node.work_queue("jobs").count() == (0 if name == "job" else 2)
