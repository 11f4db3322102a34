"""The waits of locks, elections and barriers: until a key is deleted, or put.

Each reads the store, and then watches from the revision after that read, so no change in between is missed. A waiter for a
lock watches only the key just before its own. With A holding and B and C waiting, A's release therefore wakes only B. If B gives
up instead, C wakes, finds A still ahead, and watches A's key.

Every wait survives compactions and outages, and can be cancelled. It raises WaitOver at `ends_at` (deadline.py).
Source: etcd client/v3/concurrency/key.go (which key is waited for, so that one deletion wakes one waiter).
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from functools import partial
from math import inf

import anyio

from trimaran_client.base_client import BaseClient
from trimaran_client.calls.outage import retry_during_outage
from trimaran_client.calls.watching import outlasting
from trimaran_client.data.requests import Get, SortBy, fresh, prefix_bounds
from trimaran_client.data.values import KeyValue, RangePage, StoreReplaced, WatchCompacted
from trimaran_client.locks.deadline import WAIT_RULE, is_claim, waiting_until
from trimaran_client.process.log_relay import LOG


async def read_again(client: BaseClient, request: Get) -> RangePage:
    """A read in the course of a wait, which an outage must not end."""
    return await retry_during_outage(client.backend, partial(client.request, request))


async def until_deleted(client: BaseClient, kv: KeyValue, revision: int, ends_at: float = inf) -> bool:
    """Wait until this key, read at `revision`, is deleted. A new key with the same name does not count.

    Returns False if the store was replaced first.
    """
    with waiting_until(ends_at):
        while True:
            try:
                async with outlasting(client.watch(kv.key, start_revision=revision + 1, puts=False)) as watch:
                    await anext(watch)
                    return True
            except StoreReplaced:
                return False
            except WatchCompacted:
                page = await read_again(client, fresh(Get(kv.key)))
                if not page.kvs or page.kvs[0].create_revision != kv.create_revision:
                    return True
                revision = page.revision


def warn_of_ordinary_key(earlier: RangePage, prefix: bytes, ends_at: float) -> bool:
    """Returns whether it has warned. A call that will not wait raises its own error instead."""
    if anyio.current_time() >= ends_at:
        return False
    for kv in earlier:
        if not is_claim(kv):
            text = "waiting for the deletion of %r, which is not a lock's key: every key under %r counts as a holder"
            LOG.warning(text + ". Give locks a prefix of their own, such as locks/", kv.key, prefix)
            return True
        folder = kv.key.removeprefix(prefix).rpartition(b"/")[0]
        if folder not in (b"", b"read", b"write"):  # a read-write lock has those two
            LOG.warning(
                "waiting for %r, which belongs to another lock under %r: do not nest their names", kv.key, prefix
            )
            return True
    return False


async def until_first(
    client: BaseClient,
    prefix: bytes,
    revision: int,
    *,
    by: SortBy = "create_revision",
    ends_at: float = inf,
    limit: int = 1,
) -> None:
    """Wait until fewer than `limit` keys under `prefix` are older than `revision`.

    That needs one of the `limit` keys just before it to go, so it waits for those, and then checks again. Each deletion
    therefore wakes at most `limit` waiters.
    """
    start, end = prefix_bounds(prefix)
    rule = WAIT_RULE.get()
    passed = rule.passed if rule else frozenset()
    request = Get(start, end, limit=limit + len(passed), sort_by=by, order="descend")
    if by == "create_revision":
        request = replace(request, max_create_revision=revision - 1)
    else:
        request = replace(request, max_mod_revision=revision - 1)
    has_warned = False
    while True:
        page = await read_again(client, request)
        if passed:
            page = replace(page, kvs=tuple(kv for kv in page if kv.key not in passed))
        if len(page) < limit:
            return
        if not has_warned:
            has_warned = warn_of_ordinary_key(page, prefix, ends_at)
        if limit == 1:
            await until_deleted(client, page.kvs[0], page.revision, ends_at)
        else:
            await _until_one_is_deleted(client, page, ends_at)


async def _until_one_is_deleted(client: BaseClient, page: RangePage, ends_at: float) -> None:
    """Also returns if a compaction or a restore has hidden that."""
    keys = {kv.key for kv in page}
    deletions = client.watch_range(min(keys), max(keys) + b"\0", start_revision=page.revision + 1, puts=False)
    with suppress(WatchCompacted), waiting_until(ends_at):
        async with outlasting(deletions):
            async for event in deletions:
                if event.kv.key in keys:  # the range can also have later keys, from a clock that is behind
                    return


async def until_put(client: BaseClient, key: bytes, revision: int, ends_at: float = inf) -> int:
    """Wait until the key is put at `revision` or later; returns the revision of the put."""
    with waiting_until(ends_at):
        while True:
            try:
                async with outlasting(client.watch(key, start_revision=revision, deletes=False)) as watch:
                    event = await anext(watch)
                    return event.revision
            except WatchCompacted:
                page = await read_again(client, fresh(Get(key)))
                if page.kvs and page.kvs[0].mod_revision >= revision:
                    return page.kvs[0].mod_revision
                revision = page.revision + 1


async def until_put_under(client: BaseClient, prefix: bytes, revision: int, ends_at: float = inf) -> None:
    """Wait until a key under `prefix` is put at `revision` or later. Also returns if compaction has hidden this."""
    with suppress(WatchCompacted), waiting_until(ends_at):
        async with outlasting(client.watch_prefix(prefix, start_revision=revision, deletes=False)) as watch:
            await anext(watch)
