"""A node for asyncio and for threads: the same client, with the node on a thread of its own."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from tests.lib.client.embedded.nodes import settings
from tests.lib.client.ends import SOON_S
from trimaran.api import errors
from trimaran.client import open_node_asyncio, open_node_blocking
from trimaran.hooks.loader import Plugins
from trimaran.hooks.storage import StorageError, StorageOptions, StoragePlugin
from trimaran.raft import Entry, HardState
from trimaran.runtime.base.config import ConfigError
from trimaran.runtime.failure import NodeError
from trimaran_client import EventKind, Key, Put, WatchCompacted


def node_threads() -> list[str]:
    """Threads that do not exit. A thread publishes its result just before it exits."""
    of_process = "trimaran async job"  # the shared loop of earlier tests
    ours = [each for each in threading.enumerate() if each.name.startswith("trimaran") and of_process not in each.name]
    for thread in ours:
        thread.join(30)
    return [thread.name for thread in ours if thread.is_alive()]


def test_every_operation_works_under_asyncio(tmp_path: Path) -> None:
    async def main() -> None:
        async with open_node_asyncio(**settings(tmp_path)) as node:
            await asyncio.gather(*[node.put(f"k/{n}", b"%d" % n) for n in range(20)])
            assert (await node.get_prefix("k/")).count == 20
            assert (await node.get("k/7")).value == b"7"  # type: ignore[union-attr]
            assert await node.txn(compare=[Key("k/7").exists], success=[Put("k/7", b"new")])
            assert (await node.delete_prefix("k/1")).deleted == 11
            assert await node.compact(5) > 5
            async with node.watch("k/7", start_revision=2) as watch:
                with pytest.raises(WatchCompacted):
                    await anext(watch)
            async with node.lease(10) as lease, node.watch("l") as watch:
                await node.put("l", b"v", lease=lease.id)
                assert await node.leases() == (lease.id,)
                assert await node.lease_renew(lease.id) == 10
                assert (await node.lease_time_to_live(lease.id, keys=True)).keys == (b"l",)
                assert (await anext(watch)).kind is EventKind.PUT
                await watch.request_progress()
                assert (await watch.next_batch()).events == ()
                other = await node.lease_grant(60)
                await node.lease_revoke(other.id)
                assert not lease.lost
            with pytest.raises(errors.LeaseNotFound):
                await node.lease_renew(lease.id)
        with pytest.raises(errors.Stopped):
            await node.get("k/7")

    asyncio.run(main())
    assert node_threads() == []


def test_asyncio_wait_that_times_out_loses_no_event(tmp_path: Path) -> None:
    async def main() -> None:
        async with open_node_asyncio(**settings(tmp_path)) as node, node.watch_prefix("") as watch:
            got: list[bytes] = []
            for n in range(50):
                await node.put("k", b"%d" % n)
                waiting = asyncio.ensure_future(anext(watch))
                await asyncio.sleep(0)
                waiting.cancel()
                try:
                    got.append((await waiting).kv.value)
                except asyncio.CancelledError:
                    continue
            while len(got) < 50:
                got.append((await asyncio.wait_for(anext(watch), 30)).kv.value)
            assert got == [b"%d" % n for n in range(50)]

    asyncio.run(main())


def test_cancelling_an_asyncio_task_cancels_its_call_in_the_node(tmp_path: Path) -> None:
    async def main() -> None:
        async with open_node_asyncio(**settings(tmp_path)) as node, node.lease(600) as lease:
            waiting = asyncio.ensure_future(lease.wait_lost())
            await asyncio.sleep(0)
            portal = node.backend._portal  # type: ignore[attr-defined]
            assert portal.calls == 1
            waiting.cancel()
            with pytest.raises(asyncio.CancelledError):
                await waiting
            async with asyncio.timeout(SOON_S):
                while portal.calls:
                    await node.get("a round trip")
            assert await node.leases() == (lease.id,)

    asyncio.run(main())


def test_threads_share_a_node(tmp_path: Path) -> None:
    with open_node_blocking(**settings(tmp_path)) as node:

        def count(_: int) -> None:
            while True:
                kv = node.get("n")
                number, version = (int(kv.value), kv.version) if kv else (0, 0)
                if node.txn(compare=[Key("n").version == version], success=[Put("n", b"%d" % (number + 1))]):
                    return

        with ThreadPoolExecutor(8) as threads:
            list(threads.map(count, range(50)))
        assert node.get("n").value == b"50"  # type: ignore[union-attr]
        with pytest.raises(errors.EmptyKey):
            node.put("", b"")
    with pytest.raises(errors.Stopped):
        node.get("n")
    assert node_threads() == []


def test_thread_watches_and_holds_a_lease(tmp_path: Path) -> None:
    with open_node_blocking(**settings(tmp_path)) as node:
        with node.watch_prefix("k") as watch, node.lease(10) as lease:
            with pytest.raises(TimeoutError):
                watch.next(timeout_s=0)
            node.put("k", b"v", lease=lease.id)
            assert watch.next(timeout_s=30).kv.lease == lease.id
            node.put("k", b"w", lease=lease.id)
            assert next(iter(watch)).kv.value == b"w"
            assert watch.next_revision == 4
            lease.check()
            node.put("k", b"x")
            assert [event.kv.value for event in watch.next_batch(30).events] == [b"x"]
        assert node.leases() == ()


def test_node_that_cannot_start_raises_the_cause_and_leaves_no_thread(tmp_path: Path) -> None:
    async def main() -> None:
        with pytest.raises(ConfigError):
            async with open_node_asyncio(**settings(tmp_path, max_txn_ops=0)):
                raise AssertionError("opened")

    asyncio.run(main())
    with pytest.raises(ConfigError), open_node_blocking(**settings(tmp_path, max_txn_ops=0)):
        raise AssertionError("opened")
    assert node_threads() == []


class FailingLog:
    """A log whose disk starts to fail when the test says so."""

    def __init__(self, log: Any, broken: threading.Event) -> None:
        self._log = log
        self._broken = broken

    def __getattr__(self, name: str) -> Any:
        return getattr(self._log, name)

    def append(self, entries: Sequence[Entry], hard_state: HardState | None) -> None:
        if self._broken.is_set():
            raise StorageError("/disk/log: fsync failed; replace the disk")
        self._log.append(entries, hard_state)


def failing_storage(broken: threading.Event) -> StoragePlugin:
    memory = Plugins().storage("memory")
    assert memory.open_log is not None
    open_log = memory.open_log

    def open_failing(options: StorageOptions) -> Any:
        return FailingLog(open_log(options), broken)

    return StoragePlugin("memory", "fails", open_failing, memory.open_state, on_disk=False)


def test_store_failure_stops_every_call_and_propagates_from_the_block(tmp_path: Path) -> None:
    broken = threading.Event()
    more = settings(tmp_path, storage=failing_storage(broken))

    def use() -> None:
        with open_node_blocking(**more) as node, node.watch("k") as watch, node.lease(600):
            node.put("k", b"v")
            assert watch.next(timeout_s=30).kv.value == b"v"
            broken.set()
            for _ in range(3):
                with pytest.raises(errors.Stopped):
                    node.put("k", b"w")
            with pytest.raises(errors.Stopped):
                watch.next(timeout_s=30)

    with pytest.raises(NodeError, match="fsync failed"):
        use()
    assert node_threads() == []
