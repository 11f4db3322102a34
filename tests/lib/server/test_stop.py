"""How a node stops: under load, or in the middle of its start; and what it leaves behind."""

from __future__ import annotations

import gc
import time
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import pytest
import trio

from tests.kernel.member.plain import PlainCall
from tests.kernel.runtime.nodes import FailingLog, config
from tests.system.durability.nodes import PUT, QUIET, RANGE, Waiting, call
from trimaran.api import errors
from trimaran.api.messages import (
    DefragmentRequest,
    DeleteRangeRequest,
    LockRequest,
    PutRequest,
    RangeRequest,
    SnapshotRequest,
    StatusRequest,
)
from trimaran.hooks.frontend import FrontendOptions, FrontendPlugin, Served
from trimaran.hooks.loader import Plugins
from trimaran.hooks.storage import StorageError, StorageOptions, StoragePlugin
from trimaran.runtime.base.worker import Worker
from trimaran.runtime.failure import NodeError
from trimaran_server.lifecycle import open_node

LOCK = "/v3lockpb.Lock/Lock"
STOPPED = (int(errors.Stopped.code), errors.Stopped.text)


@dataclass
class FakeFrontend:
    urls: Sequence[str] = ("http://127.0.0.1:1",)
    fails: bool = False
    served: int = 0
    closed: int = 0
    opened: list[Served] = field(default_factory=list)

    async def serve(self) -> None:
        self.served += 1
        if self.fails:
            raise LookupError("the frontend's own")
        await trio.sleep_forever()

    async def drain(self) -> None:
        await trio.lowlevel.checkpoint()

    def close(self) -> None:
        self.closed += 1

    def plugin(self) -> FrontendPlugin:
        def open_(served: Served, _options: FrontendOptions) -> FakeFrontend:
            self.opened.append(served)
            return self

        return FrontendPlugin("fake", "for tests", open_)


def failing_storage(appends: int) -> StoragePlugin:
    memory = Plugins().storage("memory")
    assert memory.open_log is not None
    open_log = memory.open_log

    def open_failing(options: StorageOptions) -> Any:
        return FailingLog(open_log(options), appends)

    return StoragePlugin("memory", "fails", open_failing, memory.open_state, on_disk=False)


def test_a_node_under_load_stops_and_keeps_what_it_acknowledged(tmp_path: Path) -> None:
    """The node first stops accepting requests; otherwise there would always be more to save."""
    acknowledged: list[bytes] = []

    async def write(node: Any, name: int) -> None:
        for n in range(1_000_000):
            key = b"%d/%d" % (name, n)
            put = await call(node, PUT, PutRequest(key=key))
            if put.status != (0, ""):
                assert put.status == STOPPED
                return
            acknowledged.append(key)

    async def main() -> None:
        async with trio.open_nursery() as nursery:
            with trio.fail_after(30):
                async with open_node(config(tmp_path), log=QUIET) as node:
                    for name in range(10):
                        nursery.start_soon(write, node, name)
                    while len(acknowledged) < 500:
                        await trio.sleep(0.01)
        async with open_node(config(tmp_path), log=QUIET) as node:
            got = await call(node, RANGE, RangeRequest(key=b"\0", range_end=b"\0", keys_only=True))
            assert set(acknowledged) <= {kv.key for kv in got.answer.kvs}

    trio.run(main)


@pytest.mark.parametrize("appends", [0, 1])
def test_log_failure_during_the_start_is_reported_once(tmp_path: Path, appends: int) -> None:
    """The member was publishing its name and URLs; after its stop it must not retry this for ever."""

    async def main() -> None:
        with trio.fail_after(10):
            async with open_node(config(tmp_path, failing_storage(appends)), log=QUIET):
                raise AssertionError("opened")

    with pytest.raises(NodeError, match="fsync failed"):
        trio.run(main)


def test_listeners_are_closed_when_the_start_fails_after_they_were_opened(tmp_path: Path) -> None:
    frontend = FakeFrontend()
    settings = replace(
        config(tmp_path, failing_storage(0)), frontend=frontend.plugin(), listen_client_urls=("http://127.0.0.1:0",)
    )

    async def main() -> None:
        async with open_node(settings, log=QUIET):
            raise AssertionError("opened")

    with pytest.raises(NodeError):
        trio.run(main)
    assert (frontend.served, frontend.closed) == (0, 1)


def test_a_frontend_that_crashes_ends_the_node_with_its_error(tmp_path: Path) -> None:
    frontend = FakeFrontend(fails=True)
    settings = replace(
        config(tmp_path, "memory"), frontend=frontend.plugin(), listen_client_urls=("http://127.0.0.1:0",)
    )

    async def main() -> None:
        async with open_node(settings, log=QUIET):
            await trio.sleep_forever()

    with pytest.raises(LookupError, match="the frontend's own"):
        trio.run(main)
    assert frontend.closed == 1


