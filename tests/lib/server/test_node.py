"""A node in this process: it keeps acknowledged data over a restart, and stops if its store fails."""

from __future__ import annotations

import hashlib
import socket
import threading
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.lowlevel
from trio.testing import MockClock

from tests.kernel.runtime.nodes import FailingLog, config
from tests.system.durability.nodes import PUT, QUIET, RANGE, call
from trimaran.api import errors
from trimaran.api.messages import LeaseGrantRequest, LeaseTimeToLiveRequest, PutRequest, RangeRequest, SnapshotRequest
from trimaran.hooks.auth import AuthError
from trimaran.hooks.frontend import FrontendError
from trimaran.hooks.loader import PluginError, Plugins
from trimaran.hooks.storage import (
    StorageCorruptError,
    StorageForeignError,
    StorageLockedError,
    StorageOptions,
    StoragePlugin,
)
from trimaran.runtime.base.config import NodeConfig
from trimaran.runtime.failure import NodeError
from trimaran_server.lifecycle import open_node
from trimaran_snapshot.bolt import BoltFile
from trimaran_snapshot.etcd_database import read_parts


@pytest.mark.parametrize("storage", ["memory", "sqlite"])
def test_node_serves_requests_once_it_is_open(storage: str, tmp_path: Path) -> None:
    async def main() -> None:
        async with open_node(config(tmp_path, storage), log=QUIET) as node:
            put = await call(node, PUT, PutRequest(key=b"k", value=b"v"))
            assert put.answer.header.revision == 2
            got = await call(node, RANGE, RangeRequest(key=b"k"))
            assert got.answer.kvs[0].value == b"v"

    trio.run(main)


def test_a_start_that_failed_for_its_port_or_its_keys_has_decided_nothing(tmp_path: Path) -> None:
    """The cluster's id is computed from its token; here the token of the second start must be used."""

    async def main() -> None:
        with socket.create_server(("127.0.0.1", 0)) as other:
            taken = f"http://127.0.0.1:{other.getsockname()[1]}"
            first = NodeConfig(data_dir=tmp_path / "data", listen_client_urls=(taken,), initial_cluster_token="first")
            with pytest.raises(FrontendError, match="cannot listen"):
                async with open_node(first, log=QUIET):
                    pass
        without_keys = config(tmp_path, initial_cluster_token="first", auth_token="jwt,sign-method=EdDSA")
        with pytest.raises(AuthError, match="pub_key"):
            async with open_node(without_keys, log=QUIET):
                pass
        async with (
            open_node(config(tmp_path, initial_cluster_token="second"), log=QUIET) as node,
            open_node(config(tmp_path / "new", initial_cluster_token="second"), log=QUIET) as new,
        ):
            assert node.member.cluster_id == new.member.cluster_id

    trio.run(main)


@pytest.mark.parametrize("log_storage", ["", "sqlite", "segments"])
def test_acknowledged_writes_survive_a_restart(log_storage: str, tmp_path: Path) -> None:
    settings = config(tmp_path, log_storage=log_storage)

    async def write() -> tuple[int, int]:
        async with open_node(settings, log=QUIET) as node:
            grant = await call(node, "/etcdserverpb.Lease/LeaseGrant", LeaseGrantRequest(TTL=600))
            for n in range(100):
                await call(node, PUT, PutRequest(key=b"k%d" % (n % 7), value=b"%d" % n, lease=grant.answer.ID))
            return node.member.store.revision, grant.answer.ID

    async def read(revision: int, lease: int) -> None:
        async with open_node(settings, log=QUIET) as node:
            assert node.member.store.revision == revision
            got = await call(node, RANGE, RangeRequest(key=b"k", range_end=b"l"))
            assert {kv.key: int(kv.value) for kv in got.answer.kvs} == {b"k%d" % (n % 7): n for n in range(93, 100)}
            past = await call(node, RANGE, RangeRequest(key=b"k0", revision=2))
            assert past.answer.kvs[0].value == b"0"
            left = await call(node, "/etcdserverpb.Lease/LeaseTimeToLive", LeaseTimeToLiveRequest(ID=lease, keys=True))
            assert len(left.answer.keys) == 7

    trio.run(read, *trio.run(write))


