"""Divides long work into slices. Work is counted in keys visited, not timed, so a simulated run repeats exactly."""

from __future__ import annotations

from collections.abc import Generator
from typing import Final, TypeVar

T = TypeVar("T")

#: Keys that a read visits per slice; this takes a few ms at most.
SLICE_KEYS: Final = 1_000
#: The same for applying entries and delivering their events, which everything else waits for: about 10 ms.
APPLY_SLICE_KEYS: Final = 20_000
#: What other work counts as, in keys visited. A record that is not in memory may need a seek of the disk.
KEYS_PER_DELETION: Final = 4
KEYS_PER_EVENT: Final = 3
KEYS_PER_DISK_READ: Final = 200
BYTES_PER_KEY: Final = 512


class Pace:
    """Adds up work, so that many short pieces make up slices too."""

    __slots__ = ("_spent", "slice_keys")

    def __init__(self, slice_keys: int = SLICE_KEYS) -> None:
        self.slice_keys = slice_keys
        self._spent = 0

    def ends_slice(self, cost: int) -> bool:
        self._spent += cost
        if self._spent < self.slice_keys:
            return False
        self._spent = 0
        return True

    def begin_slice(self) -> None:
        self._spent = 0


def to_end(slices: Generator[object, None, T]) -> T:
    """Run all slices in one step, and return the result."""
    while True:
        try:
            next(slices)
        except StopIteration as done:
            result: T = done.value
            return result


def pauses_only(slices: Generator[object, None, T]) -> Generator[None, None, T]:
    """The same slices, without the values that they yield."""
    while True:
        try:
            next(slices)
        except StopIteration as done:
            result: T = done.value
            return result
        yield
