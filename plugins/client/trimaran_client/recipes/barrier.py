"""A barrier: clients wait as long as its key exists.

Compatible with Go's recipe.Barrier: the key is the name itself, the value is empty.
Source: etcd client/v3/experimental/recipes/barrier.go.
"""

from __future__ import annotations

from functools import partial
from math import inf
from typing import TYPE_CHECKING

from trimaran_client.detached import clean_up
from trimaran_client.recipes.deadline import waiting_for
from trimaran_client.recipes.waiting import until_deleted
from trimaran_client.requests import Get, Key, KeyLike, Put, encode_key

if TYPE_CHECKING:
    from trimaran_client.client import Client


class BarrierHeld(Exception):
    """The barrier is already held; its holder must release it first."""


class Barrier:
    """One client calls `hold()`, others call `wait()`, which returns after `release()` by any client."""

    def __init__(self, client: Client, name: KeyLike) -> None:
        self._client = client
        self._key = encode_key(name)

    async def hold(self, *, lease: int = 0) -> None:
        """Raises BarrierHeld if it is already held.

        With a lease (`session.lease_id`), it is released when that lease ends.
        """
        if not await self._client.txn(compare=[Key(self._key).missing], success=[Put(self._key, b"", lease)]):
            raise BarrierHeld(
                f"barrier {self._key.decode(errors='backslashreplace')} is already held: release it first"
            )

    async def release(self) -> None:
        """Let all waiting clients continue, even if cancelled. Does nothing if the barrier is not held."""
        what = f"releasing barrier {self._key.decode(errors='backslashreplace')}"
        await clean_up(self._client.backend, what, partial(self._client.delete, self._key), timeout_s=inf)

    async def wait(self, *, timeout_s: float | None = None) -> None:
        """Wait until the barrier is released; returns immediately if it is not held.

        Raises TimeoutError after `timeout_s`; with 0, it looks once.
        """
        what = f"barrier {self._key.decode(errors='backslashreplace')} was not released"
        async with waiting_for(timeout_s, what, self._client, self._key) as ends_at:
            page = await self._client.request(Get(self._key))
            if page.kvs:
                await until_deleted(self._client, page.kvs[0], page.revision, ends_at)
