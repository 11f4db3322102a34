"""A member's disk: the written data, the part of it that survives a crash, and write errors.

`SimulatedDisk` has a log and a state store that fulfil the contracts of hooks/storage.py. The log is durable when `append`
returns, the state only up to its last `sync`; a crash keeps some of the later batches, without gaps. plugin_disk.py
uses an installed storage plugin instead; guard.py adds faults to both. Nothing here knows members or time.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Mapping, Sequence
from operator import attrgetter
from random import Random
from typing import Final, Protocol

from trimaran.hooks.storage import LogContents, LogStore, StateStore, StoreSize, check_append
from trimaran.mvcc.batch import WriteBatch
from trimaran.mvcc.revision import Revision
from trimaran.order import Entry, HardState

#: The unused space that a dropped record leaves: so much that the few records of a run make a store shrink.
_UNUSED_BYTES: Final = 1024 * 1024


class Disk(Protocol):
    """Opening a store ends the use of the one that was opened before.

    Attributes:
        has_state_files: whether `discard_state` works.
    """

    has_state_files: bool

    def open_log(self) -> LogStore: ...

    def open_state(self) -> StateStore: ...

    def discard_state(self) -> None:
        """The state's files were moved away."""
        ...

    def copy(self) -> Disk:
        """Another disk, with what a crash could leave on this one now."""
        ...

    def crash(self, random: Random) -> None:
        """The process that used the disk has died. Data that was not durable may be lost."""
        ...


class Rows:
    """The content of a state store: pairs by bucket, unordered, and records by (main, sub), ascending."""

    __slots__ = ("buckets", "bytes", "records")

    def __init__(self) -> None:
        self.buckets: dict[str, dict[bytes, bytes]] = {}
        self.records: dict[tuple[int, int], Revision] = {}
        self.bytes = 0

    def apply(self, batch: WriteBatch) -> None:
        last = next(reversed(self.records), (0, 0))
        for record in batch.revisions:
            self.records[record.position] = record
            self.bytes += len(record.wire)
        if batch.revisions and batch.revisions[0].position < last:  # only after damage
            self.records = {position: self.records[position] for position in sorted(self.records)}
        for position in batch.dropped:
            dropped = self.records.pop(position, None)
            if dropped is not None:
                self.bytes -= len(dropped.wire)
        for bucket, pairs in batch.pairs.items():
            rows = self.buckets.setdefault(bucket, {})
            for key, value in pairs.items():
                if value is None:
                    rows.pop(key, None)
                else:
                    rows[key] = value

    def copy(self) -> Rows:
        made = Rows()
        made.buckets = {name: rows.copy() for name, rows in self.buckets.items()}
        made.records = self.records.copy()
        made.bytes = self.bytes
        return made


class SimulatedDisk:
    """The attributes have the durable data. `batches` were committed since, and a crash may lose the last ones.

    `shrinks_in_steps`: unused space is returned by `reclaim`, not only by a defragmentation.
    """

    def __init__(self, *, shrinks_in_steps: bool = True) -> None:
        self.shrinks_in_steps = shrinks_in_steps
        self.has_state_files = True
        self.unused_bytes = 0
        self.hard_state = HardState()
        self.start = (0, 0)
        self.entries: list[Entry] = []
        self.rows = Rows()
        self.batches: list[WriteBatch] = []

    def open_log(self) -> LogStore:
        return SimulatedLog(self)

    def open_state(self) -> StateStore:
        return SimulatedState(self)

    def discard_state(self) -> None:
        self.rows, self.batches, self.unused_bytes = Rows(), [], 0

    def copy(self) -> SimulatedDisk:
        made = SimulatedDisk(shrinks_in_steps=self.shrinks_in_steps)
        made.hard_state, made.start, made.entries = self.hard_state, self.start, list(self.entries)
        made.rows = self.committed_rows()
        return made

    def committed_rows(self) -> Rows:
        rows = self.rows.copy()
        for batch in self.batches:
            rows.apply(batch)
        return rows

    def crash(self, random: Random) -> None:
        kept = random.randint(0, len(self.batches))
        for batch in self.batches[:kept]:
            self.rows.apply(batch)
        self.batches = []


