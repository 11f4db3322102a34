"""The versions that a long list has found for many keys, whose old ones it reads in the order of their positions.

A state store keeps records by position, so in key order each costs a page. Sizes are unknown before the read. A batch
therefore stops reading ahead at a limit, and its remaining old versions are read in key order.
"""

from __future__ import annotations

from collections.abc import Iterator
from heapq import merge
from itertools import islice
from typing import Final

from trimaran.mvcc.index import Position
from trimaran.mvcc.pace import SLICE_KEYS

#: A batch reads about this much ahead. It takes only as many keys as probably fit, judged by the previous one.
BATCH_BYTES: Final = 16 * 1024 * 1024
_FIRST_BATCH_KEYS: Final = 8 * SLICE_KEYS
_BATCH_KEYS_MAX: Final = 64 * SLICE_KEYS
#: A position and its place in `found` are sorted as one number, which is faster than a tuple.
_PLACE_BITS: Final = 17
_SUB_BITS: Final = 32


class ReadAhead:
    """One batch at a time. `found` is in key order, and `fill` replaces its positions with their KeyValues."""

    def __init__(self) -> None:
        self.found: list[bytes | Position] = []
        self._keys_max = _FIRST_BATCH_KEYS
        self._runs: list[list[int]] = []
        self._filled = 0
        self._filled_bytes = 0

    @property
    def wants_keys(self) -> bool:
        """Without an old version, there is nothing to wait for."""
        return bool(self._runs) and len(self.found) < self._keys_max

    @property
    def is_full(self) -> bool:
        return self._filled_bytes >= BATCH_BYTES

    def add(self, found: list[bytes | Position]) -> None:
        """The versions of the next slice of keys."""
        run: list[int] = []
        for seen in found:
            if isinstance(seen, tuple):
                position = seen[0] << _SUB_BITS | seen[1]
                run.append(position << _PLACE_BITS | len(self.found))
            self.found.append(seen)
        if run:
            run.sort()
            self._runs.append(run)

    def places(self) -> Iterator[list[int]]:
        """Those of the old versions in `found`, by position. In slices, because a single sort would take too long."""
        merged: Iterator[int] = iter(merge(*self._runs))
        mask = (1 << _PLACE_BITS) - 1
        while True:
            places = [number & mask for number in islice(merged, SLICE_KEYS)]
            if not places:
                return
            yield places

    def fill(self, places: list[int], wires: list[bytes]) -> None:
        """`wires` belong to the first of these places."""
        for number, wire in enumerate(wires):
            self.found[places[number]] = wire
            self._filled_bytes += len(wire)
        self._filled += len(wires)

    def take(self) -> Iterator[list[bytes | Position]]:
        """`found` in slices, which ends the batch."""
        if self._filled:
            self._keys_max = min(self._filled * BATCH_BYTES // self._filled_bytes, _BATCH_KEYS_MAX)
        self._runs = []
        self._filled = 0
        self._filled_bytes = 0
        while self.found:
            part = self.found[:SLICE_KEYS]
            del self.found[:SLICE_KEYS]
            yield part
