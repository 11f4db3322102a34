"""The client over an embedded node, under trio: results, errors, and what is left after a cancelled call."""

from __future__ import annotations

import logging
import subprocess
import sys
import threading
from collections.abc import Awaitable
from pathlib import Path
from typing import Any

import pytest
import trio

import trimaran
from tests.lib.client.embedded.nodes import run, settings
from trimaran.api import errors
from trimaran.client import EmbeddedNode, open_node, open_node_blocking
from trimaran.hooks.loader import Plugins
from trimaran.hooks.storage import StoragePlugin
from trimaran.runtime.base.config import ConfigError
from trimaran_client import JSON, TEXT, Client, Delete, Get, Key, KeyValue, Put, PutResult, RangePage, Txn

#: Large enough to be written in another thread: a shorter write ends before a test can see it in flight.
LONG = b"v" * 300_000


def test_key_round_trips(tmp_path: Path) -> None:
    async def body(node: EmbeddedNode) -> None:
        assert await node.get("k") is None
        assert await node.put("k", b"one") == PutResult(2)
        assert await node.put(b"k", b"two", prev_kv=True) == PutResult(3, KeyValue(b"k", b"one", 2, 2, 1))
        assert await node.get("k") == KeyValue(b"k", b"two", 2, 3, 2)
        assert await node.get("k", revision=2) == KeyValue(b"k", b"one", 2, 2, 1)
        assert await node.get("k", serializable=True) == await node.get("k")
        assert (await node.put("ключ", b"")).revision == 4
        assert (await node.get_prefix("ключ")).kvs[0].name == "ключ"

    run(tmp_path, body)


def test_ranges_are_limited_sorted_and_counted(tmp_path: Path) -> None:
    async def body(node: EmbeddedNode) -> None:
        for n, key in enumerate(("a", "b/2", "b/1", "c")):
            await node.put(key, b"%d" % n)

        def keys(page: RangePage) -> list[bytes]:
            return [kv.key for kv in page]

        assert keys(await node.get_prefix("")) == [b"a", b"b/1", b"b/2", b"c"]
        assert keys(await node.get_range("", None)) == [b"a", b"b/1", b"b/2", b"c"]
        assert keys(await node.get_range("a", "b/2")) == [b"a", b"b/1"]
        assert keys(await node.get_range("a", "")) == keys(await node.get_range("a", None))
        assert keys(await node.get_prefix("b/", sort_by="mod_revision")) == [b"b/2", b"b/1"]
        assert keys(await node.get_prefix("b/", order="descend")) == [b"b/2", b"b/1"]
        page = await node.get_prefix("", limit=3, keys_only=True)
        assert (len(page), page.count, page.more, page.revision) == (3, 4, True, 5)
        assert {kv.value for kv in page} == {b""}
        assert await node.get_prefix("", count_only=True) == RangePage(5, (), 4)
        newer = await node.request(Get.prefix(""))
        assert newer.count == 4
        assert keys(await node.request(Get("a", "d", min_mod_revision=4))) == [b"b/1", b"c"]

    run(tmp_path, body)


def test_scan_reads_one_revision_despite_concurrent_writes(tmp_path: Path) -> None:
    async def body(node: EmbeddedNode) -> None:
        for n in range(10):
            await node.put(f"k/{n}", b"old")
        seen = []
        async for kv in node.scan("k/", page_size=3):
            seen.append((kv.key, kv.value))
            await node.put("k/9", b"new")
            await node.delete("k/8")
        assert seen == [(b"k/%d" % n, b"old") for n in range(10)]

    run(tmp_path, body)


def test_deletes_return_the_deleted_keys(tmp_path: Path) -> None:
    async def body(node: EmbeddedNode) -> None:
        for key in ("a", "b/1", "b/2", "c"):
            await node.put(key, key.encode())
        assert (await node.delete("nothing")).deleted == 0
        gone = await node.delete("a", prev_kv=True)
        assert [kv.value for kv in gone.prev_kvs] == [b"a"]
        assert (await node.delete_prefix("b/")).deleted == 2
        assert (await node.delete_range("a", None)).deleted == 1

    run(tmp_path, body)


def test_transaction_takes_the_branch_its_comparisons_choose(tmp_path: Path) -> None:
    async def body(node: EmbeddedNode) -> None:
        first = await node.txn(compare=[Key("k").missing], success=[Put("k", b"1")], failure=[Get("k")])
        second = await node.txn(compare=[Key("k").missing], success=[Put("k", b"2")], failure=[Get("k")])
        assert first
        assert not second
        assert isinstance(second.results[0], RangePage)
        assert second.results[0].kvs[0].value == b"1"

    run(tmp_path, body)


