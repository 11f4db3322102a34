"""Watches of the client: which events a caller gets, from which revision to resume, and what a slow reader costs."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio

from tests.lib.client.embedded.nodes import run
from trimaran.client import EmbeddedNode
from trimaran_client import Event, EventKind, KeyValue, Put, WatchCompacted
from trimaran_client.embedded.task_calls import STREAM_BYTES_MAX


def test_events_arrive_in_order_with_previous_values(tmp_path: Path) -> None:
    async def body(node: EmbeddedNode) -> None:
        async with node.watch_prefix("k", prev_kv=True) as watch:
            await node.put("k1", b"a")
            await node.put("other", b"x")
            await node.put("k1", b"b")
            await node.delete("k1")
            created, changed, deleted = [await anext(watch) for _ in range(3)]
            assert created == Event(EventKind.PUT, KeyValue(b"k1", b"a", 2, 2, 1))
            assert created.is_create
            assert not changed.is_create
            assert changed.prev_kv == created.kv
            assert deleted == Event(EventKind.DELETE, KeyValue(b"k1", mod_revision=5), changed.kv)
            assert deleted.revision == 5

    run(tmp_path, body)


def test_filters_drop_unwanted_events(tmp_path: Path) -> None:
    async def body(node: EmbeddedNode) -> None:
        async with node.watch("k", puts=False) as deletes, node.watch_range("a", None, deletes=False) as puts:
            await node.put("k", b"1")
            await node.delete("k")
            await node.put("k", b"2")
            assert (await anext(deletes)).kind is EventKind.DELETE
            assert [(await anext(puts)).kv.value for _ in range(2)] == [b"1", b"2"]

    run(tmp_path, body)


def test_watch_resumed_at_next_revision_misses_and_repeats_nothing(tmp_path: Path) -> None:
    """etcd's guarantee "resumable"; also in the middle of a transaction, which is then delivered again as a whole."""

    async def body(node: EmbeddedNode) -> None:
        for n in range(5):
            await node.txn(success=[Put("a", b"%d" % n), Put("b", b"%d" % n)])
        seen: list[tuple[bytes, bytes]] = []
        start = 1
        for _ in range(10):
            async with node.watch_prefix("", start_revision=start) as watch:
                for _ in range(2):
                    event = await anext(watch)
                    seen.append((event.kv.key, event.kv.value))
                start = watch.next_revision
            if start == 7:
                break
        assert seen == [(key, b"%d" % n) for n in range(5) for key in (b"a", b"b")]
        async with node.watch_prefix("", start_revision=2) as watch:
            await anext(watch)
            assert watch.next_revision == 2, "half of a revision has been handed out"

    run(tmp_path, body)


def test_batches_hold_whole_revisions_and_report_progress(tmp_path: Path) -> None:
    async def body(node: EmbeddedNode) -> None:
        async with node.watch_prefix("k") as watch:
            await node.txn(success=[Put("k1", b""), Put("k2", b""), Put("x", b"")])
            batch = await watch.next_batch()
            assert [event.kv.key for event in batch.events] == [b"k1", b"k2"]
            await node.put("x", b"")
            await watch.request_progress()
            async for progress in watch.batches():
                assert (progress.revision, progress.events) == (3, ())
                break
            assert watch.next_revision == 4

    run(tmp_path, body)


def test_watch_overtaken_by_compaction_raises(tmp_path: Path) -> None:
    async def body(node: EmbeddedNode) -> None:
        for _ in range(4):
            await node.put("k", b"v")
        await node.compact(4)
        async with node.watch("k", start_revision=2) as watch:
            with pytest.raises(WatchCompacted) as told:
                await anext(watch)
            assert told.value.compact_revision == 4
        async with node.watch("k", start_revision=4) as watch:
            assert (await anext(watch)).revision == 4

    run(tmp_path, body)


def test_wait_for_an_event_that_is_cancelled_loses_none(tmp_path: Path) -> None:
    async def body(node: EmbeddedNode) -> None:
        async with node.watch_prefix("") as watch:
            got = []
            for n in range(200):
                await node.put("k", b"%d" % n)
                with trio.CancelScope() as scope:
                    if n % 2:
                        scope.cancel()
                    got.append((await anext(watch)).kv.value)
            with trio.fail_after(30):
                while len(got) < 200:
                    got.append((await anext(watch)).kv.value)
        assert got == [b"%d" % n for n in range(200)]

    run(tmp_path, body)


def test_unread_watch_is_bounded_and_misses_nothing(tmp_path: Path) -> None:
    value = bytes(100_000)

    async def body(node: EmbeddedNode) -> None:
        async with node.watch("k") as watch:
            for n in range(60):
                await node.put("k", b"%d," % n + value)
            (call,) = node.backend.calls.open  # type: ignore[attr-defined]
            assert call._size < STREAM_BYTES_MAX + 2 * len(value)
            numbers = [int((await anext(watch)).kv.value.partition(b",")[0]) for _ in range(60)]
            assert numbers == list(range(60))

    run(tmp_path, body)


def test_closed_watch_leaves_no_state_on_the_member(tmp_path: Path) -> None:
    async def body(node: EmbeddedNode) -> None:
        for _ in range(3):
            async with node.watch("k") as watch:
                assert sum(node.node.member.hub.counts) == 1
            assert sum(node.node.member.hub.counts) == 0
        with pytest.raises(RuntimeError, match="entered only once"):
            await watch.__aenter__()
        with pytest.raises(RuntimeError, match="enter the watch first"):
            await anext(node.watch("k"))

    run(tmp_path, body)
