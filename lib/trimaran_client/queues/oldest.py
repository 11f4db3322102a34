"""Finds the value of a plain queue with the lowest revision, without making the server sort the whole queue each time.

The order of the keys follows the producers' clocks, so it is only a hint. One sort lists a share of the queue, and the
client remembers that list: whatever is written later has a higher revision. Each call then looks for the first of those
keys that is unchanged. Draining a queue thus takes a logarithmic number of sorts, until the list reaches its size limit.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from typing import Final
from weakref import WeakKeyDictionary

from trimaran_client.base_client import BaseClient
from trimaran_client.data.requests import Get, prefix_bounds
from trimaran_client.data.values import RangePage
from trimaran_client.keys.namespace import unwrapped

Read = Callable[[Get], Awaitable[RangePage]]

_SHARE: Final = 4
_LISTED_MIN = 256
_LISTED_MAX = 32_768
#: How many listed keys the first read covers; each miss doubles that. etcd counts all keys in a range, even with a limit.
_WINDOW: Final = 256
#: After this many reads without a hit, sorting again is cheaper.
_READS_MAX: Final = 16
_QUEUES_MAX: Final = 64


@dataclass(slots=True)
class _Listing:
    """Keys with their revisions, oldest first. Those before `position` are gone or changed."""

    generation: int
    entries: list[tuple[bytes, int]]
    position: int = 0

    async def first(self, read: Read) -> RangePage | None:
        """A read finds one key, and shows that the range before it is empty."""
        gaps: list[tuple[bytes, bytes]] = []
        found: dict[tuple[bytes, int], RangePage] = {}
        for at in range(self.position, len(self.entries)):
            entry = self.entries[at]
            key, _ = entry
            if entry not in found and not any(start <= key < end for start, end in gaps):
                if len(gaps) == _READS_MAX:
                    break
                last, _ = self.entries[min(at + (_WINDOW << len(gaps)), len(self.entries) - 1)]
                end = max(key, last) + b"\0"  # the list is in the order of revisions, not of keys
                page = await read(Get(key, end, limit=1))
                gaps.append((key, page.kvs[0].key if page.kvs else end))
                found |= {(kv.key, kv.mod_revision): page for kv in page}
            if entry in found:
                self.position = at
                return found[entry]
        return None


#: By client, so that a program need not keep its Queue object or its namespace.
_LISTINGS: Final[WeakKeyDictionary[object, dict[bytes, _Listing]]] = WeakKeyDictionary()


async def read_oldest(client: BaseClient, prefix: bytes, read: Read) -> RangePage:
    """A page with that value. If it is empty, the queue was empty at its revision."""
    owner, name = unwrapped(client.backend, prefix)
    listings = _LISTINGS.setdefault(owner, {})
    generation = client.backend.generation
    listing = listings.get(name)
    if listing is not None:
        listed = await listing.first(read)
        if listed and listing.generation == client.backend.generation:  # that read may have shown a restore
            return listed
    listings.pop(name, None)
    head = Get(*prefix_bounds(prefix), limit=1)
    page = await read(head)
    if page.count <= 1:
        return page
    limit = min(max(page.count // _SHARE, _LISTED_MIN), _LISTED_MAX)
    oldest = await read(replace(head, limit=limit, sort_by="mod_revision", keys_only=True))
    for other in list(listings)[: 1 - _QUEUES_MAX]:  # forget the queues that were listed longest ago
        listings.pop(other, None)
    listing = _Listing(generation, [(kv.key, kv.mod_revision) for kv in oldest])
    listings[name] = listing
    listed = await listing.first(read)
    if listed:
        return listed
    return await read(replace(head, sort_by="mod_revision"))  # other consumers have taken them all meanwhile