class SimulatedLog:
    """`write` writes data, `sync` makes it durable; `append` does both."""

    def __init__(self, disk: SimulatedDisk) -> None:
        self._disk = disk
        self._unsynced: list[tuple[Sequence[Entry], HardState | None]] = []

    def load(self) -> LogContents:
        disk = self._disk
        return LogContents(disk.hard_state, *disk.start, list(disk.entries))

    def append(self, entries: Sequence[Entry], hard_state: HardState | None) -> None:
        self.write(entries, hard_state)
        self.sync()

    def write(self, entries: Sequence[Entry], hard_state: HardState | None) -> None:
        self._unsynced.append((entries, hard_state))

    def sync(self) -> None:
        unsynced, self._unsynced = self._unsynced, []
        for entries, hard_state in unsynced:
            self._make_durable(entries, hard_state)

    def _make_durable(self, entries: Sequence[Entry], hard_state: HardState | None) -> None:
        disk = self._disk
        if entries:
            start = disk.start[0]
            first = check_append(entries, start, start + len(disk.entries))
            disk.entries[first - start - 1 :] = entries
        if hard_state is not None:
            disk.hard_state = hard_state

    def compact(self, index: int, term: int) -> None:
        disk = self._disk
        if index > disk.start[0]:
            del disk.entries[: index - disk.start[0]]
            disk.start = (index, term)

    def reset(self, index: int, term: int, hard_state: HardState) -> None:
        self._disk.entries = []
        self._disk.start, self._disk.hard_state = (index, term), hard_state

    def close(self) -> None:
        """Does nothing: the disk stays."""


class SimulatedState:
    """Reads see all committed batches; only the disk's rows certainly survive a crash."""

    def __init__(self, disk: SimulatedDisk) -> None:
        self._disk = disk
        self._rows = disk.committed_rows()

    def commit(self, batch: WriteBatch) -> None:
        self._rows.apply(batch)
        self._disk.batches.append(batch)
        self._disk.unused_bytes += len(batch.dropped) * _UNUSED_BYTES

    def sync(self) -> None:
        for batch in self._disk.batches:
            self._disk.rows.apply(batch)
        self._disk.batches.clear()

    def get(self, bucket: str, key: bytes) -> bytes | None:
        return self._rows.buckets.get(bucket, {}).get(key)

    def scan(self, bucket: str) -> list[tuple[bytes, bytes]]:
        return sorted(self._rows.buckets.get(bucket, {}).items())

    def revision(self, main: int, sub: int) -> bytes | None:
        record = self._rows.records.get((main, sub))
        return None if record is None else record.wire

    def revisions(self, start: tuple[int, int], limit: int) -> list[Revision]:
        records = [*self._rows.records.values()]
        first = bisect_left(records, start, key=attrgetter("position"))
        return records[first : first + limit]

    def size(self) -> StoreSize:
        return StoreSize(self._rows.bytes + self._disk.unused_bytes, self._rows.bytes)

    def snapshot(self) -> SimulatedSnapshot:
        return SimulatedSnapshot(self._rows.copy())

    def install(self, buckets: Mapping[str, Iterable[tuple[bytes, bytes]]], revisions: Iterable[Revision]) -> None:
        rows = Rows()
        for revision in revisions:
            rows.records[revision.position] = revision
            rows.bytes += len(revision.wire)
        for bucket, pairs in buckets.items():
            rows.buckets[bucket] = dict(pairs)
        self._rows = rows
        self._disk.rows, self._disk.batches = rows.copy(), []

    def defragment(self) -> None:
        self._disk.unused_bytes = 0

    def reclaim(self) -> bool:
        disk = self._disk
        if disk.shrinks_in_steps:
            disk.unused_bytes = max(0, disk.unused_bytes - 8 * _UNUSED_BYTES)
        return disk.shrinks_in_steps and disk.unused_bytes > 0

    def close(self) -> None:
        self.sync()


class SimulatedSnapshot:
    def __init__(self, rows: Rows) -> None:
        self._rows = rows

    def buckets(self) -> Sequence[str]:
        return sorted(name for name, rows in self._rows.buckets.items() if rows)

    def scan(self, bucket: str) -> Iterator[tuple[bytes, bytes]]:
        yield from sorted(self._rows.buckets.get(bucket, {}).items())

    def revisions(self) -> Iterator[Revision]:
        yield from self._rows.records.values()

    def close(self) -> None:
        """Does nothing: no resources are held."""
