"""When changes are uploaded, and snapshots are saved, before their intervals have ended. Pure.

A container's host dies with its main process, often without a last upload. So a write is uploaded soon, while a budget lasts.
"""

from __future__ import annotations

from typing import Final

#: The time from a write to its upload, in which further writes can join it.
LINGER_S: Final = 0.5
_BUDGET: Final = 5
_FILES_MIN: Final = 100
_STATE_BYTES_PER_FILE: Final = 64 * 1024


class Budget:
    """A token bucket for uploads: it holds five, and gains one in each interval."""

    def __init__(self, interval_s: float, now: float) -> None:
        self._interval_s = interval_s
        self._left, self._at = float(_BUDGET), now

    def _refill(self, now: float) -> None:
        self._left, self._at = min(_BUDGET, self._left + (now - self._at) / self._interval_s), now

    def linger_s(self, now: float) -> float:
        """How long the next write waits for its upload."""
        self._refill(now)
        return max(LINGER_S, (1 - self._left) * self._interval_s)

    def spend(self, now: float) -> None:
        """Count an upload. The regular uploads count too, so a busy store makes no additional ones."""
        self._refill(now)
        self._left = max(0.0, self._left - 1)


def files_per_snapshot(state_bytes: int) -> int:
    """After how many files of changes a snapshot is due, if each of them costs an automatic restore one request.

    A larger state waits for more, so that snapshots add no more than `_STATE_BYTES_PER_FILE` of storage to each file.
    """
    return max(_FILES_MIN, state_bytes // _STATE_BYTES_PER_FILE)
