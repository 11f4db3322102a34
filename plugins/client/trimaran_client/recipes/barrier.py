"""A barrier: clients wait as long as its key exists.

Compatible with Go's recipe.Barrier: the key is the name itself, the value is empty.
Source: etcd client/v3/experimental/recipes/barrier.go.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from math import inf
from typing import TYPE_CHECKING

import anyio.lowlevel

from trimaran_client.detached import clean_up, detached, undo_if_missed
from trimaran_client.outage import until_known
from trimaran_client.recipes.deadline import waiting_for
from trimaran_client.recipes.waiting import until_deleted
from trimaran_client.requests import Delete, Get, Key, KeyLike, Put, encode_key
from trimaran_client.timeouts import one_call
from trimaran_client.values import TxnResult

if TYPE_CHECKING:
    from trimaran_client.client import Client


class BarrierHeld(Exception):
    """The barrier is already held; its holder must release it first."""


class Barrier:
    """One client calls `hold()`, others call `wait()`, which returns after `release()` by any client."""

    def __init__(self, client: Client, name: KeyLike) -> None:
        self._client = client
        self._key = encode_key(name)
        self._what = f"barrier {self._key.decode(errors='backslashreplace')}"

    async def hold(self, *, lease: int = 0) -> None:
        """Raises BarrierHeld if it is already held. An interrupted call is undone, unless its response is lost.

        With a lease (`session.lease_id`), it is released when that lease ends.
        """
        backend, put = self._client.backend, Put(self._key, b"", lease)
        create = partial(self._client.txn, compare=[Key(self._key).missing], success=[put])
        await anyio.lowlevel.checkpoint_if_cancelled()
        with one_call(backend, f"holding {self._what}"):
            result = await detached(backend, create, self._delete_created, hand_over=True, subject=self._key)
        if not result:
            raise BarrierHeld(f"{self._what} is already held: release it first")
        undo_if_missed(partial(self._clean_up, partial(self._delete_created, result)))

    async def release(self) -> None:
        """Let all waiting clients continue, even if cancelled. Does nothing if the barrier is not held."""
        await self._clean_up(partial(self._client.delete, self._key))

    async def _clean_up(self, delete: Callable[[], Awaitable[object]]) -> None:
        await clean_up(self._client.backend, f"releasing {self._what}", delete, timeout_s=inf, subject=self._key)

    async def _delete_created(self, result: TxnResult) -> None:
        if result:
            created = [Key(self._key).create_revision == result.revision]
            delete = partial(self._client.txn, compare=created, success=[Delete(self._key)])
            await until_known(self._client.backend, delete, lambda _: True)

    async def wait(self, *, timeout_s: float | None = None) -> None:
        """Wait until the barrier is released; returns immediately if it is not held.

        Raises TimeoutError after `timeout_s`; with 0, it checks once.
        """
        what = f"{self._what} was not released"
        async with waiting_for(timeout_s, what, self._client, self._key) as ends_at:
            page = await self._client.request(Get(self._key))
            if page.kvs:
                await until_deleted(self._client, page.kvs[0], page.revision, ends_at)
