"""A member's stores with faults: the points where it may die, its disk errors, and which part of its log is durable.

Each life of a member has a `Guard`. A crash is set for a boundary by its name, and happens when the member passes it for the n-th
time. BOUNDARIES lists them. Nothing here knows members, clusters or time.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Final, NoReturn

from trimaran.hooks.storage import (
    LogContents,
    LogStore,
    StateSnapshot,
    StateStore,
    StorageError,
    StoreSize,
    index_records,
    read_revisions,
    reclaim,
)
from trimaran.mvcc.batch import WriteBatch
from trimaran.mvcc.revision import Revision
from trimaran.order import Entry, HardState
from trimaran_testing.sim.violation import Crash

#: The points where a member can die, in the order in which a request passes them. There is also "open", before a store is
#: opened, which is only drawn together with damage.
BOUNDARIES: Final = (
    "step",  # a message has arrived and was not processed
    "log.before",  # a write of the log was requested, and nothing is written
    "log.torn",  # a part of it is written
    "log.after",  # all of it is durable, but not acknowledged
    "send",  # some of a turn's messages are sent
    "reply",  # an entry is applied, and its response is not sent
    "state.before",  # before a batch is saved
    "state.after",  # the batch is saved
    "state.synced",  # the batch is durable, and the log is not compacted yet
    "compact.after",  # the log is compacted on disk, but not in memory
    "install.before",
    "install.state",  # a snapshot's state is installed, but the log is still the old one
    "install.log",  # both are installed, but the member still uses the old state
    "defragment",
)
#: The kinds of write errors, for the log and the state.
FAILURES: Final = ("fsync", "error", "full")


class Guard:
    """The faults of one member's stores.

    Attributes:
        failing: the kind of error for the next write and all later ones, until `clear`.
        failed: such an error was raised.
        crashed: the boundary at which the member has died; empty while it lives.
    """

    def __init__(self) -> None:
        self.failing = self.crashed = ""
        self.failed = False
        self._armed = ""
        self._left = 0

    def arm(self, boundary: str, passes: int) -> None:
        """Die when this boundary is passed for the `passes`-th time from now on."""
        self._armed, self._left = boundary, passes

    def clear(self) -> None:
        self.failing = self._armed = ""

    def due(self, boundary: str) -> bool:
        """Whether the member must die at this point."""
        if self._armed != boundary:
            return False
        self._left -= 1
        if self._left > 0:
            return False
        self._armed = ""
        return True

    def passing(self, boundary: str) -> None:
        if self.crashed or (self._armed and self.due(boundary)):
            self.die(boundary)

    def die(self, boundary: str) -> NoReturn:
        self.crashed = self.crashed or boundary
        raise Crash(boundary)

    def check_write(self) -> None:
        if self.failing:
            self.failed = True
            raise StorageError(_FAILED[self.failing])


class DurableLog:
    """The entries that are durable on a member's disk, for counting quorums, and the commit index stored with them."""

    __slots__ = ("_start", "_terms", "commit")

    def __init__(self) -> None:
        self.commit = 0
        self._start = 0
        self._terms: list[int] = []

    def load(self, contents: LogContents) -> None:
        self.commit = contents.hard_state.commit
        self._start = contents.start_index
        self._terms = [entry.term for entry in contents.entries]

    def append(self, entries: Sequence[Entry]) -> None:
        if entries:
            self._terms[entries[0].index - self._start - 1 :] = [entry.term for entry in entries]

    def begin(self, index: int) -> None:
        """Everything up to `index` was applied and is durable elsewhere."""
        del self._terms[: max(0, index - self._start)]
        self._start = max(self._start, index)

    def reset(self, index: int) -> None:
        self._start, self._terms = index, []

    def term(self, index: int) -> int | None:
        """The term of the entry at `index`; None if it was compacted, or does not exist."""
        at = index - self._start - 1
        return self._terms[at] if 0 <= at < len(self._terms) else None

    def holds(self, index: int, term: int) -> bool:
        at = index - self._start - 1
        return at < 0 or (at < len(self._terms) and self._terms[at] == term)