def test_a_log_that_fails_stops_the_node_and_acknowledges_nothing(tmp_path: Path) -> None:
    """docs/design.md, Order and durability: a failed write is never retried."""
    memory = Plugins().storage("memory")
    assert memory.open_log is not None
    open_log = memory.open_log

    def open_failing(options: StorageOptions) -> Any:
        return FailingLog(open_log(options), appends=6)

    plugin = StoragePlugin("memory", "fails", open_failing, memory.open_state, on_disk=False)
    acknowledged: list[tuple[int, str]] = []
    refused: list[tuple[int, str]] = []

    async def main() -> None:
        async with open_node(config(tmp_path, plugin), log=QUIET) as node:
            for n in range(100):
                put = await call(node, PUT, PutRequest(key=b"k%d" % n))
                assert put.status is not None
                (acknowledged if put.status == (0, "") else refused).append(put.status)

    with pytest.raises(NodeError, match="fsync failed"):
        trio.run(main)
    assert 0 < len(acknowledged) <= 6
    assert refused
    assert set(refused) == {(int(errors.Stopped.code), errors.Stopped.text)}


def test_data_directory_is_locked_by_one_node_at_a_time(tmp_path: Path) -> None:
    async def main() -> None:
        async with open_node(config(tmp_path), log=QUIET):
            with pytest.raises(StorageLockedError):
                async with open_node(config(tmp_path), log=QUIET):
                    raise AssertionError("opened twice")

    trio.run(main)


def test_a_data_directory_of_another_member_is_refused(tmp_path: Path) -> None:
    async def main() -> None:
        async with open_node(config(tmp_path), log=QUIET):
            pass
        identity = tmp_path / "data" / "member"
        own = identity.read_text()
        identity.write_text("member 7\ncluster 9\n")
        with pytest.raises(StorageForeignError, match="belongs to another member"):
            async with open_node(config(tmp_path), log=QUIET):
                raise AssertionError("opened")
        identity.write_text(own.replace("member ", "member of "))
        with pytest.raises(StorageCorruptError, match="data/member cannot be read"):
            async with open_node(config(tmp_path), log=QUIET):
                raise AssertionError("opened")

    trio.run(main)


def test_a_log_without_its_state_is_refused(tmp_path: Path) -> None:
    async def main() -> None:
        async with open_node(config(tmp_path), log=QUIET):
            pass
        for path in (tmp_path / "data").glob("state.db*"):
            path.unlink()
        with pytest.raises(StorageForeignError, match="the state store is empty"):
            async with open_node(config(tmp_path), log=QUIET):
                raise AssertionError("opened")

    trio.run(main)


def test_log_only_plugin_is_refused_as_state_storage(tmp_path: Path) -> None:
    async def main() -> None:
        with pytest.raises(PluginError, match="--log-storage"):
            async with open_node(config(tmp_path, "segments"), log=QUIET):
                raise AssertionError("opened")

    trio.run(main)


@pytest.mark.parametrize("plugin", ["order.raft", "storage.sqlite"])
def test_a_mistake_in_a_plugins_options_leaves_no_data_directory(plugin: str, tmp_path: Path) -> None:
    async def main() -> None:
        with pytest.raises(PluginError, match="wrong"):
            async with open_node(config(tmp_path, plugin_options={plugin: {"wrong": 1}}), log=QUIET):
                raise AssertionError("opened")

    trio.run(main)
    assert not list(tmp_path.iterdir())


def test_exception_from_the_body_propagates_unchanged(tmp_path: Path) -> None:
    async def main() -> None:
        async with open_node(config(tmp_path, "memory"), log=QUIET):
            raise LookupError("mine")

    with pytest.raises(LookupError, match="mine"):
        trio.run(main)


