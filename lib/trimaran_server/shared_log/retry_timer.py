"""When a failed call may be repeated: after a tick at first, then after twice as long each time."""

from __future__ import annotations

from trimaran.backoff import Backoff


class RetryTimer:
    def __init__(self, longest_ticks: int) -> None:
        self._backoff = Backoff(1, longest_ticks)
        self._until = 0.0

    def failed(self, now: int) -> None:
        self._until = now + self._backoff.next_wait()

    def over(self, now: int) -> bool:
        return now >= self._until

    def end(self) -> None:
        """A call has succeeded."""
        self._backoff.reset()
        self._until = 0.0
