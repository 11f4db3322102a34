"""Rows for the Python clients. etcd has none, so the baseline is the same client with etcd; its CPU time counts too.

A shared store's baseline is the blocking client with etcd. Its host is that side's server, reached by its directory.
"""

import asyncio
import sys
from functools import partial

import trimaran
from tests.benchmark.breadth.sides import PREFIX, VALUE_BYTES, Row

_VALUE = bytes(VALUE_BYTES)


def _lock(client):
    with client.lock("lock"):
        pass


def _job(client):
    (queue := client.work_queue("queue")).enqueue(_VALUE)
    with queue.take():
        pass


async def _async_lock(client):
    async with client.lock("lock"):
        pass


async def _async_job(client):
    await (queue := client.work_queue("queue")).enqueue(_VALUE)
    async with queue.take():
        pass


#: {operation: (its number, the blocking call, the async one if that differs)}
_CALLS = {
    "get": (500, lambda client: client.get("hot"), None),
    "put": (200, lambda client: client.put("hot", _VALUE), None),
    "put with a TTL": (200, lambda client: client.put("expiring", _VALUE, ttl_s=600), None),
    "increment": (200, lambda client: client.increment("counter"), None),
    "list of 1,000 keys": (20, lambda client: client.get_prefix(PREFIX, limit=1_000), None),
    "lock": (100, _lock, _async_lock),
    "job": (100, _job, _async_job),
}


def _blocking(count, call, _async_call, side, *, is_shared=False):
    location = side.server.directory / "data" if is_shared and not side.tools else side.server.url
    with trimaran.open_store_blocking(location) as client:
        call(client)
        with side.timed(count, with_client=True):
            for _ in range(count):
                call(client)


def _async(count, call, async_call, side):
    async def main():
        async with trimaran.connect(side.server.url) as client:
            await (async_call or call)(client)
            with side.timed(count, with_client=True):
                for _ in range(count):
                    await (async_call or call)(client)

    asyncio.run(main())


def _script(side):
    # The package `google.protobuf` itself is empty. Every generated module imports these two.
    baseline = "import trio, google.protobuf.descriptor_pool, google.protobuf.internal.builder"
    script = "import sys, trimaran; trimaran.open_store_blocking(sys.argv[1]).increment('runs')"
    with side.timed(3, with_tools=True):
        for _ in range(3):
            side.run(sys.executable, "-c", baseline if side.tools else script, side.server.directory / "data")


ROWS = [
    *(Row(name, "blocking client", partial(_blocking, *each), sized=False) for name, each in _CALLS.items()),
    *(Row(name, "async client", partial(_async, *each), sized=False) for name, each in _CALLS.items()),
    *(
        Row(name, "shared store", partial(_blocking, *each, is_shared=True), sized=False)
        for name, each in _CALLS.items()
    ),
    Row("a script, beside importing trio and protobuf", "shared store", _script, sized=False),
]
