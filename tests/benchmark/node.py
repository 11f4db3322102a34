"""An embedded node in its own process, controlled over stdin: `python -m tests.benchmark.node KIND DIRECTORY`.

KIND is how the node is opened: trio, asyncio or threads. Each input line is a JSON list of arguments for `Loads`, each
output line a JSON result. The first output line says that the node has served a read, and how long that took from
opening it. This module imports little, because its start-up time is measured.
"""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any

VALUE = b"v" * 256
#: Loads use these keys in turn, so that the result does not depend on a single key.
KEYS = [f"benchmark/embedded/{n:04d}" for n in range(1_000)]
_FILL_TXN = 100


def rounds(requests: int, start: int) -> Iterator[str]:
    """This many keys, in turn, beginning with number `start`."""
    for n in range(start, start + requests):
        yield KEYS[n % len(KEYS)]


def shares(requests: int, tasks: int) -> list[tuple[int, int]]:
    """For each task of a load: the number of its requests, and the number of its first key."""
    share, rest = divmod(requests, tasks)
    return [(share + (task < rest), task * len(KEYS) // tasks) for task in range(tasks)]


def result(requests: int, seconds: float, revisions: int) -> dict[str, Any]:
    return {"requests": requests, "seconds": seconds, "revisions": revisions}


def say(line: dict[str, Any]) -> None:
    sys.stdout.write(json.dumps(line) + "\n")
    sys.stdout.flush()


def check(key: str, kv: Any) -> None:
    """Check that the key was found: a read that finds nothing is too fast."""
    if kv is None or len(kv.value) != len(VALUE):
        raise RuntimeError(f"{key} was read as {kv}")


async def get_keys(client: Any, requests: int, start: int) -> None:
    for key in rounds(requests, start):
        check(key, await client.get(key))


async def put_keys(client: Any, requests: int, start: int) -> None:
    for key in rounds(requests, start):
        await client.put(key, VALUE)


async def revision_of(client: Any) -> int:
    page = await client.get_range("a", "b", count_only=True)
    return int(page.revision)


async def fill(client: Any, keys: int) -> None:
    """Write the same keys, in the same transactions, as for the servers."""
    from trimaran import Put

    for start in range(0, keys, _FILL_TXN):
        names = range(start, min(start + _FILL_TXN, keys))
        await client.txn(success=[Put(f"benchmark/many/{n:08d}", VALUE) for n in names])


async def load(client: Any, gather: Callable[..., Awaitable[None]], work: str, requests: int, tasks: int) -> None:
    """Run one command and print its result."""
    if work == "fill":
        await fill(client, requests)
        say({})
        return
    run = get_keys if work == "get" else put_keys
    before = await revision_of(client)
    began = time.perf_counter()
    await gather(run, client, shares(requests, tasks))
    seconds = time.perf_counter() - began
    say(result(requests, seconds, await revision_of(client) - before))


def with_trio(directory: Path) -> None:
    import trio

    from trimaran import open_node

    async def gather(run: Callable[..., Any], client: Any, parts: list[tuple[int, int]]) -> None:
        async with trio.open_nursery() as nursery:
            for part in parts:
                nursery.start_soon(run, client, *part)

    async def main() -> None:
        began = time.perf_counter()
        async with open_node(data_dir=directory) as client:
            await client.get(KEYS[0])
            say({"opened_s": time.perf_counter() - began})
            while line := await trio.to_thread.run_sync(sys.stdin.readline):
                await load(client, gather, *json.loads(line))

    trio.run(main)


def with_asyncio(directory: Path) -> None:
    import asyncio

    from trimaran import open_node_asyncio

    async def gather(run: Callable[..., Any], client: Any, parts: list[tuple[int, int]]) -> None:
        await asyncio.gather(*[run(client, *part) for part in parts])

    async def main() -> None:
        began = time.perf_counter()
        async with open_node_asyncio(data_dir=directory) as client:
            await client.get(KEYS[0])
            say({"opened_s": time.perf_counter() - began})
            while line := await asyncio.to_thread(sys.stdin.readline):
                await load(client, gather, *json.loads(line))

    asyncio.run(main())


def with_threads(directory: Path) -> None:
    from concurrent.futures import ThreadPoolExecutor

    from trimaran import open_node_blocking

    def run_part(client: Any, work: str, requests: int, start: int) -> None:
        for key in rounds(requests, start):
            if work == "put":
                client.put(key, VALUE)
            else:
                check(key, client.get(key))

    began = time.perf_counter()
    with open_node_blocking(data_dir=directory) as client:
        client.get(KEYS[0])
        say({"opened_s": time.perf_counter() - began})
        for line in sys.stdin:
            work, requests, tasks = json.loads(line)
            before = client.get_range("a", "b", count_only=True).revision
            began = time.perf_counter()
            with ThreadPoolExecutor(tasks) as pool:
                parts = [pool.submit(run_part, client, work, *part) for part in shares(requests, tasks)]
            seconds = time.perf_counter() - began
            for part in parts:
                part.result()
            say(result(requests, seconds, client.get_range("a", "b", count_only=True).revision - before))


KINDS = {"trio": with_trio, "asyncio": with_asyncio, "threads": with_threads}

if __name__ == "__main__":
    KINDS[sys.argv[1]](Path(sys.argv[2]))
