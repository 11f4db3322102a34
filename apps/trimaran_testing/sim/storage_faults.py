"""The layer between a member's disk and its wrappers: any call may fail, and a store may be malformed.

Unlike those of guard.py, these faults belong to the machine, so they also affect its next start.
Nothing here knows members, clusters or time.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Final, TypeVar

from trimaran.hooks.storage import (
    LogContents,
    LogStore,
    StateSnapshot,
    StateStore,
    StorageCorruptError,
    StorageError,
    StoreSize,
    index_records,
    read_revisions,
    reclaim,
)
from trimaran.mvcc.batch import WriteBatch
from trimaran.mvcc.revision import Revision
from trimaran.order import Entry, HardState

T = TypeVar("T")

#: The calls that are mostly made at a start.
STARTING_CALLS: Final = ("open_log", "open_state", "load", "get", "scan", "index_records")
#: The calls whose error only fails one operation. "snapshot.read" is any method of a snapshot, and each item of its iterators.
OPTIONAL_CALLS: Final = ("snapshot", "snapshot.read", "defragment", "reclaim")
CALLS: Final = (
    *STARTING_CALLS, *OPTIONAL_CALLS,
    "append", "compact", "reset", "commit", "sync", "install", "revision", "revisions", "read_revisions", "size",
)  # fmt: skip


class StorageFaults:
    """The faults of one machine. `on_error` gets the name of each call that fails with an I/O error.

    Attributes:
        is_log_malformed: `load` raises StorageCorruptError.
        is_state_malformed: so does opening the state, and every call of it.
    """

    def __init__(self, on_error: Callable[[str], None]) -> None:
        self.is_log_malformed = self.is_state_malformed = False
        self._on_error = on_error
        self._armed: dict[str, tuple[int, bool]] = {}

    def arm(self, call: str, passes: int, *, lasting: bool) -> None:
        """Fail the `passes`-th such call from now on, and if `lasting`, all later ones."""
        self._armed[call] = passes, lasting

    def disarm(self, call: str) -> None:
        self._armed.pop(call, None)

    def clear(self) -> None:
        """End the errors. A malformed store stays so."""
        self._armed.clear()

    def check(self, call: str) -> None:
        if call not in self._armed:
            return
        left, lasting = self._armed.pop(call)
        if left > 1 or lasting:
            self._armed[call] = left - 1, lasting
        if left <= 1:
            self._on_error(call)
            raise StorageError(f"the simulated disk: Input/output error in {call}")

    def check_state(self, call: str) -> None:
        self.check(call)
        if self.is_state_malformed:
            raise StorageCorruptError("the simulated disk: the state is malformed")


class FaultyLog:
    def __init__(self, log: LogStore, faults: StorageFaults) -> None:
        self._log = log
        self._faults = faults

    def load(self) -> LogContents:
        self._faults.check("load")
        if self._faults.is_log_malformed:
            raise StorageCorruptError("the simulated disk: a record of the log has a wrong checksum")
        return self._log.load()

    def append(self, entries: Sequence[Entry], hard_state: HardState | None) -> None:
        self._faults.check("append")
        self._log.append(entries, hard_state)

    def compact(self, index: int, term: int) -> None:
        self._faults.check("compact")
        self._log.compact(index, term)

    def reset(self, index: int, term: int, hard_state: HardState) -> None:
        self._faults.check("reset")
        self._log.reset(index, term, hard_state)

    def close(self) -> None:
        """Does nothing: the disk closes a store at a crash, or when it is opened again."""


class FaultyState:
    def __init__(self, state: StateStore, faults: StorageFaults) -> None:
        self._state = state
        self._check = faults.check_state

    def commit(self, batch: WriteBatch) -> None:
        self._check("commit")
        self._state.commit(batch)

    def sync(self) -> None:
        self._check("sync")
        self._state.sync()

    def get(self, bucket: str, key: bytes) -> bytes | None:
        self._check("get")
        return self._state.get(bucket, key)

    def scan(self, bucket: str) -> Iterable[tuple[bytes, bytes]]:
        self._check("scan")
        return self._state.scan(bucket)

    def revision(self, main: int, sub: int) -> bytes | None:
        self._check("revision")
        return self._state.revision(main, sub)

    def revisions(self, start: tuple[int, int], limit: int) -> list[Revision]:
        self._check("revisions")
        return self._state.revisions(start, limit)

    def read_revisions(self, positions: Sequence[tuple[int, int]]) -> Sequence[bytes | None]:
        self._check("read_revisions")
        return read_revisions(self._state, positions)

    def index_records(self, start: tuple[int, int], limit: int) -> list[Revision]:
        self._check("index_records")
        return index_records(self._state, start, limit)

    def size(self) -> StoreSize:
        self._check("size")
        return self._state.size()

    def snapshot(self) -> StateSnapshot:
        self._check("snapshot")
        return _FaultySnapshot(self._state.snapshot(), self._check)

    def install(self, buckets: Mapping[str, Iterable[tuple[bytes, bytes]]], revisions: Iterable[Revision]) -> None:
        self._check("install")
        self._state.install(buckets, revisions)

    def defragment(self) -> None:
        self._check("defragment")
        self._state.defragment()

    def reclaim(self) -> bool:
        self._check("reclaim")
        return reclaim(self._state)

    def close(self) -> None:
        """Does nothing: the disk closes a store at a crash, or when it is opened again."""


class _FaultySnapshot:
    def __init__(self, snapshot: StateSnapshot, check: Callable[[str], None]) -> None:
        self._snapshot = snapshot
        self._check = check

    def buckets(self) -> Sequence[str]:
        self._check("snapshot.read")
        return self._snapshot.buckets()

    def scan(self, bucket: str) -> Iterator[tuple[bytes, bytes]]:
        return map(self._checked, self._snapshot.scan(bucket))

    def revisions(self) -> Iterator[Revision]:
        return map(self._checked, self._snapshot.revisions())

    def _checked(self, item: T) -> T:
        self._check("snapshot.read")
        return item

    def close(self) -> None:
        self._snapshot.close()
