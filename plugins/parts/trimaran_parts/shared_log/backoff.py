"""How long to wait after a failed call: a tick at first, then twice as long each time."""

from __future__ import annotations


class Backoff:
    def __init__(self, longest_ticks: int) -> None:
        self._longest = longest_ticks
        self._ticks = self._until = 0

    def failed(self, now: int) -> None:
        self._ticks = min(2 * self._ticks or 1, self._longest)
        self._until = now + self._ticks

    def over(self, now: int) -> bool:
        return now >= self._until

    def end(self) -> None:
        """A call has succeeded."""
        self._ticks = self._until = 0
