"""Waits for keys, even when the history they need is compacted before they start to watch."""

from __future__ import annotations

import anyio
import pytest

from tests.lib.client.ends import End
from tests.lib.client.recipes.several import clients, completed_reads
from trimaran_client.locks.waiting import until_deleted, until_first, until_put, until_put_under
from trimaran_client.recipes.leasing_kv import leasing

pytestmark = pytest.mark.anyio


async def test_compacted_deletion_ends_the_wait(end: End) -> None:
    key = end.key("k")
    async with clients(end, 1) as [client]:
        for recreated in (False, True):
            put = await client.put(key, b"v")
            kv = await client.get(key)
            assert kv is not None
            await client.delete(key)
            last = await (client.put(key, b"another's") if recreated else client.put(end.key("other"), b""))
            await client.compact(last.revision)
            await until_deleted(client, kv, put.revision)


async def test_wait_continues_for_a_key_that_survives_compaction(end: End, monkeypatch: pytest.MonkeyPatch) -> None:
    key = end.key("k")
    async with clients(end) as [client, other]:
        put = await client.put(key, b"v")
        kv = await client.get(key)
        assert kv is not None
        await client.put(end.key("other"), b"")
        await client.compact((await client.put(end.key("other"), b"")).revision)
        asked = completed_reads(client, monkeypatch)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(until_deleted, client, kv, put.revision)
            while not asked:
                await other.get(key)
            for _ in range(20):
                await other.get(key)
            await other.delete(key)
        assert len(asked) == 1


async def test_compacted_put_ends_the_wait(end: End) -> None:
    async with clients(end, 1) as [client]:
        before = await client.put(end.key("a"), b"")
        await client.put(end.key("k"), b"v")
        await client.compact((await client.put(end.key("a"), b"")).revision)
        await until_put(client, end.key("k").encode(), before.revision)
        await until_put_under(client, end.key().encode(), before.revision)


async def test_waiter_watches_only_its_immediate_predecessor(end: End, monkeypatch: pytest.MonkeyPatch) -> None:
    """concurrency/key.go: each waiter waits for the key before its own, so a deletion wakes one waiter and not all."""
    prefix = end.key("q/").encode()
    async with clients(end) as [client, other]:
        asked = completed_reads(client, monkeypatch)
        for name in (b"a", b"b", b"c"):
            revision = (await client.put(prefix + name, b"")).revision
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(until_first, client, prefix, revision)
            while not asked:
                await other.get(prefix)
            for name in (b"a", b"b"):
                await other.delete(prefix + name)
        assert len(asked) == 2


async def test_wait_of_a_leasing_client_continues_after_the_compaction(own_end, monkeypatch) -> None:
    async with own_end.open() as client, leasing(client, "_leasing/") as owner:
        await owner.put("k", b"")
        kv, watch, starts = await owner.get("k"), owner.watch, []
        await client.put("other", b"")
        await client.compact(compacted := (await client.put("other", b"")).revision)

        def second_ends(key, *, start_revision, **options):
            starts.append(start_revision)
            if len(starts) == 2:
                scope.cancel()
            return watch(key, start_revision=start_revision, **options)

        monkeypatch.setattr(owner, "watch", second_ends)
        with anyio.move_on_after(30) as scope:
            await until_deleted(owner, kv, kv.mod_revision)
        assert starts[1] == compacted + 1