def test_bug_in_a_turn_started_by_another_thread_propagates(tmp_path: Path) -> None:
    def bug() -> None:
        raise LookupError("a bug")

    async def run() -> None:
        async with open_node(config(tmp_path, "memory"), log=QUIET) as node:
            node.replica.stores.state_worker.submit(lambda: None, lambda _: node.replica.in_turn(bug))
            await trio.sleep_forever()

    async def main() -> None:
        with pytest.raises(LookupError, match="a bug"):
            await run()
        await trio.lowlevel.checkpoint()  # the program continues

    trio.run(main)


def test_thread_result_after_the_node_has_closed_is_dropped(tmp_path: Path) -> None:
    ended = threading.Event()

    async def main() -> None:
        async with open_node(config(tmp_path, "memory"), log=QUIET) as node:
            late = partial(node.replica.start_soon, trio.lowlevel.checkpoint)
            node.replica.stores.snapshot_worker.submit(ended.wait, lambda _: node.replica.in_turn(late))
            close = node.replica.stores.state_worker.close

            async def closing() -> None:
                ended.set()
                await close()

            node.replica.stores.state_worker.close = closing  # type: ignore[method-assign]

    trio.run(main)


def test_two_nodes_in_one_process_are_independent(tmp_path: Path) -> None:
    async def main() -> None:
        async with (
            open_node(config(tmp_path / "a"), log=QUIET) as first,
            open_node(config(tmp_path / "b"), log=QUIET) as second,
        ):
            await call(first, PUT, PutRequest(key=b"k", value=b"first"))
            got = await call(second, RANGE, RangeRequest(key=b"k"))
            assert got.answer.count == 0

    trio.run(main)


def test_log_is_truncated_once_the_state_is_durable_and_a_restart_resumes(tmp_path: Path) -> None:
    settings = config(tmp_path, snapshot_count=1)

    async def main() -> None:
        async with open_node(settings, log=QUIET) as node:
            for start in range(0, 6_000, 500):
                async with trio.open_nursery() as nursery:
                    for n in range(start, start + 500):
                        nursery.start_soon(call, node, PUT, PutRequest(key=b"k%d" % n))
            with trio.fail_after(30):
                while node.member.consensus.first_index == 1:
                    await trio.sleep(0.01)
        async with open_node(settings, log=QUIET) as node:
            assert node.member.consensus.first_index > 1
            got = await call(node, RANGE, RangeRequest(key=b"k", range_end=b"l", count_only=True))
            assert got.answer.count == 6_000

    trio.run(main)


@pytest.mark.parametrize("storage", ["memory", "sqlite"])
def test_a_snapshot_holds_everything_and_ends_with_its_checksum(storage: str, tmp_path: Path) -> None:
    async def main() -> None:
        async with open_node(config(tmp_path, storage), log=QUIET) as node:
            for n in range(50):
                await call(node, PUT, PutRequest(key=b"k%d" % n, value=b"v" * 3_000))
            taken = await call(node, "/etcdserverpb.Maintenance/Snapshot", SnapshotRequest())
            messages = taken.messages
            content = b"".join(message.blob for message in messages[:-1])
            assert messages[-1].blob == hashlib.sha256(content).digest()
            assert [message.remaining_bytes for message in messages][-2:] == [0, 0]
            assert len(content) % 512 == 0
            database = BoltFile(lambda offset, size: content[offset : offset + size], len(content))
            _, records = read_parts(database)
            assert [record.main for record in records] == list(range(2, 52))

    trio.run(main)


def test_a_write_after_a_long_computation_of_the_program_does_not_time_out(tmp_path: Path) -> None:
    clock = MockClock(rate=1.0)

    async def main() -> None:
        async with open_node(config(tmp_path), log=QUIET) as node:
            for _ in range(20):  # trio chooses at random whether the tick or the turn runs first
                clock.jump(60.0)
                assert (await call(node, PUT, PutRequest(key=b"k"))).status == (0, "")

    trio.run(main, clock=clock)
