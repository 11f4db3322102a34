"""Mirrors: a prefix at one revision, then its changes; and copies of both in another store."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import anyio
import pytest

from tests.lib.client.ends import SOON_S, End
from trimaran.api import errors
from trimaran_client import Client, Delete, Put, Txn
from trimaran_client.recipes.mirror import Copy, CopyProgress, Mirror, copy

pytestmark = pytest.mark.anyio


@asynccontextmanager
async def stores(end: End) -> AsyncIterator[tuple[Client, Client]]:
    """A source and a destination: two namespaces, so that both are empty."""
    async with end.connect() as client:
        yield client.namespace(end.key("source/")), client.namespace(end.key("destination/"))


async def held(client: Client, prefix: str = "") -> dict[bytes, bytes]:
    return {kv.key: kv.value for kv in await client.get_prefix(prefix)}


async def until(copying: Copy, revision: int) -> CopyProgress:
    async for progress in copying:
        if progress.revision >= revision:
            return progress
    raise AssertionError("a copy runs until it is exited")


async def test_base_is_at_one_revision_and_updates_start_after_it(end: End) -> None:
    async with stores(end) as (client, _):
        for n in range(7):
            await client.put(f"k{n}", b"old")
        mirror = Mirror(client, "k", page_size=2)
        with pytest.raises(RuntimeError, match="read its base first"):
            mirror.updates()
        seen: list[tuple[bytes, bytes]] = []
        async for kv in mirror.base():
            if not seen:
                await client.put("k5", b"new")
                await client.delete("k6")
            seen.append((kv.key, kv.value))
        assert seen == [(b"k%d" % n, b"old") for n in range(7)]
        async with mirror.updates() as watch:
            assert [(await anext(watch)).kv.key for _ in range(2)] == [b"k5", b"k6"]


async def test_copy_matches_the_source_and_tracks_it(end: End) -> None:
    async with stores(end) as (source, destination), Copy(source, destination, "k", "copy/") as copying:
        for n in range(300):
            await source.put(f"k{n}", b"%d" % n)
        await source.put("other", b"")
        wanted = {b"copy/%d" % n: b"%d" % n for n in range(300)}
        first = await anext(copying)
        assert first.revision == 0
        assert first.written == 128
        await source.delete("k7")
        result = await source.txn(success=[Put("k8", b"new"), Put("knew", b"x"), Delete("k9")])
        with anyio.fail_after(SOON_S):
            await until(copying, result.revision)
        for n in (7, 9):
            del wanted[b"copy/%d" % n]
        assert await held(destination) == {**wanted, b"copy/8": b"new", b"copy/new": b"x"}


async def test_revision_is_not_split_in_the_copy_unless_it_is_too_large(end: End) -> None:
    async with stores(end) as (source, destination), Copy(source, destination, txn_ops_max=3) as copying:
        assert (await anext(copying)).written == 0
        async with destination.watch_prefix("") as watch:
            await source.txn(success=[Put(f"a{n}", b"") for n in range(3)])
            result = await source.txn(success=[Put(f"b{n}", b"") for n in range(4)])
            with anyio.fail_after(SOON_S):
                assert (await until(copying, result.revision)).written == 7
            events = [await anext(watch) for _ in range(7)]
        revisions = [event.revision for event in events]
        first, second, third = sorted(set(revisions))
        assert revisions == [first] * 3 + [second] * 3 + [third]


async def test_copy_from_a_revision_skips_the_base(end: End) -> None:
    async with stores(end) as (source, destination):
        await source.put("before", b"")
        put = await source.put("from", b"1")
        last = await source.put("after", b"2")
        async with Copy(source, destination, start_revision=put.revision) as copying:
            with anyio.fail_after(SOON_S):
                await until(copying, last.revision)
        assert await held(destination) == {b"from": b"1", b"after": b"2"}


async def test_cancelled_copy_resumes_where_it_stopped(end: End) -> None:
    """The copy is cancelled repeatedly, wherever it waits, and still reaches the state of the source."""
    async with stores(end) as (source, destination), Copy(source, destination, page_size=3, txn_ops_max=5) as copying:
        for n in range(20):
            await source.put(f"k{n}", b"1")
        last = 0
        for n in range(20):
            last = (await source.put(f"k{n}", b"2")).revision
            with anyio.CancelScope() as scope:
                scope.cancel()
                await anext(copying)
            if n % 2:
                await anext(copying)
        with anyio.fail_after(SOON_S):
            await until(copying, last)
        assert await held(destination) == await held(source)


async def test_copy_runs_until_it_is_cancelled(end: End) -> None:
    async with stores(end) as (source, destination):
        await source.put("p/k", b"v")
        async with anyio.create_task_group() as tasks, destination.watch_prefix("") as watch:
            tasks.start_soon(copy, source, destination, "p/", "")
            with anyio.fail_after(SOON_S):
                assert (await anext(watch)).kv.key == b"k"
                await source.delete("p/k")
                assert (await anext(watch)).kv.key == b"k"
            tasks.cancel_scope.cancel()
        assert await held(destination) == {}


async def test_copy_raises_if_its_changes_are_compacted(end: End) -> None:
    async with stores(end) as (source, destination):
        put = await source.put("a", b"")
        await source.put("a", b"")
        last = await source.put("a", b"")
        await source.compact(last.revision)
        async with Copy(source, destination, start_revision=put.revision) as copying:
            with pytest.raises(errors.Compacted):
                await anext(copying)


async def test_copy_into_itself_is_rejected(end: End) -> None:
    async with end.connect() as client:
        with pytest.raises(ValueError, match="would loop forever"):
            Copy(client, client, "a/", "a/b/")
        Copy(client, client, "a/", "b/")


async def test_revision_that_changes_a_key_twice_is_copied(end: End) -> None:
    with anyio.fail_after(SOON_S):
        async with stores(end) as (source, destination), Copy(source, destination) as copying:
            await until(copying, (await source.put("k", b"0")).revision)
            twice = await source.txn(success=[Txn(success=(Put("k", b"1"),)), Txn(success=(Delete("k"),)), Put("l")])
            await until(copying, twice.revision)
            assert await held(destination) == await held(source) == {b"l": b""}
