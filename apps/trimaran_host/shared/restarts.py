"""Decides how long a client pauses before it replaces a host that has died.

Pure. The first host that dies is replaced immediately, and the pauses grow while hosts keep dying. They are longer
after a host that has reported an error, such as a full disk, than after one that has ended without a report, as when it
is killed.

Each client counts all hosts that have ended in a row, whichever client started them. So a store with eight workers is
not restarted eight times as often as a store with one.
"""

from __future__ import annotations

from math import inf
from typing import Final

#: A host that has served for this long ends the series.
_STABLE_S: Final = 10.0
_PAUSES_AFTER_ERROR_S: Final = (0.0, 1.0, 2.0, 4.0, 8.0, 15.0)
#: Shorter, because calls wait through them: the host may only have been killed.
_PAUSES_S: Final = (0.0, 0.5, 1.0, 2.0)


class Restarts:
    """One client's count of the hosts that have ended in a row. It may start the next one at `due_at`."""

    def __init__(self) -> None:
        #: The last host's error; "" if it has reported none.
        self.error = ""
        self._last_error = ""
        self._count = 0
        self._served_at: float | None = None
        self._ended_at = -inf

    @property
    def due_at(self) -> float:
        pauses = _PAUSES_AFTER_ERROR_S if self.error else _PAUSES_S
        return self._ended_at + pauses[min(self._count, len(pauses)) - 1]

    def served(self, now: float) -> None:
        if self._served_at is None:
            self._served_at, self.error = now, ""

    def missing(self, now: float) -> None:
        if self._served_at is not None:
            if now - self._served_at >= _STABLE_S:
                self._count, self._last_error = 0, ""
            self._count, self._served_at, self._ended_at = self._count + 1, None, now

    def failed(self, error: str, now: float) -> bool:
        """Record a host's failure. Returns whether the error differs from the last one in this series."""
        self.missing(now)
        if self.error or not self._count:  # otherwise it explains the end that was just counted
            self._count += 1
        is_new = error != self._last_error
        self.error, self._last_error, self._ended_at = error, error, now
        return is_new
