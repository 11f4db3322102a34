"""Reads the first jobs in each part of a work queue, however many wait behind them."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Final, NamedTuple, cast

from trimaran_client.calls.backend import Backend
from trimaran_client.data.requests import Get, Txn
from trimaran_client.data.values import RangePage
from trimaran_client.queues.job_keys import QueueKeys, Waiting

#: The claims and the jobs are read together, which allows for this many unexpected claims.
_CLAIMS_MARGIN: Final = 8
#: With more claims than this, a reader first tries its shortcut.
CROWD = 64


async def read_together(backend: Backend, requests: Sequence[Get]) -> tuple[RangePage, ...]:
    """Run the reads at one revision, so that a job that moves is seen once."""
    result = await backend.txn(Txn((), tuple(requests)))
    return cast(tuple[RangePage, ...], result.results)


class Part(NamedTuple):
    """One range of a queue. Keys that are not the queue's own count in `size` only if they lie behind what was read."""

    free: list[Waiting]
    size: int


class Front(NamedTuple):
    parts: list[Part]
    #: The results of the other reads.
    others: tuple[RangePage, ...]
    revision: int


#: Gets the last claims, in descending order. Returns None if all must be read.
Shortcut = Callable[[Backend, RangePage], Awaitable[Front | None]]


class FrontReader:
    """Finds at least `wanted` jobs without a claim in each range that has as many."""

    def __init__(self, keys: QueueKeys, wanted: int, shortcut: Shortcut | None = None) -> None:
        self._shortcut = shortcut
        self._keys = keys
        self._wanted = wanted
        #: How many keys of a page may turn out to be claimed, or not the queue's.
        self._skipped_max = _CLAIMS_MARGIN

    async def read(self, backend: Backend, ranges: Sequence[tuple[bytes, bytes]], *others: Get) -> Front:
        keys = self._keys
        shortcut = self._shortcut
        while True:
            reads = [Get(*each, self._skipped_max + self._wanted, keys_only=True) for each in ranges]
            last_claims = Get(*keys.claim_range, CROWD if shortcut else 0, order="descend", keys_only=True)
            results = await read_together(backend, [last_claims, *reads, *others])
            claims = results[0]
            if shortcut and claims.more:
                front = await shortcut(backend, claims)
                if front is not None:
                    return front
                shortcut = None
                self._skipped_max = max(self._skipped_max, claims.count + _CLAIMS_MARGIN)
                continue
            pages = results[1 : 1 + len(ranges)]
            claimed = {kv.key.removeprefix(keys.claims) for kv in claims}
            parts = []
            foreign = 0
            for page in pages:
                own = [job for job in map(keys.waiting, page) if job]
                foreign += len(page) - len(own)
                free = [job for job in own if job.id not in claimed]
                parts.append(Part(free, page.count - len(page) + len(own)))
            if len(claims) + foreign <= self._skipped_max or not any(page.more for page in pages):
                return Front(parts, results[1 + len(ranges) :], claims.revision)
            self._skipped_max = len(claims) + 2 * foreign + _CLAIMS_MARGIN  # more foreign keys may follow