class GuardedLog:
    """`on_append` gets the entries before they are written."""

    def __init__(
        self, log: LogStore, guard: Guard, durable: DurableLog, on_append: Callable[[Sequence[Entry]], None]
    ) -> None:
        self._log = log
        self._on_append = on_append
        self._guard = guard
        self._durable = durable

    def load(self) -> LogContents:
        contents = self._log.load()
        self._durable.load(contents)
        return contents

    def append(self, entries: Sequence[Entry], hard_state: HardState | None) -> None:
        guard = self._guard
        guard.passing("log.before")
        self._on_append(entries)
        if guard.due("log.torn"):
            kept = entries[: len(entries) // 2]
            if hard_state is not None and entries:
                hard_state = hard_state._replace(commit=min(hard_state.commit, entries[len(kept)].index - 1))
            self._log.append(kept, hard_state)
            guard.die("log.torn")
        if guard.failing == "fsync" and len(entries) % 2:
            self._log.append(entries, hard_state)  # the data may be written despite the error
        guard.check_write()
        self._log.append(entries, hard_state)
        self._durable.append(entries)
        if hard_state is not None:
            self._durable.commit = hard_state.commit
        guard.passing("log.after")

    def compact(self, index: int, term: int) -> None:
        self._log.compact(index, term)
        self._durable.begin(index)
        self._guard.passing("compact.after")

    def reset(self, index: int, term: int, hard_state: HardState) -> None:
        self._log.reset(index, term, hard_state)
        self._durable.reset(index)
        self._guard.passing("install.log")

    def close(self) -> None:
        """Does nothing: the disk's `crash` closes the stores."""


class GuardedState:
    """`on_commit` gets every batch before it is saved, and `on_install` the records of a snapshot once it is installed."""

    def __init__(
        self,
        state: StateStore,
        guard: Guard,
        on_commit: Callable[[WriteBatch], None],
        on_install: Callable[[Sequence[Revision]], None],
    ) -> None:
        self._on_install = on_install
        self._guard = guard
        self._state = state
        self._on_commit = on_commit
        # The read methods are the store's own, because a wrapper would only cost time.
        self.get = state.get
        self.scan = state.scan
        self.revision = state.revision
        self.revisions = state.revisions

    def read_revisions(self, positions: Sequence[tuple[int, int]]) -> Sequence[bytes | None]:
        """Simulated threads are events of the loop, so every store allows this."""
        found = read_revisions(self._state, positions)
        return [wire or self.revision(*position) for wire, position in zip(found, positions, strict=True)]

    def index_records(self, start: tuple[int, int], limit: int) -> list[Revision]:
        return [Revision(*each.fields()[:-1], b"") for each in index_records(self._state, start, limit)]

    def commit(self, batch: WriteBatch) -> None:
        self._guard.passing("state.before")
        self._guard.check_write()
        self._on_commit(batch)
        self._state.commit(batch)
        self._guard.passing("state.after")

    def sync(self) -> None:
        self._state.sync()
        self._guard.passing("state.synced")

    def size(self) -> StoreSize:
        return self._state.size()

    def snapshot(self) -> StateSnapshot:
        return self._state.snapshot()

    def install(self, buckets: Mapping[str, Iterable[tuple[bytes, bytes]]], revisions: Iterable[Revision]) -> None:
        self._guard.passing("install.before")
        self._guard.check_write()
        installed: list[Revision] = []
        self._state.install(buckets, _noted(revisions, installed))
        self._on_install(installed)
        self._guard.passing("install.state")

    def defragment(self) -> None:
        self._guard.passing("defragment")
        self._state.defragment()

    def reclaim(self) -> bool:
        self._guard.passing("defragment")
        return reclaim(self._state)

    def close(self) -> None:
        """Does nothing: the disk's `crash` closes the stores."""


def _noted(records: Iterable[Revision], noted: list[Revision]) -> Iterator[Revision]:
    for record in records:
        noted.append(record)
        yield record


_FAILED: Final = {
    "fsync": "the simulated disk: fsync failed; what was written since the last one may be lost",
    "error": "the simulated disk: Input/output error",
    "full": "the simulated disk: No space left on device",
}