@pytest.mark.parametrize(
    ("holds", "compare"),
    [
        (True, Key("k").version == 2),
        (False, Key("k").version != 2),
        (True, Key("k").version > 1),
        (True, Key("k").version < 3),
        (True, Key("k").create_revision == 2),
        (True, Key("k").mod_revision == 3),
        (True, Key("k").lease == 0),
        (True, Key("k").value == b"v"),
        (False, Key("k").value != b"v"),
        (True, Key("k").value > b"u"),
        (True, Key("k").value < b"w"),
        (True, Key("k").exists),
        (True, Key.prefix("k").mod_revision < 4),
        (False, Key.prefix("k").mod_revision < 3),
    ],
)
def test_comparison_expressions_evaluate_as_written(holds: bool, compare: Any, tmp_path: Path) -> None:
    async def body(node: EmbeddedNode) -> None:
        await node.put("k", b"u")
        await node.put("k", b"v")
        assert (await node.txn(compare=[compare])).succeeded is holds

    run(tmp_path, body)


def test_comparison_cannot_be_used_as_a_bool() -> None:
    """With a truth value, `Key("a").missing and Key("b").missing` would silently drop the first comparison."""
    with pytest.raises(TypeError, match="or several"):
        bool(Key("k").version == 0)


def test_transactions_nest_and_keep_values_on_request(tmp_path: Path) -> None:
    async def body(node: EmbeddedNode) -> None:
        lease = await node.lease_grant(600)
        await node.put("k", b"v", lease=lease.id)
        inner = Txn((Key("k").exists,), (Put("k", b"w", keep_lease=True),), ())
        result = await node.txn(success=[inner, Delete("other")])
        assert [type(each).__name__ for each in result.results] == ["TxnResult", "DeleteResult"]
        assert await node.get("k") == KeyValue(b"k", b"w", 2, 3, 2, lease.id)
        await node.txn(success=[Put("k", keep_value=True)])
        assert await node.get("k") == KeyValue(b"k", b"w", 2, 4, 3, 0)

    run(tmp_path, body)


def test_failures_raise_the_classes_from_the_error_table(tmp_path: Path) -> None:
    async def body(node: EmbeddedNode) -> None:
        await node.put("k", b"1")
        await node.put("k", b"2")
        await node.compact(3, physical=True)
        with pytest.raises(errors.Compacted):
            await node.get("k", revision=2)
        with pytest.raises(errors.FutureRev):
            await node.get("k", revision=99)
        with pytest.raises(errors.EmptyKey):
            await node.get("")
        with pytest.raises(errors.LeaseNotFound) as refused:
            await node.put("k", b"3", lease=77)
        assert refused.value.retry_safe
        with pytest.raises(errors.DuplicateKey):
            await node.txn(success=[Put("a"), Put("a")])
        with pytest.raises(errors.RequestTooLarge):
            await node.put("k", bytes(2 * 1024 * 1024))

    run(tmp_path, body)


def test_typed_view_applies_a_codec(tmp_path: Path) -> None:
    async def body(node: EmbeddedNode) -> None:
        view = node.typed(JSON)
        await view.put("a", {"z": 1, "b": [2]})
        assert (await node.get("a")).value == b'{"b":[2],"z":1}'  # type: ignore[union-attr]
        assert await view.get("a") == {"z": 1, "b": [2]}
        assert await view.get("none") is None
        await node.typed(TEXT).put("t/1", "ä")
        assert await node.typed(TEXT).get_prefix("t/") == {b"t/1": "ä"}

    run(tmp_path, body)


def test_call_cancelled_before_it_starts_has_no_effect(tmp_path: Path) -> None:
    async def body(node: EmbeddedNode) -> None:
        for call in (node.put("k", b"v"), node.delete("k"), node.txn(success=[Put("k", b"v")])):
            with trio.CancelScope() as scope:
                scope.cancel()
                await call
            assert scope.cancelled_caught
        assert (await node.get_prefix("")).revision == 1

    run(tmp_path, body)


