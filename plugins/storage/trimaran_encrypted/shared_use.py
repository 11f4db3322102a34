"""Which keys a shared log needs: that of its snapshot, and those of the batches after it."""

from __future__ import annotations

import threading


class SharedKeyUse:
    """Thread-safe. Keys are named by their IDs.

    A member sees every batch, but not the snapshots that others save. Until a peer reports one, it lists too many keys.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        #: The index and the key of the newest known snapshot.
        self.snapshot = (0, "")
        self._last_index: dict[str, int] = {}
        self._unconfirmed: set[str] = set()
        self._log_end = 0

    def needed(self) -> set[str]:
        with self._lock:
            index, key = self.snapshot
            return {key, *self._unconfirmed, *(each for each, last in self._last_index.items() if last > index)} - {""}

    def loaded(self, index: int, key: str) -> None:
        """The member starts over from this snapshot. It may be an older one, if the log was restored."""
        with self._lock:
            self.snapshot = index, key
            self._log_end = index
            self._last_index.clear()

    def saved(self, index: int, key: str) -> None:
        with self._lock:
            self.snapshot = max(self.snapshot, (index, key))

    def saved_by_peer(self, index: int, key: str) -> None:
        """A peer reports this snapshot. One beyond the log's end may have been lost when the log was restored."""
        if index <= self._log_end:
            self.saved(index, key)

    def viewed(self, last: int) -> None:
        self._log_end = last

    def read(self, index: int, key: str) -> None:
        with self._lock:
            self._last_index[key] = max(index, self._last_index.get(key, 0))

    def appending(self, key: str) -> None:
        with self._lock:
            self._unconfirmed.add(key)

    def appended(self, last: int) -> None:
        with self._lock:
            self._last_index |= {key: max(last, self._last_index.get(key, 0)) for key in self._unconfirmed}
            self._unconfirmed.clear()