@pytest.mark.parametrize("how", ["orderly", "raises", "cancelled"])
def test_pending_requests_end_however_the_node_stops(tmp_path: Path, how: str) -> None:
    waiting: list[Waiting] = []

    async def body(node: Any) -> None:
        await call(node, LOCK, LockRequest(name=b"l"))
        made = Waiting(LOCK)
        node.methods[LOCK].start(made, LockRequest(name=b"l").SerializeToString())
        waiting.append(made)
        while not node.member.hub.counts[0]:
            await trio.sleep(0.01)

    async def main() -> None:
        with trio.CancelScope() as scope:
            try:
                async with open_node(config(tmp_path, "memory"), log=QUIET) as node:
                    await body(node)
                    if how == "raises":
                        raise LookupError("mine")
                    if how == "cancelled":
                        scope.cancel()
                        await trio.lowlevel.checkpoint()
            except LookupError:
                assert how == "raises"

    trio.run(main)
    assert waiting[0].status == STOPPED


def test_writes_continue_while_a_snapshot_is_written(tmp_path: Path) -> None:
    """A large snapshot is not read in the thread that commits the state."""
    plugin = Plugins().storage("memory")
    assert plugin.open_state is not None
    open_state = plugin.open_state
    taken = []

    class SlowSnapshots:
        def __init__(self, state: Any) -> None:
            self._state = state
            self.committed = 0

        def __getattr__(self, name: str) -> Any:
            return getattr(self._state, name)

        def commit(self, batch: Any) -> None:
            self._state.commit(batch)
            self.committed += 1

        def snapshot(self) -> Any:
            snapshot = self._state.snapshot()
            taken.append(snapshot)
            store, revisions, before = self, snapshot.revisions, self.committed

            class Slow:
                def __getattr__(self, name: str) -> Any:
                    return getattr(snapshot, name)

                def revisions(self) -> Any:
                    # Waits until a later batch has been committed.
                    for _ in range(10_000):
                        if store.committed > before:
                            return revisions()
                        time.sleep(0.001)
                    raise StorageError("commits wait for the snapshot")

            return Slow()

    slow = replace(plugin, open_state=lambda options: SlowSnapshots(open_state(options)))

    async def main() -> None:
        async with open_node(config(tmp_path, slow), log=QUIET) as node:
            await call(node, PUT, PutRequest(key=b"k"))
            snapshot = Waiting("/etcdserverpb.Maintenance/Snapshot")
            node.methods[snapshot.path].start(snapshot, SnapshotRequest().SerializeToString())
            while not taken:
                await trio.sleep(0.001)
            await call(node, PUT, PutRequest(key=b"later"))
            await snapshot.over.wait()
            assert snapshot.status == (0, "")

    trio.run(main)


def test_abandoned_snapshot_leaves_no_file(tmp_path: Path) -> None:
    """An unclosed file would fail this test by its ResourceWarning; open snapshot files have no name."""

    async def main() -> None:
        async with open_node(config(tmp_path), log=QUIET) as node:
            await call(node, PUT, PutRequest(key=b"k", value=b"v" * 100_000))
            for _ in range(5):
                made = PlainCall("/etcdserverpb.Maintenance/Snapshot")
                node.methods[made.path].start(made, SnapshotRequest().SerializeToString())
                made.cancel()
            await call(node, "/etcdserverpb.Maintenance/Defragment", DefragmentRequest())
            assert not list((tmp_path / "data").glob("snapshot-*"))
        gc.collect()

    trio.run(main)


def test_status_shows_the_space_freed_by_defragmentation(tmp_path: Path) -> None:
    """`etcdctl defrag`, then `endpoint status`, without a write in between."""

    async def main() -> None:
        async with open_node(config(tmp_path), log=QUIET) as node:
            for n in range(50):
                await call(node, PUT, PutRequest(key=b"k%d" % n, value=b"v" * 50_000))
            await call(node, "/etcdserverpb.KV/DeleteRange", DeleteRangeRequest(key=b"k", range_end=b"l"))
            node.member.measured(10**9, 10**9)
            await call(node, "/etcdserverpb.Maintenance/Defragment", DefragmentRequest())
            status = await call(node, "/etcdserverpb.Maintenance/Status", StatusRequest())
            assert 0 < status.answer.dbSize < 10**9

    trio.run(main)


def test_job_that_raises_is_reported_and_the_thread_continues() -> None:
    class Panic(BaseException):
        """Like the exception that pyo3 raises for a panic in Rust."""

    def panic() -> None:
        raise Panic("index out of bounds")

    async def main() -> None:
        worker = Worker("panics")
        with pytest.raises(RuntimeError, match="Panic: index out of bounds"):
            await worker.run(panic)
        assert await worker.run(lambda: 5) == 5
        await worker.close()

    trio.run(main)
