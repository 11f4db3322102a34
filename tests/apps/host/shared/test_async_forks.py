"""An async client that a forked child has inherited."""

from textwrap import dedent

import pytest

from tests.apps.host.shared.hosts import has_host
from tests.lib.client.embedded.programs import run

pytestmark = pytest.mark.long

PRELUDE = """
import anyio, multiprocessing, signal, sys, trimaran, warnings
from trimaran.client import ClientClosed, ForkedClient
from trimaran.recipes import Cache, WorkQueue
warnings.simplefilter("ignore", DeprecationWarning)  # fork in a process with threads

async def in_child(*functions):
    def run_each():
        signal.set_wakeup_fd(-1)  # that of the parent's trio loop
        for function in functions:
            anyio.run(function, backend=sys.argv[1])

    child = multiprocessing.get_context("fork").Process(target=run_each)
    await anyio.to_thread.run_sync(child.start)
    await anyio.to_thread.run_sync(child.join)
"""


@pytest.fixture(params=["asyncio", "trio"])
def output(request, tmp_path):
    yield lambda main: run(f"{PRELUDE}{dedent(main)}\nanyio.run(main, backend=sys.argv[1])", tmp_path, request.param)
    assert not has_host(tmp_path)


@pytest.mark.parametrize("opener", ["open_store", "connect"])
def test_each_loop_of_a_child_opens_its_own_connection(output, opener):
    program = f"""
        async def main():
            async def work():
                async with anyio.create_task_group() as group:
                    for _ in range(3):
                        group.start_soon(view.increment, "n")
                async with view.lock("jobs"), view.watch("k") as watch:
                    await view.put("k", b"v", ttl_s=60)
                    print((await anext(watch)).kv.value)

            async def close():
                await client.get("k")
                await client.aclose()
                try:
                    await view.get("k")
                except ClientClosed:
                    print("closed")

            async with trimaran.open_store("."), trimaran.{opener}(".") as client:
                view = client.namespace("app/")
                await in_child(work, work, close)
                print(await view.increment("n"))
    """
    assert output(program) == ["b'v'", "b'v'", "closed", "7"]


def test_child_cannot_use_or_release_what_its_parent_holds(output):
    program = """
        async def main():
            async def misuse():
                await store.get("k")
                exits = [lambda each=each: each.__aexit__(None, None, None) for each in (own, session, lease, watch)]
                for call in (lock.release, job.ack, job.release, lease.orphan, watch.__anext__, live.__anext__, read, *exits):
                    try:
                        print("not refused:", call, await call())
                    except ForkedClient:
                        pass
                print("refused")

            async def read():
                return await cache.get("k")

            async with trimaran.open_store(".") as store:
                await WorkQueue(store, "q").enqueue(b"job")
                async with (
                    store.lock("own") as own,
                    store.session() as session,
                    session.lock("jobs") as lock,
                    store.lease(60) as lease,
                    store.watch("k") as watch,
                    store.typed(trimaran.client.JSON).live("n", default=0) as live,
                    Cache(store, "k") as cache,
                    WorkQueue(store, "q").take() as job,
                ):
                    await anext(live)
                    await in_child(misuse)
                    put = trimaran.Put("k", b"v", lease.id)
                    assert await store.txn(compare=[own.held, lock.held, job.held], success=[put])
                    print((await anext(watch)).kv.value)
    """
    assert output(program) == ["refused", "b'v'"]


def test_child_of_a_trio_task_gets_a_clear_error(tmp_path):
    program = """
        import asyncio, os, trimaran, trio

        async def main():
            async with trimaran.open_store(".") as store:
                if not os.fork():
                    try:
                        asyncio.run(store.get("k"))
                    except RuntimeError as error:
                        print(error, flush=True)
                    os._exit(0)
                os.wait()

        trio.run(main)
    """
    assert "fork in a worker thread" in run(program, tmp_path)[0]
