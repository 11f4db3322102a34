"""Calls that cross to the node's thread together (trimaran_client.embedded.posted), while that thread is blocked."""

from __future__ import annotations

import asyncio
import math
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
import trio

from tests.lib.client.embedded.nodes import settings
from trimaran.api import errors
from trimaran.api.messages import LockRequest
from trimaran.client import open_node, open_node_asyncio, open_node_blocking
from trimaran_client import Client
from trimaran_client.life.closed import ClientClosed
from trimaran_client.threads.mailbox import Mailbox

LOCK = "/v3lockpb.Lock/Lock"


@contextmanager
def held_up(portal: Any) -> Iterator[None]:
    """The node's thread does nothing in this block."""
    reached, gate = threading.Event(), threading.Event()

    def hold() -> None:
        reached.set()
        gate.wait()

    portal.post(hold)
    reached.wait()
    try:
        yield
    finally:
        gate.set()


def test_calls_made_together_share_a_write_of_the_log(tmp_path: Path) -> None:
    async def main() -> None:
        async with open_node_asyncio(**settings(tmp_path)) as node:
            backend: Any = node.backend
            await node.put("before", b"v")
            writes = backend._inner.calls.node.member.metrics.log_batch_entries
            before = sum(writes.counts)
            with held_up(backend._portal):
                puts = [asyncio.ensure_future(node.put(f"k/{n}", b"v")) for n in range(100)]
                await asyncio.sleep(0)
            assert len({(await put).revision for put in puts}) == 100
            assert sum(writes.counts) == before + 1

    asyncio.run(main())


def test_call_that_is_cancelled_before_it_starts_has_no_effect(tmp_path: Path) -> None:
    async def main() -> None:
        async with open_node_asyncio(**settings(tmp_path)) as node:
            backend: Any = node.backend
            with held_up(backend._portal):
                put = asyncio.ensure_future(node.put("k", b"v"))
                await asyncio.sleep(0)
                put.cancel()
                with pytest.raises(asyncio.CancelledError):
                    await put
            assert await node.get("k") is None

    asyncio.run(main())


def test_blocking_call_honours_its_timeout(tmp_path: Path) -> None:
    with open_node_blocking(**settings(tmp_path)) as node:
        with held_up(node._portal), pytest.raises(errors.DeadlineExceeded):
            node.namespace("n/").using(timeout_s=0.01).put("k", b"v")
        assert node.get("n/k") is None


def test_mailbox_wakes_its_reader_once_per_batch() -> None:
    wakes: list[Any] = []
    taken: list[list[int]] = []
    mailbox: Mailbox[int] = Mailbox(wakes.append, taken.append)
    mailbox.put(1)
    mailbox.put(2)
    assert len(wakes) == 1
    wakes[0]()
    wakes[0]()  # nothing is left
    mailbox.put(3)
    assert len(wakes) == 2
    wakes[1]()
    assert taken == [[1, 2], [3]]


def test_pending_call_fails_when_the_client_closes(tmp_path: Path) -> None:
    async def main() -> None:
        async with open_node_asyncio(**settings(tmp_path)) as node:
            lock = LockRequest(name=b"l").SerializeToString()
            assert await node.backend.call(LOCK, lock)
            waiting = [asyncio.ensure_future(node.backend.call(LOCK, lock)) for _ in range(3)]
            await node.get("a round trip later")
        for each in waiting:
            with pytest.raises(ClientClosed):
                await each

    asyncio.run(main())


def test_error_in_one_call_affects_only_its_caller(tmp_path: Path) -> None:
    with open_node_blocking(**settings(tmp_path)) as node, ThreadPoolExecutor(4) as threads:
        with held_up(node._portal):
            puts = [threads.submit(node.put, f"k/{n}", b"v") for n in range(3)]
            wrong = threads.submit(node._run, call_with_text)
        with pytest.raises(TypeError):
            wrong.result()
        assert len({put.result().revision for put in puts}) == 3


async def call_with_text(client: Client) -> bytes:
    return await client.backend.call("/etcdserverpb.KV/Put", "text")  # type: ignore[arg-type]


def test_none_value_is_rejected_and_not_written_as_empty(tmp_path: Path) -> None:
    with open_node_blocking(**settings(tmp_path)) as node:
        node.put("k", b"old")
        with pytest.raises(TypeError, match="not NoneType"):
            node.put("k", None)  # type: ignore[arg-type]
        found = node.get("k")
        assert found is not None
        assert found.value == b"old"


def test_open_node_under_asyncio_points_to_open_node_asyncio(tmp_path: Path) -> None:
    async def main() -> None:
        async with open_node(**settings(tmp_path)):
            raise AssertionError("opened")

    with pytest.raises(RuntimeError, match="use open_node_asyncio"):
        asyncio.run(main())


@pytest.mark.parametrize("timeout_s", [1e10, math.inf])
def test_timeout_may_exceed_the_threading_lock_maximum(tmp_path: Path, timeout_s: float) -> None:
    with open_node_blocking(**settings(tmp_path)) as node:
        assert node.using(timeout_s=timeout_s).put("k", b"v").revision


def test_renewal_from_a_thread_has_the_clients_timeout(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def unanswered(*_: object) -> None:
        await trio.sleep_forever()

    with open_node_blocking(**settings(tmp_path)) as node:
        assert node.using(timeout_s=60).lease_renew(node.lease_grant(60).id) == 60
        monkeypatch.setattr("trimaran_client.embedded.backend.renew_once", unanswered)
        with pytest.raises(errors.DeadlineExceeded):
            node.using(timeout_s=0.01).lease_renew(1)


def test_client_works_across_successive_event_loops(tmp_path: Path) -> None:
    with asyncio.Runner() as runner:
        opening = open_node_asyncio(**settings(tmp_path))
        node = runner.run(opening.__aenter__())
        bounded = node.using(timeout_s=60)  # between two runs
        assert runner.run(bounded.put("k", b"v")).revision
        assert asyncio.run(node.get("k")) is not None
        runner.run(opening.__aexit__(None, None, None))


@pytest.mark.parametrize("observers", [[], [list]], ids=["no plugins", "observed"])
def test_embedding_program_can_read_and_write_through_a_learner(observers, tmp_path: Path) -> None:
    with open_node_blocking(**settings(tmp_path), observers=observers) as node:
        node._inner.backend.calls.node.member.is_learner = True  # type: ignore[attr-defined]
        node.put("leased", b"v", lease=node.lease_grant(60).id)
        node.put("k", b"v")
        found = node.get("k")
        assert found is not None
        assert found.value == b"v"
