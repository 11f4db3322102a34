"""The log's tail in memory: all entries since the last compaction, and how far they are written, committed and applied.

Owns the entries and the positions in them. Knows nothing of elections, peers or disks: the owner reports finished
writes by number. Raises LogDivergedError if a peer's entries contradict what is committed here.

Invariants: start <= applied <= handed <= commit <= last; durable <= given <= last; handed <= durable, except while a
snapshot is being installed. Terms never decrease along the log. A configuration change counts as committed only when
this is durable here: a removed member that learns of it may leave permanently, and must not be needed again.
Source: Raft paper 5.3, 7; etcd-io/raft log.go, log_unstable.go (behaviour).
"""

from __future__ import annotations

from bisect import bisect_right
from collections import deque
from collections.abc import Sequence
from typing import Final

from trimaran.order.errors import LogDivergedError, LogLostError
from trimaran.order.types import Entry, EntryKind, HardState, SnapshotMeta

_CONFIG: Final = EntryKind.CONFIG


def _term_of(entry: Entry) -> int:
    return entry.term


class _Write:
    """What one Ready gave to the owner to write. `reach` shrinks if a later write replaces its end."""

    __slots__ = ("hard_state", "number", "reach", "snapshot")

    def __init__(self, number: int, reach: int, hard_state: HardState | None, snapshot: SnapshotMeta | None) -> None:
        self.number = number
        self.reach = reach
        self.hard_state = hard_state
        self.snapshot = snapshot


