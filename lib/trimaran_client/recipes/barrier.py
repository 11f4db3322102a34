"""A barrier: clients wait as long as its key exists.

Compatible with Go's recipe.Barrier: the key is the name itself, the value is empty.
Invariant: a request that a paused member applies late neither holds the barrier, nor releases a later one. The
exception is a release by a user who may not read the key, which can have no condition.
Source: etcd client/v3/experimental/recipes/barrier.go.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from math import inf
from typing import Final, cast

import anyio
import anyio.lowlevel

from trimaran.api.errors import ApiError, PermissionDenied
from trimaran_client.calls.outage import until_known
from trimaran_client.client import Client
from trimaran_client.data.durations import seconds
from trimaran_client.data.kinds import check_async
from trimaran_client.data.named import Named
from trimaran_client.data.requests import Delete, Get, Key, KeyLike, Put, checked_lease, encode_key, fresh
from trimaran_client.data.values import RangePage, TxnResult
from trimaran_client.life.detached import (
    check_not_abandoned,
    clean_up,
    cleaning_up,
    detached,
    start_clean_up,
    undo_if_missed,
)
from trimaran_client.life.timeouts import one_call
from trimaran_client.locks.deadline import waiting_for
from trimaran_client.locks.waiting import read_again, until_deleted

_TEMPORARY_TTL_S: Final = 30


class BarrierHeld(Exception):
    """The barrier is already held; its holder must release it first."""


@dataclass(slots=True)
class _Releasing:
    """A call of `release`. A barrier that it finds after its caller has left may be a later one, and stays."""

    is_current: bool = True


def _always(_error: ApiError) -> bool:
    return True


class Barrier(Named):
    """One client calls `hold()`, others call `wait()`, which returns after `release()` by any client."""

    def __init__(self, client: Client, name: KeyLike) -> None:
        check_async(client)
        self._client = client
        self._key = encode_key(name)
        self._what = f"barrier {self._key.decode(errors='backslashreplace')}"
        self._held_at = 0

    def _shown_name(self) -> bytes:
        return self._key

    async def hold(self, *, lease: int = 0) -> None:
        """Close the barrier, so that `wait` blocks. Raises BarrierHeld if it is already held.

        With a lease (`session.lease_id`), it is released when that lease ends. An interrupted call is undone.
        """
        backend, create = self._client.backend, partial(self._create, checked_lease(lease))
        await anyio.lowlevel.checkpoint_if_cancelled()
        with one_call(backend, f"holding {self._what}"):
            revision = await detached(backend, create, self._delete, hand_over=True, subject=self._key)
        self._held_at = revision
        undo_if_missed(partial(self._clean_up, partial(self._delete, revision)))

    async def release(self) -> None:
        """Let all waiting clients continue. Does nothing if the barrier is not held.

        An interrupted call still releases a barrier that this object holds. Another client's may stay: call it again.
        """
        releasing = _Releasing()
        try:
            await self._clean_up(partial(self._delete_current, self._held_at, releasing))
        finally:
            releasing.is_current = False

    async def _create(self, lease: int) -> int:
        """Returns the create revision. The key begins on a temporary lease, whose end rejects a late creation."""
        client, key, revision = self._client, self._key, 0
        temporary = await client.lease(_TEMPORARY_TTL_S).__aenter__()
        try:
            check_not_abandoned()
            created = await client.txn(compare=[Key(key).missing], success=[Put(key, b"", temporary.id)])
            if not created:
                raise BarrierHeld(f"{self._what} is already held: release it first")
            revision = created.revision
            if not await client.txn(compare=[Key(key).create_revision == revision], success=[Put(key, b"", lease)]):
                temporary.check()  # otherwise, another client has released it already
        except ApiError as error:
            with cleaning_up(), suppress(ApiError):  # in this task, for which the next `hold` waits
                if revision:
                    await self._delete(revision)
                elif not error.retry_safe:
                    await until_known(client.backend, partial(client.backend.lease_revoke, temporary.id), _always)
            raise
        finally:
            start_clean_up(client.backend, partial(temporary.__aexit__, None, None, None))
        return revision

    async def _clean_up(self, delete: Callable[[], Awaitable[object]]) -> None:
        await clean_up(self._client.backend, f"releasing {self._what}", delete, timeout_s=inf, subject=self._key)

    async def _delete_current(self, held_at: int, releasing: _Releasing) -> None:
        """`held_at` is the likely create revision, or 0. If it is right, the first request is enough."""
        failures: list[ApiError] = []

        def repeats(error: ApiError) -> bool:
            if not error.retry_safe:
                failures.append(error)
            return bool(held_at) or releasing.is_current

        try:
            result = await self._delete(held_at, repeats)
        except PermissionDenied:  # a user may have only the permission to write
            if releasing.is_current:
                await self._client.delete(self._key)
            return
        if self._held_at == held_at:
            self._held_at = 0
        if not result and releasing.is_current:
            for kv in cast(RangePage, result.results[0]):
                if held_at and failures:  # an earlier attempt may have released it, and this be the next barrier
                    raise failures[0]
                await self._delete(kv.create_revision)

    async def _delete(self, create_revision: int, repeats: Callable[[ApiError], bool] = _always) -> TxnResult:
        compare = [Key(self._key).create_revision == create_revision]
        delete = partial(self._client.txn, compare=compare, success=[Delete(self._key)], failure=[Get(self._key)])
        return await until_known(self._client.backend, delete, repeats)

    async def wait(self, *, timeout_s: float | timedelta | None = None) -> None:
        """Wait until the barrier is released; returns immediately if it is not held.

        Raises TimeoutError after `timeout_s`; with 0, it checks once.
        """
        what = f"{self._what} was not released"
        async with waiting_for(seconds(timeout_s), what, self._client, self._key) as ends_at:
            page = await self._client.request(Get(self._key))
            while page.kvs and not await until_deleted(self._client, page.kvs[0], page.revision, ends_at):
                page = await read_again(self._client, fresh(Get(self._key)))