def test_write_cancelled_in_flight_is_still_applied(tmp_path: Path) -> None:
    """client/backend.py: cancelling stops the wait, not the request."""

    async def body(node: EmbeddedNode) -> None:
        async def put() -> None:
            with trio.CancelScope() as scope:
                scopes.append(scope)
                await node.put("k", LONG)

        scopes: list[trio.CancelScope] = []
        async with trio.open_nursery() as nursery, node.watch("k") as watch:
            nursery.start_soon(put)
            while not node.node.member.proposals.pending:
                await trio.lowlevel.checkpoint()
            scopes[0].cancel()
            assert (await anext(watch)).kv.value == LONG
        assert scopes[0].cancelled_caught
        assert await node.put("k", b"w") == PutResult(3)

    run(tmp_path, body)


def test_loop_of_gets_lets_others_run_and_can_be_cancelled(tmp_path: Path) -> None:
    async def body(node: EmbeddedNode) -> None:
        await node.put("k", b"v")
        turns = 0

        async def others() -> None:
            nonlocal turns
            while turns < 10:
                turns += 1
                await trio.lowlevel.checkpoint()
            nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(others)
            while True:
                await node.get("k")
        assert turns == 10

    run(tmp_path, body)


def test_task_that_writes_alone_lets_others_run(tmp_path: Path) -> None:
    """Its calls may return without a switch to other tasks, but not forever."""

    async def body(node: EmbeddedNode) -> None:
        ran = trio.Event()

        async def other() -> None:
            await trio.lowlevel.checkpoint()
            ran.set()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(other)
            for n in range(100_000):
                await node.put("k", str(n).encode())
                if ran.is_set():
                    return
        raise AssertionError("no other task ran")

    run(tmp_path, body)


def test_writes_of_many_tasks_share_a_sync_of_the_log(tmp_path: Path) -> None:
    """Also after some of the tasks have written alone."""

    async def body(node: EmbeddedNode) -> None:
        async def write(key: str, times: int) -> None:
            for n in range(times):
                await node.put(key, str(n).encode())

        appends = node.node.metrics.log_batch_entries.counts
        before = sum(appends)
        await write("alone", 20)
        assert sum(appends) - before == 20
        before = sum(appends)
        async with trio.open_nursery() as nursery:
            for task in range(50):
                nursery.start_soon(write, f"k{task}", 20)
        assert sum(appends) - before < 50

    run(tmp_path, body)


def test_stopped_node_rejects_calls(tmp_path: Path) -> None:
    async def main() -> None:
        async with open_node(**settings(tmp_path)) as node:
            await node.put("k", b"v")
            watch = node.watch("k")
            await watch.__aenter__()
        calls: list[Awaitable[Any]] = [node.get("k"), node.put("k", b"v"), node.leases(), anext(watch)]
        for call in calls:
            with pytest.raises(errors.Stopped):
                await call

    trio.run(main)


def test_waiting_calls_fail_when_the_node_stops(tmp_path: Path) -> None:
    async def main() -> None:
        async def wait(client: Client) -> None:
            async with client.watch("k") as watch:
                started.set()
                with pytest.raises(errors.Stopped):
                    await anext(watch)
            told.append("watch")

        async def hold(client: Client) -> None:
            async with client.lease(600) as lease:
                held.set()
                await lease.wait_lost()
            told.append("lease")

        started, held = trio.Event(), trio.Event()
        told: list[str] = []
        with trio.fail_after(30):
            async with trio.open_nursery() as nursery, open_node(**settings(tmp_path)) as node:
                nursery.start_soon(wait, node)
                nursery.start_soon(hold, node)
                await started.wait()
                await held.wait()
        assert sorted(told) == ["lease", "watch"]

    trio.run(main)


def test_put_in_flight_fails_when_the_node_stops(tmp_path: Path) -> None:
    memory = Plugins().storage("memory")
    assert memory.open_log is not None
    open_log, disk_works = memory.open_log, threading.Event()
    disk_works.set()

    class SlowLog:
        def __init__(self, log: Any) -> None:
            self._log = log

        def __getattr__(self, name: str) -> Any:
            return getattr(self._log, name)

        def append(self, *args: Any) -> None:
            assert disk_works.wait(30)
            self._log.append(*args)

    async def put(node: EmbeddedNode) -> None:
        with pytest.raises(errors.Stopped):
            await node.put("k", LONG)
        disk_works.set()

    async def main() -> None:
        slow = StoragePlugin("slow", "", lambda options: SlowLog(open_log(options)), memory.open_state, on_disk=False)
        with trio.fail_after(30):
            async with trio.open_nursery() as nursery, open_node(data_dir=tmp_path, storage=slow) as node:
                disk_works.clear()
                nursery.start_soon(put, node)
                while not node.node.member.proposals.pending:
                    await trio.lowlevel.checkpoint()

    trio.run(main)


