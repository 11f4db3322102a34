"""A queue with priorities: the value with the lowest number is taken first; ties go to the oldest.

Compatible with Go's recipe.PriorityQueue: `{name}/{priority, 5 digits}/{sequence, 16 digits}`, and
`__{name}/{priority}`, which every enqueue with that priority writes, so that two concurrent ones cannot use the same
sequence number.

Source: etcd client/v3/experimental/recipes/priority_queue.go, key.go.
"""

from __future__ import annotations

import re
from datetime import timedelta

import anyio

from trimaran.backoff import Backoff
from trimaran_client.base_client import BaseClient
from trimaran_client.data.durations import seconds
from trimaran_client.data.kinds import check_async
from trimaran_client.data.named import Named
from trimaran_client.data.requests import Get, Key, KeyLike, Put, encode_key, prefix_bounds
from trimaran_client.life.timeouts import one_call
from trimaran_client.process.system import SYSTEM
from trimaran_client.queues.queued_values import QueuedValues

#: Go's priorities are uint16, and their keys have five digits.
PRIORITY_MAX = 2**16 - 1
#: The first and the longest pause after another producer was faster. Without one, all would collide again each time.
_CONFLICT_PAUSES_S = (0.002, 0.5)
#: What follows the name in a key from `enqueue`. The number has a mark if the value was put back.
_ENQUEUED = re.compile(rb"\d{5}/\+?\d{16,}")


class PriorityQueue(Named):
    """A queue that delivers the value with the lowest priority number first. `store.priority_queue` has an example."""

    def __init__(self, client: BaseClient, name: KeyLike) -> None:
        check_async(client)
        self._client = client
        self._prefix = encode_key(name) + b"/"
        self._values = QueuedValues(client, self._prefix, "key", _ENQUEUED)

    def _shown_name(self) -> bytes:
        return self._prefix[:-1]

    async def enqueue(self, value: bytes, priority: int) -> bytes:
        """Add a value with a priority from 0 to 65535, and return its key. Raises ValueError for any other priority.

        If the call is interrupted, the value may or may not be in the queue.
        """
        if not 0 <= priority <= PRIORITY_MAX:
            raise ValueError(f"priority must be between 0 and {PRIORITY_MAX}, got {priority}")
        prefix = self._prefix + b"%05d" % priority
        base = b"__" + prefix
        start, end = prefix_bounds(prefix + b"/")
        last = Get(start, end, limit=1, order="descend", keys_only=True)
        with one_call(self._client.backend, "enqueue"):
            backoff = Backoff(*_CONFLICT_PAUSES_S, SYSTEM.random)
            while True:
                page = await self._client.request(last)
                number = 0
                if page.kvs:
                    number = int(page.kvs[0].key.rpartition(b"/")[2]) + 1
                key = prefix + b"/%016d" % number
                # The second check keeps a value that has returned without a write of `base`, as by a revert.
                unused = [Key(base).mod_revision < page.revision + 1, Key(key).missing]
                result = await self._client.txn(compare=unused, success=[Put(base), Put(key, value)])
                if result.succeeded:
                    return key
                await anyio.sleep(backoff.next_wait())

    async def dequeue(self, *, timeout_s: float | timedelta | None = None) -> bytes:
        """Take the value with the lowest priority number; waits for one if the queue is empty.

        Raises as `Queue.dequeue`.
        """
        kv = await self._values.take(seconds(timeout_s))
        return kv.value
