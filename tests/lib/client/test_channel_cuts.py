"""Disconnects at any byte, cancellations at any time: every call ends, and an "unsent" request was not applied.

The relay cuts after a number of bytes that the seed chooses: inside frames, between them, and during the dial.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from itertools import count
from random import Random
from uuid import uuid4

import anyio
import anyio.abc
import pytest

from tests.lib.client.channels import PUT, WATCH, channel, get
from trimaran.api import messages as pb
from trimaran_client.remote.channel import Channel
from trimaran_client.remote.failures import ConnectionLost, NotSent

pytestmark = pytest.mark.anyio

TASKS = 12
TURNS = 15
BROKEN = (anyio.EndOfStream, anyio.BrokenResourceError, anyio.ClosedResourceError)


@asynccontextmanager
async def cutting(target: str, random: Random) -> AsyncIterator[str]:
    """A relay to the target that cuts each connection after some bytes in one direction."""
    host, _, port = target.removeprefix("http://").rpartition(":")

    async def pump(
        source: anyio.abc.ByteStream, sink: anyio.abc.ByteStream, left: int, scope: anyio.CancelScope
    ) -> None:
        with suppress(*BROKEN):
            while left > 0:
                data = (await source.receive())[:left]
                left -= len(data)
                await sink.send(data)
        scope.cancel()

    async def serve(near: anyio.abc.SocketStream) -> None:
        async with near, await anyio.connect_tcp(host, int(port)) as far, anyio.create_task_group() as tasks:
            tasks.start_soon(pump, near, far, random.randrange(20, 20_000), tasks.cancel_scope)
            tasks.start_soon(pump, far, near, random.randrange(20, 20_000), tasks.cancel_scope)

    async with await anyio.create_tcp_listener(local_host="127.0.0.1") as listener, anyio.create_task_group() as tasks:
        tasks.start_soon(listener.serve, serve)
        yield f"http://127.0.0.1:{listener.extra(anyio.abc.SocketAttribute.local_port)}"
        tasks.cancel_scope.cancel()


class Ledger:
    """The result that the client got for each written key."""

    def __init__(self) -> None:
        self.done: set[bytes] = set()
        self.unsent: set[bytes] = set()
        self.unknown: set[bytes] = set()

    async def put(self, over: Channel, key: bytes, size: int) -> None:
        self.unknown.add(key)
        try:
            await over.unary(PUT, pb.PutRequest(key=key, value=bytes(size)).SerializeToString())
        except NotSent:
            self.unsent.add(key)
        except ConnectionLost:
            return
        else:
            self.done.add(key)
        self.unknown.remove(key)


@pytest.mark.long
@pytest.mark.parametrize("crowd", [False, True])
@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("kind", ["trimaran", "etcd"])
async def test_every_call_ends_after_a_disconnect_and_unsent_calls_are_not_applied(
    kind: str, seed: int, crowd: bool, request: pytest.FixtureRequest
) -> None:
    target = str(request.getfixturevalue(f"{kind}_url"))
    random = Random(seed)
    prefix = uuid4().hex.encode() + b"/"
    ledger = Ledger()
    asked: set[bytes] = set()

    async def caller(over: Channel, name: int) -> None:
        done = len(ledger.done)
        for turn in count():  # until a call succeeds: with some seeds the first cuts come early
            if turn >= TURNS and len(ledger.done) > done:
                return
            key = prefix + b"%d/%d" % (name, turn)
            asked.add(key)
            with anyio.CancelScope() as scope:
                if random.random() < 0.2:
                    scope.deadline = anyio.current_time() + random.random() * 0.01
                await ledger.put(over, key, random.choice((10, 10, 10, 3000)))

    async def watcher(over: Channel, responses: int) -> None:
        """A stream alongside the calls, so that different tasks read the connection in turn."""
        with suppress(NotSent, ConnectionLost):
            stream = await over.open(WATCH)
            create = pb.WatchCreateRequest(key=prefix, range_end=prefix + b"\xff")
            await stream.send(pb.WatchRequest(create_request=create).SerializeToString())
            for _ in range(responses):
                await stream.receive()
            stream.close()

    async with cutting(target, random) as url, channel(url) as over, anyio.create_task_group() as watchers:
        async with anyio.create_task_group() as callers:
            for name in range(TASKS):
                if crowd:
                    callers.start_soon(caller, over, name)
                    watchers.start_soon(watcher, over, 5)
                else:
                    await caller(over, name)
                    await watcher(over, 1)
        watchers.cancel_scope.cancel()

    async with channel(target) as over:
        found = {kv.key for kv in (await get(over, prefix, range_end=prefix + b"\xff")).kvs}
    assert ledger.done <= found
    assert not ledger.unsent & found
    assert ledger.done | ledger.unsent | ledger.unknown == asked
    assert ledger.unsent | ledger.unknown