def test_put_counts_against_the_quota(tmp_path: Path) -> None:
    async def body(node: EmbeddedNode) -> None:
        for put in (Put("k", b"v" * 100), Put("k", b"v" * 100, prev_kv=True)):
            with pytest.raises(errors.NoSpace):
                await node.put(put.key, put.value, prev_kv=put.prev_kv)

    run(tmp_path, body, quota_backend_bytes=1)


def test_two_nodes_in_one_process_are_independent(tmp_path: Path) -> None:
    async def main() -> None:
        async with (
            open_node(**settings(tmp_path / "a")) as first,
            open_node(**settings(tmp_path / "b")) as second,
            second.watch("k") as watch,
        ):
            await first.put("k", b"first")
            assert await second.get("k") is None
            await second.put("k", b"second")
            assert (await anext(watch)).kv.value == b"second"
            assert (await first.get("k")).value == b"first"  # type: ignore[union-attr]

    trio.run(main)


def test_node_on_disk_keeps_its_data_across_restarts(tmp_path: Path) -> None:
    async def main() -> None:
        for version in (1, 2):
            async with open_node(data_dir=str(tmp_path / "data")) as node:
                await node.put("k", b"v")
                kv = await node.get("k")
                assert kv is not None
                assert kv.version == version

    trio.run(main)


def test_lost_root_password_can_be_reset_through_an_embedded_node(tmp_path: Path) -> None:
    """docs/auth.md"""
    with open_node_blocking(data_dir=tmp_path) as node:
        node.auth.user_add("root", "lost")
        node.auth.user_grant_role("root", "root")
        node.auth.enable()
    with open_node_blocking(data_dir=tmp_path) as node:
        node.auth.user_change_password("root", "new")
        assert node.auth.authenticate("root", "new")


def test_node_listens_only_on_configured_urls(tmp_path: Path) -> None:
    async def silent(node: EmbeddedNode) -> None:
        assert node.client_urls == ()

    async def listening(node: EmbeddedNode) -> None:
        (url,) = node.client_urls
        port = int(url.rpartition(":")[2])
        assert port > 0
        stream = await trio.open_tcp_stream("127.0.0.1", port)
        await stream.send_all(b"GET /health HTTP/1.1\r\nHost: x\r\n\r\n")
        assert b'"true"' in await stream.receive_some()
        await stream.aclose()

    run(tmp_path / "silent", silent)
    run(tmp_path / "listening", listening, listen_client_urls=["http://127.0.0.1:0"])


def test_settings_are_converted_to_the_types_that_compiled_code_requires(tmp_path: Path) -> None:
    async def body(node: EmbeddedNode) -> None:
        await node.put("k", b"v")
        assert type(node.node.config.quota_backend_bytes) is int
        assert node.node.config.pre_vote is True

    run(tmp_path, body, quota_backend_bytes=2e9, snapshot_count=1e4, max_request_bytes=1.5 * 2**20, pre_vote=1)
    with pytest.raises(ConfigError, match=r"max_txn_ops: 1\.5 is not a valid integer"):
        run(tmp_path, body, max_txn_ops=1.5)


def test_invalid_setting_is_rejected_before_anything_is_opened(tmp_path: Path) -> None:
    async def main() -> None:
        with pytest.raises(ConfigError, match="max-txn-ops"):
            async with open_node(**settings(tmp_path, max_txn_ops=0)):
                raise AssertionError("opened")
        with pytest.raises(TypeError, match="unknown_setting"):
            async with open_node(**settings(tmp_path, unknown_setting=1)):
                raise AssertionError("opened")

    trio.run(main)
    assert not (tmp_path / "data").exists()


def test_log_events_go_to_standard_logging(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async def body(node: EmbeddedNode) -> None:
        await node.put("k", b"v")

    with caplog.at_level(logging.INFO, logger="trimaran"):
        run(tmp_path, body, name="mine")
    assert any(record.getMessage().startswith("mine: bootstrapped") for record in caplog.records)


def test_importing_trimaran_alone_is_cheap() -> None:
    code = (
        "import sys, trimaran; print([name for name in ('trio', 'google.protobuf', 'pluggy') if name in sys.modules])"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert done.stdout.strip() == "[]"
    assert trimaran.open_node is open_node
    with pytest.raises(AttributeError, match="nonsense"):
        _ = trimaran.nonsense
