"""A queue that shares its output equally between sources, by the cost of their items.

Each source's items leave in order. An item of a source that has sent little leaves before the backlog of the others.
Source: Golestani, "A self-clocked fair queueing scheme for broadband applications" (1994).
"""

from __future__ import annotations

from heapq import heappop, heappush
from typing import Generic, TypeVar

T = TypeVar("T")


class FairQueue(Generic[T]):
    def __init__(self) -> None:
        # An item's tag is the total cost that its source will have been served when the item leaves.
        self._heap: list[tuple[int, int, str, T]] = []
        self._last_tags: dict[str, int] = {}
        self._served = 0
        self._serial = 0

    def __len__(self) -> int:
        return len(self._heap)

    def has(self, source: str) -> bool:
        return source in self._last_tags

    def push(self, source: str, cost: int, item: T) -> None:
        """`cost` must be positive. O(log n)."""
        tag = self._last_tags[source] = self._last_tags.get(source, self._served) + cost
        self._serial += 1
        heappush(self._heap, (tag, self._serial, source, item))

    def pop(self) -> T:
        self._served, _, source, item = heappop(self._heap)
        if self._last_tags[source] == self._served:
            del self._last_tags[source]
        return item
