"""Exponential backoff. Pure: the caller does the waiting, and passes the randomness in."""

from __future__ import annotations

from typing import Protocol


class Random(Protocol):
    def random(self) -> float: ...


class Backoff:
    """Waits that double from `first` to `longest`, in the caller's unit.

    With `random`, each one is shortened by up to half, so that callers spread out.
    """

    __slots__ = ("_first", "_longest", "_next", "_random")

    def __init__(self, first: float, longest: float, random: Random | None = None) -> None:
        self._first = first
        self._longest = longest
        self._random = random
        self._next = first

    def next_wait(self) -> float:
        wait = self._next
        self._next = min(2 * wait, self._longest)
        if self._random is None:
            return wait
        return wait * (1 - self._random.random() / 2)

    def reset(self) -> None:
        self._next = self._first