class Log:
    """Indices are inclusive; `start` is the entry before the first one in memory ((0, 0) if never compacted).

    Attributes:
        commit: the last entry known to be committed.
        config: the last configuration change, if it is after `commit`; otherwise any earlier index.
        owed: entries up to here are committed too, as soon as a hard state with that commit index is durable.
        applied: the last entry that the owner has reported as applied.
        handed: the last entry given to the owner to apply.
        given: the last entry given to the owner to write.
        durable: the last entry on this member's disk that no pending write replaces.
        snapshot: a snapshot to be installed; the log already starts after it.
        snapshot_given: whether the snapshot was given to the owner.
    """

    __slots__ = (
        "_writes",
        "applied",
        "commit",
        "config",
        "durable",
        "entries",
        "given",
        "handed",
        "owed",
        "snapshot",
        "snapshot_given",
        "start_index",
        "start_term",
    )

    def __init__(self, start: tuple[int, int], entries: Sequence[Entry], commit: int, applied: int) -> None:
        """`entries` are durable. Raises ValueError if the arguments contradict each other."""
        self.start_index, self.start_term = start
        self.entries = list(entries)
        self._check(commit, applied)
        # An applied entry was committed, even if the last hard state is older than that.
        self.commit = max(commit, applied)
        self.config = self.owed = 0
        self._look_for_config(self.entries[self.commit - self.start_index :])
        self.applied = self.handed = applied
        self.durable = self.given = self.last_index
        self.snapshot: SnapshotMeta | None = None
        self.snapshot_given = False
        self._writes: deque[_Write] = deque()

    def _check(self, commit: int, applied: int) -> None:
        index, term = self.start_index, self.start_term
        for entry in self.entries:
            if entry.index != index + 1 or entry.term < term:
                raise ValueError(f"log entry {entry.term}/{entry.index} follows {term}/{index}")
            index, term = entry.index, entry.term
        for name, value in (("commit index", commit), ("applied index", applied)):
            if value > self.last_index:
                raise ValueError(f"{name} {value} is past the log's end {self.last_index}: the log has lost entries")
        if applied < self.start_index:
            raise ValueError(f"applied index {applied} is before the log's start {self.start_index}")

    # Reading.

    @property
    def last_index(self) -> int:
        return self.start_index + len(self.entries)

    @property
    def last_term(self) -> int:
        return self.entries[-1].term if self.entries else self.start_term

    def term(self, index: int) -> int:
        """The term of the entry at `index`, which must be within [start_index, last_index]."""
        if index == self.start_index:
            return self.start_term
        return self.entries[index - self.start_index - 1].term

    def matches(self, index: int, term: int) -> bool:
        """Whether this log has the entry (index, term). False for entries before its start."""
        return self.start_index <= index <= self.last_index and self.term(index) == term

    def has_all_of(self, index: int, term: int) -> bool:
        """Whether a log that ends in (index, term) has everything this one has (paper 5.4.1)."""
        last_term = self.last_term
        return term > last_term or (term == last_term and index >= self.last_index)

    def find_conflict(self, index: int, term: int) -> tuple[int, int]:
        """The last entry (index, term) at or before `index` whose term is at most `term`; term 0 if unknown.

        If the logs of leader and follower differ, they have no common entry after this one, so probing can go there in
        one step. Cost: logarithmic. Source: etcd-io/raft findConflictByTerm (behaviour).
        """
        if index > self.last_index:
            return index, 0
        if index < self.start_index:
            return index, 0
        count = bisect_right(self.entries, term, 0, index - self.start_index, key=_term_of)
        if count:
            return self.start_index + count, self.entries[count - 1].term
        if self.start_term <= term:
            return self.start_index, self.start_term
        return self.start_index - 1, 0

    def slice(self, first: int, size_bytes_max: int) -> tuple[list[Entry], int]:
        """Entries from `first` (> start_index) on, and their payload bytes; at least one entry if any exists.

        Stops before `size_bytes_max` would be exceeded. The caller owns the list; the entries are shared.
        """
        entries = self.entries[first - self.start_index - 1 :]
        size = 0
        for count, entry in enumerate(entries):
            size += len(entry.data)
            if size > size_bytes_max and count:
                return entries[:count], size - len(entry.data)
        return entries, size

    def has_config(self, first: int, last: int) -> bool:
        """Whether any entry in [first, last] changes the configuration. All of them must be in the log."""
        return self.next_config(first, last) != 0

    def next_config(self, first: int, last: int) -> int:
        """The index of the first configuration change in [first, last]; 0 if there is none."""
        start = self.start_index + 1
        for entry in self.entries[max(first - start, 0) : max(last + 1 - start, 0)]:
            if entry.kind is _CONFIG:
                return entry.index
        return 0

    def bytes(self) -> int:
        """Payload bytes in memory. Cost: one pass over the tail."""
        return sum([len(entry.data) for entry in self.entries])

    def index_before(self, size_bytes: int) -> int:
        """The first index after which the entries have at most `size_bytes` of payload."""
        index = self.last_index
        for entry in reversed(self.entries):
            size_bytes -= len(entry.data)
            if size_bytes < 0:
                break
            index = entry.index - 1
        return index

    # Changes.

    def accept(self, entries: Sequence[Entry]) -> None:
        """Append a leader's entries, which follow a matching one. Conflicting entries are removed first.

        Existing entries that match stay, so a late, shorter message removes nothing (paper 5.3).
        """
        last = self.last_index
        for at, entry in enumerate(entries):
            if entry.index > last or self.term(entry.index) != entry.term:
                if entry.index <= last:
                    self._cut(entry)
                new = entries[at:] if at else entries
                self.entries.extend(new)
                self._look_for_config(new)
                return

    def _look_for_config(self, entries: Sequence[Entry]) -> None:
        for entry in entries:
            if entry.kind is _CONFIG:
                self.config = entry.index

    def _cut(self, entry: Entry) -> None:
        """Drop everything from `entry`'s index on; `entry` replaces it."""
        index = entry.index
        if index <= max(self.commit, self.owed):
            raise self._diverged(index, entry.term)
        del self.entries[index - self.start_index - 1 :]
        self.durable = min(self.durable, index - 1)
        self.given = min(self.given, index - 1)
        for write in self._writes:
            write.reach = min(write.reach, index - 1)

    def check_committed(self, index: int, term: int) -> None:
        """Raises LogDivergedError if a leader's entry (index, term) contradicts one that is committed here."""
        if self.start_index <= index <= self.commit and self.term(index) != term:
            raise self._diverged(index, term)

    def _diverged(self, index: int, term: int) -> LogDivergedError:
        commit = max(self.commit, self.owed)
        return LogDivergedError(
            f"entry {term}/{index} contradicts {self.term(index)}/{index}; committed up to {commit}"
        )

    def commit_to(self, index: int) -> None:
        """Commit up to `index`, or as soon as the disk has it.

        Lower indices are ignored. Raises LogLostError past the end.
        """
        if index <= self.commit:
            return
        if index > self.last_index:
            raise LogLostError(
                f"entry {index} is committed but the log ends at {self.last_index}: this member has lost log entries"
            )
        if self.commit < self.config <= index:
            self.owed = max(self.owed, index)
        else:
            self.commit = index

    def applied_to(self, index: int) -> None:
        if index > self.handed:
            raise ValueError(f"entry {index} is reported applied but only {self.handed} were handed out")
        self.applied = max(self.applied, index)

    def compact(self, index: int) -> None:
        """Drop entries up to `index`, which becomes the start. Lower indices are ignored."""
        if index > self.applied:
            raise ValueError(f"cannot compact up to {index}: applied only up to {self.applied}")
        if index <= self.start_index:
            return
        term = self.term(index)
        del self.entries[: index - self.start_index]
        self.start_index, self.start_term = index, term

    def restore(self, snapshot: SnapshotMeta) -> None:
        """Restart the log after `snapshot`, which still has to be installed."""
        self.entries.clear()
        self.start_index, self.start_term = snapshot.index, snapshot.term
        self.commit = self.handed = self.given = snapshot.index
        self.durable = self.config = self.owed = 0
        for write in self._writes:
            write.reach = 0
            write.snapshot = None
        self.snapshot = snapshot
        self.snapshot_given = False

    def installed(self, snapshot: SnapshotMeta) -> None:
        """The snapshot is durable, and with it all entries it includes. Ignored if a newer one has replaced it."""
        if self.snapshot is not None and snapshot.index == self.snapshot.index:
            self.durable = max(self.durable, snapshot.index)
            self.applied = snapshot.index
            self.snapshot = None

    # Writing and applying.

    @property
    def writing(self) -> bool:
        return bool(self._writes)

    def take_unwritten(self) -> list[Entry]:
        """The entries that are not yet part of a write. They belong to the current write now."""
        if self.given == self.last_index:
            return []
        entries = self.entries[self.given - self.start_index :]
        self.given += len(entries)
        return entries

    def write_given(self, number: int, hard_state: HardState | None, snapshot: SnapshotMeta | None) -> None:
        """Write `number` (greater than any before) will make the current log durable."""
        self._writes.append(_Write(number, self.given, hard_state, snapshot))

    def write_done(self, number: int) -> HardState | None:
        """Writes up to `number` are durable. Returns the newest hard state among them, if any."""
        hard_state = None
        writes = self._writes
        while writes and writes[0].number <= number:
            write = writes.popleft()
            if write.snapshot is not None:
                self.installed(write.snapshot)
            self.durable = max(self.durable, write.reach)
            hard_state = write.hard_state or hard_state
        if hard_state is not None and self.owed > self.commit:
            self.commit = max(self.commit, hard_state.commit)
            self.commit_to(self.owed)
        return hard_state

    @property
    def to_apply(self) -> bool:
        return self.handed < self.commit and self.handed < self.durable and self.snapshot is None

    def take_committed(self, count_max: int) -> list[Entry]:
        """The next entries to apply: committed and durable here, at most `count_max` of them."""
        if not self.to_apply:
            return []
        first = self.handed - self.start_index
        entries = self.entries[first : min(self.commit, self.durable, self.handed + count_max) - self.start_index]
        self.handed += len(entries)
        return entries
