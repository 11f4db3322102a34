"""Waits until keys are deleted or put. A watch starts right after the revision that was read, and survives compaction.

Keeps no state between calls; every wait can be cancelled.
Source: etcd client/v3/concurrency/key.go (which key is waited for, so that one deletion wakes one waiter).
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from trimaran_client.requests import Get, SortBy, prefix_bounds
from trimaran_client.values import KeyValue, WatchCompacted

if TYPE_CHECKING:
    from trimaran_client.client import Client


async def until_deleted(client: Client, kv: KeyValue, revision: int) -> None:
    """Wait until this key, read at `revision`, is deleted. A new key with the same name does not count."""
    while True:
        try:
            async with client.watch(kv.key, start_revision=revision + 1, puts=False) as watch:
                await anext(watch)
                return
        except WatchCompacted as error:
            page = await client.request(Get(kv.key))
            if not page.kvs or page.kvs[0].create_revision != kv.create_revision:
                return
            revision = max(page.revision, error.compact_revision)  # a leasing client may report an older revision


async def until_first(client: Client, prefix: bytes, revision: int, *, by: SortBy = "create_revision") -> None:
    """Wait until no key under `prefix` is older than `revision`: waits for the key just before it, then checks again.

    Each deletion therefore wakes one waiter.
    """
    start, end = prefix_bounds(prefix)
    request = Get(start, end, limit=1, sort_by=by, order="descend")
    if by == "create_revision":
        request = replace(request, max_create_revision=revision - 1)
    else:
        request = replace(request, max_mod_revision=revision - 1)
    while page := await client.request(request):
        await until_deleted(client, page.kvs[0], page.revision)


async def until_put(client: Client, key: bytes, revision: int) -> int:
    """Wait until the key is put at `revision` or later; returns the revision of the put."""
    while True:
        try:
            async with client.watch(key, start_revision=revision, deletes=False) as watch:
                return (await anext(watch)).revision
        except WatchCompacted as error:
            page = await client.request(Get(key))
            if page.kvs and page.kvs[0].mod_revision >= revision:
                return page.kvs[0].mod_revision
            revision = max(page.revision, error.compact_revision) + 1


async def until_put_under(client: Client, prefix: bytes, revision: int) -> None:
    """Wait until a key under `prefix` is put at `revision` or later. Also returns if compaction has hidden this."""
    try:
        async with client.watch_prefix(prefix, start_revision=revision, deletes=False) as watch:
            await anext(watch)
    except WatchCompacted:
        return
