"""What the log store writes next: entries, hard state, and the messages that wait for them."""

from __future__ import annotations

from collections.abc import Sequence

from trimaran.order import Entry, HardState, Message, Ready, SnapshotMeta


class LogWrite:
    """Entries and hard state to write durably in one step, and the messages that may only be sent after that.

    `number` is that of the newest Ready included. If `snapshot` is set, install it first: it replaces the whole state
    and the whole log; then call `adopt` with a machine loaded from it; the entries come after it. `entry_bytes` is set
    once the write is taken.
    """

    __slots__ = ("entries", "entry_bytes", "hard_state", "messages", "number", "snapshot")

    def __init__(self) -> None:
        self.number = 0
        self.entries: list[Entry] = []
        self.hard_state: HardState | None = None
        self.messages: list[Message] = []
        self.snapshot: SnapshotMeta | None = None
        self.entry_bytes = 0

    def collect(self, ready: Ready) -> None:
        self.number = ready.number
        if ready.snapshot is not None:  # it replaces everything before it
            self.entries = []
            self.snapshot = ready.snapshot
        self._add(ready.entries)
        if ready.hard_state is not None:
            self.hard_state = ready.hard_state
        self.messages.extend(ready.messages_after_persist)

    def _add(self, entries: Sequence[Entry]) -> None:
        """Append entries. Entries that the new ones replace (a follower's conflicting tail) are dropped unwritten."""
        if self.entries and entries and entries[0].index <= self.entries[-1].index:
            first = entries[0].index
            self.entries = [entry for entry in self.entries if entry.index < first]
        self.entries.extend(entries)
