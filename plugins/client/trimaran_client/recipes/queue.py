"""A queue of values in the store, for any number of processes. Each value is taken by exactly one of them.

A value is taken by a transaction that deletes its key if it is unchanged. Compatible with Go's recipe.Queue: the keys
are `{name}/{unique}`, in the order of their revisions.

Invariants: a value is returned only by the call whose transaction deleted it. If that call is cancelled after the
transaction, which only asyncio's own `Task.cancel` can do, it puts the value back.
Source: etcd client/v3/experimental/recipes/queue.go, key.go.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import anyio

from trimaran.api.errors import ApiError, DeadlineExceeded
from trimaran_client.recipes.deadline import RESPONSE_S_MIN
from trimaran_client.recipes.shielded import ShieldedCall
from trimaran_client.recipes.waiting import until_put_under
from trimaran_client.requests import Delete, Get, Key, KeyLike, Put, SortBy, encode_key, prefix_bounds
from trimaran_client.system import SYSTEM
from trimaran_client.timeouts import one_call
from trimaran_client.values import KeyValue

if TYPE_CHECKING:
    from trimaran_client.client import Client

#: How long a cancelled call still waits for the response, because without it a taken value may be lost.
RESPONSE_S_MAX = 10.0


class QueueEmpty(Exception):
    """No value arrived within the timeout, and none was taken."""


class _QueueUnread(QueueEmpty, DeadlineExceeded):
    """The timeout passed before the queue could be read."""


class Queue:
    """First in, first out: `await queue.enqueue(b"job")`, `job = await queue.dequeue()`."""

    def __init__(self, client: Client, name: KeyLike) -> None:
        self._client = client
        self._prefix = encode_key(name)

    async def enqueue(self, value: bytes) -> bytes:
        """Append a value; returns its key. If it is cancelled, the value may or may not be in the queue."""
        with one_call(self._client.backend, "enqueue"):
            while True:
                key = self._prefix + b"/%d" % SYSTEM.unix_time_ns()
                if await self._client.txn(compare=[Key(key).version == 0], success=[Put(key, value)]):
                    return key

    async def dequeue(self, *, timeout_s: float | None = None) -> bytes:
        """Take the oldest value; waits for one if the queue is empty. A cancelled call takes none.

        Raises QueueEmpty after `timeout_s`. Raises DeadlineExceeded if the server did not confirm whether a value was
        taken; that value may be lost.
        """
        return await take(self._client, self._prefix + b"/", by="mod_revision", timeout_s=timeout_s)


async def take(client: Client, prefix: bytes, *, by: SortBy, timeout_s: float | None) -> bytes:
    """Take the first value under `prefix`, sorted `by`."""
    name = prefix.decode(errors="backslashreplace")
    request, has_responded = Get(*prefix_bounds(prefix), limit=1, sort_by=by), False
    with anyio.move_on_after(RESPONSE_S_MIN if timeout_s == 0 else timeout_s):
        while True:
            page, has_responded = await client.request(request), True
            if not page.kvs:
                if timeout_s == 0:
                    break
                await until_put_under(client, prefix, page.revision + 1)
            elif await _claimed(client, page.kvs[0]):
                return page.kvs[0].value
    if not has_responded:
        raise _QueueUnread(f"nothing was taken from {name} within {timeout_s:g} s: the cluster did not respond")
    raise QueueEmpty(f"nothing was added to {name} within {timeout_s:g} s")


async def _claimed(client: Client, kv: KeyValue) -> bool:
    compare = [Key(kv.key).mod_revision == kv.mod_revision]
    claim = ShieldedCall(lambda: client.txn(compare=compare, success=[Delete(kv.key)]), within_s=RESPONSE_S_MAX)
    try:
        return bool(await claim.run())
    except BaseException as error:
        if claim.result:
            await _put_back(client, kv, error)
        raise


async def _put_back(client: Client, kv: KeyValue, error: BaseException) -> None:
    put = Put(kv.key, kv.value, kv.lease)
    try:
        await ShieldedCall(lambda: client.txn(compare=[Key(kv.key).missing], success=[put])).run()
    except ApiError as failed:
        error.add_note(f"{kv.key!r} was taken from the queue and could not be put back ({failed!r})")
