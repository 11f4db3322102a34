"""Replays the records of a log into its contents, in order from the oldest remaining segment.

Pure. Knows records and headers, but no files.
Invariants: `entries` are contiguous and follow `base_index`. Entries between start_index and base_index, if any, were
in removed segments; this is valid if a later record compacts them.
"""

from __future__ import annotations

from trimaran.order import Entry
from trimaran_segments.format import Append, Header, Reset, Start


class Replay:
    __slots__ = ("base_index", "entries", "hard_state", "sequence", "start_index", "start_term")

    def __init__(self, first: Header) -> None:
        self.base_index = first.base_index
        self.start_index = first.start_index
        self.start_term = first.start_term
        self.hard_state = first.hard_state
        #: Number of the next record.
        self.sequence = first.first_sequence
        self.entries: list[Entry] = []

    @property
    def last_index(self) -> int:
        return self.base_index + len(self.entries)

    def check_header(self, header: Header) -> None:
        """Raises ValueError if a segment does not continue where the previous one ended."""
        mine = (self.sequence, self.last_index, self.start_index, self.hard_state)
        theirs = (header.first_sequence, header.base_index, header.start_index, header.hard_state)
        if mine != theirs:
            raise ValueError(f"it continues the log at {theirs}, but the previous segments end at {mine}")

    def apply(self, record: Append | Start | Reset) -> None:
        """Raises ValueError for a record that cannot follow the previous ones."""
        self.sequence += 1
        if isinstance(record, Append):
            if record.entries:
                self._append(record.entries)
            if record.hard_state is not None:
                self.hard_state = record.hard_state
        elif isinstance(record, Start):
            self._compact(record)
        else:
            self.base_index = self.start_index = record.index
            self.start_term = record.term
            self.hard_state = record.hard_state
            self.entries = []

    def _append(self, entries: list[Entry]) -> None:
        first = entries[0].index
        if not self.start_index < first <= self.last_index + 1:
            raise ValueError(f"entry {first} cannot follow the log range ({self.start_index}, {self.last_index}]")
        if first <= self.base_index:
            # It replaces entries in removed segments, and all later ones.
            self.base_index = first - 1
        self.entries[first - self.base_index - 1 :] = entries

    def _compact(self, record: Start) -> None:
        if not self.start_index < record.index <= self.last_index:
            raise ValueError(
                f"compaction to {record.index} is outside the log range ({self.start_index}, {self.last_index}]"
            )
        self.start_index, self.start_term = record.index, record.term
        if self.base_index < self.start_index:
            del self.entries[: self.start_index - self.base_index]
            self.base_index = self.start_index

    def finish(self) -> None:
        """Raises ValueError if entries are missing."""
        if self.base_index > self.start_index:
            raise ValueError(f"the entries ({self.start_index}, {self.base_index}] are missing")
