"""A queue of values in the store, for any number of processes. Each value is taken by exactly one of them.

Compatible with Go's recipe.Queue: the keys are `{name}/{unique}`, in the order of their revisions. queued_values.py takes them.

Source: etcd client/v3/experimental/recipes/queue.go, key.go.
"""

from __future__ import annotations

import re
from datetime import timedelta
from typing import Final

from trimaran_client.base_client import BaseClient
from trimaran_client.data.durations import seconds
from trimaran_client.data.kinds import check_async
from trimaran_client.data.named import Named
from trimaran_client.data.requests import Key, KeyLike, Put, encode_key
from trimaran_client.life.timeouts import one_call
from trimaran_client.process.system import SYSTEM
from trimaran_client.queues.queued_values import QueueBlocked as QueueBlocked
from trimaran_client.queues.queued_values import QueuedValues
from trimaran_client.queues.queued_values import QueueEmpty as QueueEmpty

#: What follows the name in a key from `enqueue`: nanoseconds, with a mark if the value was put back.
_ENQUEUED: Final = re.compile(rb"\+?\d{16,}")


class Queue(Named):
    """A first-in, first-out queue of values. `store.queue` has an example."""

    def __init__(self, client: BaseClient, name: KeyLike) -> None:
        check_async(client)
        self._client = client
        self._prefix = encode_key(name)
        self._values = QueuedValues(client, self._prefix + b"/", "mod_revision", _ENQUEUED)

    def _shown_name(self) -> bytes:
        return self._prefix

    async def enqueue(self, value: bytes) -> bytes:
        """Append a value, and return its key. If the call is interrupted, the value may or may not be in the queue.

        >>> _ = store.queue("numbers").enqueue(b"1")
        """
        with one_call(self._client.backend, "enqueue"):
            while True:
                key = self._prefix + b"/%019d" % SYSTEM.unix_time_ns()  # padded, for a clock that shows 1970
                result = await self._client.txn(compare=[Key(key).version == 0], success=[Put(key, value)])
                if result.succeeded:  # otherwise another producer has read the same time
                    return key

    async def dequeue(self, *, timeout_s: float | timedelta | None = None) -> bytes:
        """Take and delete the oldest value; waits for one if the queue is empty. An interrupted call takes none.

        >>> numbers = store.queue("numbers")
        >>> _ = numbers.enqueue(b"1")
        >>> numbers.dequeue(timeout_s=5)
        b'1'

        Raises QueueEmpty after `timeout_s`; with 0, it tries once. Raises QueueBlocked if the oldest key
        under the queue's name is not one of its values. Raises an ApiError if the server did not confirm
        whether a value was taken. That value is put back if the response still arrives, and is lost if it
        does not.
        """
        kv = await self._values.take(seconds(timeout_s))
        return kv.value
