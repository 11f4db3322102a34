"""The storage plugin interface.

Start with `StoragePlugin`, which has an example, or with `trimaran plugin new storage NAME`.

It has two parts over one data directory, provided by one plugin or by two:

* a **log** stores the Raft log: durable on return, replayed after a crash;
* a **state** store keeps the result of the log: atomic batches, each with its applied index.

Threads. A store is opened on one thread and used on others. Every method may block. The runtime calls the writing
methods (`append`, `compact`, `commit`, `defragment`, `install`, `close`) of a store one at a time, on one dedicated
thread; short appends to a log may also run on the loop's thread while the disk is fast. The short reads of a state
store (`get`, `scan`, `revision`, `revisions`, `size`) are called on the loop's thread, possibly during a write. They
must see the result of some number of whole batches, never part of a batch.

A store on a server keeps a second process out by a lock there, and raises `StorageLockedError` while another one has it.
The kernel only locks the data directory.

Opening. The directory may still be refused because of its other store. So a state creates no file until the first write
or `sync`, although opening an existing one may run its library's recovery. A log and the built-in states promise more:
opening a store, `load`, the short reads and `close` leave every file and name unchanged, even after a crash. The first
call that writes creates missing files and migrates old ones; at a start, this is `sync`.

Errors. A method that cannot do its work raises `StorageError`. If a write raises it, the member stops, and calls only
`close` afterwards (a failed fsync must not be retried, because the kernel has marked the pages as clean).
StorageCorruptError from the state makes the member repair itself: it closes both stores and opens them again. The kernel
verifies what it reads from a state, with checksums in the bucket "checksums". A log must verify itself.
Source: docs/design.md, "Order and durability".
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple, Protocol, cast, runtime_checkable

from trimaran.failures import StartupError
from trimaran.hooks.log import Logger, QuietLog
from trimaran.metrics.family import Family
from trimaran.mvcc.batch import WriteBatch
from trimaran.mvcc.revision import Revision
from trimaran.order import Entry, HardState

#: Version of this interface. A plugin declares the version it was written for; any other is refused when it is loaded.
STORAGE_API_VERSION = 1


class StorageError(StartupError):
    """A store could not do its work. The text names the path, the problem and the next step."""


class StorageLockedError(StorageError):
    """Another process has locked the data directory."""


class StorageForeignError(StorageError):
    """The data directory has data that this plugin did not write, or that a newer version wrote.

    Nothing was changed.
    """


class StorageCorruptError(StorageError):
    """Stored data has a wrong checksum or violates an invariant. The text names the place. Nothing was changed."""


class StorageUnrecognizedError(StorageForeignError, StorageCorruptError):
    """Data is not in this plugin's format at all: it is either another program's, or damaged."""


class LogContents(NamedTuple):
    """The contents of a log when it is opened.

    `entries` are contiguous and start at `start_index + 1`. `start_index` and `start_term` are those of the last
    compacted entry (0, 0 for a log that was never compacted).
    """

    hard_state: HardState
    start_index: int
    start_term: int
    entries: list[Entry]


class LogStore(Protocol):
    """The Raft log of one member."""

    def load(self) -> LogContents:
        """Read everything. Called once, before any other method.

        An incomplete last record (a write interrupted by a crash) is dropped; an invalid record before valid ones is
        corruption. The result must be durable: data that a killed process may have left unsynced is written again,
        unchanged. Nothing that an earlier process has begun may arrive later: a store on a server waits for its lock
        first, which that process held until its last statement had ended. Raises StorageCorruptError with the place.
        """
        ...

    def append(self, entries: Sequence[Entry], hard_state: HardState | None) -> None:
        """Make entries and hard state durable in one step: on return both survive a power failure, or StorageError is
        raised.

        The entries are contiguous. If the first one's index is already in the log, the log is first truncated from that index
        on. Either argument may be missing (an empty sequence, None).
        Raises ValueError, with nothing changed, if this would leave a gap or write compacted entries.
        """
        ...

    def compact(self, index: int, term: int) -> None:
        """Drop entries up to and including `index`, whose term is `term`. They may stay on disk for a while.

        An index before the start has no effect; one past the log's end raises ValueError.
        """
        ...

    def reset(self, index: int, term: int, hard_state: HardState) -> None:
        """Drop every entry and restart after (index, term), because a snapshot replaces them. Durable on return."""
        ...

    def close(self) -> None:
        """Release all files without writing. May be called twice."""
        ...


def check_append(entries: Sequence[Entry], start: int, last: int) -> int:
    """For `LogStore.append` to a log with the entries (start, last]: the first new entry's index, or 0 if there is
    none.

    Raises ValueError for entries that `append` must refuse.
    """
    if not entries:
        return 0
    first = entries[0].index
    if not start < first <= last + 1:
        raise ValueError(f"append at index {first} to a log with entries ({start}, {last}]")
    for expected, entry in enumerate(entries, start=first):
        if entry.index != expected:
            raise ValueError(f"entry {entry.index} follows entry {expected - 1}")
    return first


class StoreSize(NamedTuple):
    """Sizes of a state store in bytes: all its files, and the part with live data.

    Both may be estimates. The quota limits `in_use`, so it must grow with commits. Dropped records may count until the
    next `defragment`, as in an LSM tree. The member reclaims space automatically only if `total` exceeds `in_use`.
    """

    total: int
    in_use: int


class StateSnapshot(Protocol):
    """A consistent, unchanging view of a state store after a committed batch. Used on one thread, then closed.

    It stays valid during later batches, an install and a defragmentation. If an open snapshot makes a store use more
    disk, the store may end it at a limit: then reading raises StorageError, and the reader must take a new one.
    """

    def buckets(self) -> Sequence[str]: ...

    def scan(self, bucket: str) -> Iterator[tuple[bytes, bytes]]:
        """Pairs of a bucket in ascending key order. Uses bounded memory."""
        ...

    def revisions(self) -> Iterator[Revision]:
        """Revision records by ascending (main, sub). Uses bounded memory."""
        ...

    def close(self) -> None: ...


class StateStore(Protocol):
    """The replicated state of one member: revision records, and named buckets with ordered pairs of bytes.

    Keys and values of buckets may be any bytes of any length, including empty. A backend that cannot store some of them
    directly must encode them.
    """

    def commit(self, batch: WriteBatch) -> None:
        """Apply the batch atomically.

        It need not be durable on return, but after a crash no batch may be there without all earlier ones.
        """
        ...

    def sync(self) -> None:
        """Make every committed batch durable, and the store ready for writes."""
        ...

    def get(self, bucket: str, key: bytes) -> bytes | None: ...

    def scan(self, bucket: str) -> Iterable[tuple[bytes, bytes]]:
        """Pairs of a bucket in ascending key order."""
        ...

    def revision(self, main: int, sub: int) -> bytes | None:
        """Wire bytes of the KeyValue at (main, sub); None if there is none (any more)."""
        ...

    def revisions(self, start: tuple[int, int], limit: int) -> list[Revision]:
        """Up to `limit` revision records with (main, sub) >= start, ascending. Fewer than `limit` means the end."""
        ...

    def size(self) -> StoreSize: ...

    def snapshot(self) -> StateSnapshot:
        """A view of everything committed so far. May be called during a write on another thread."""
        ...

    def install(self, buckets: Mapping[str, Iterable[tuple[bytes, bytes]]], revisions: Iterable[Revision]) -> None:
        """Replace the whole content, atomically and durably. After an error the old content remains.

        Exceptions of the iterables are raised unchanged.
        """
        ...

    def defragment(self) -> None:
        """Return unused space to the file system. The content does not change, even after a crash at any point."""
        ...

    def close(self) -> None:
        """Release all files. Snapshots are closed before."""
        ...


@runtime_checkable
class ReclaimingState(Protocol):
    """An optional part of a StateStore that can shrink without a defragmentation."""

    def reclaim(self) -> bool:
        """Return a small part of the unused space to the file system. True if there is more to do right away.

        This is a writing method, called about once a second while `size` shows unused space. It should take a few
        milliseconds. As in `defragment`, the content never changes, and an error does not stop the member: after a
        failed sync, the store must reject later writes itself.
        """
        ...


def reclaim(state: StateStore) -> bool:
    """Call the store's `reclaim`, if it has one."""
    return isinstance(state, ReclaimingState) and state.reclaim()


@runtime_checkable
class EstimatingState(Protocol):
    """An optional part of a StateStore whose files can be much larger than a snapshot of them."""

    def install_bytes(
        self, buckets: Mapping[str, Iterable[tuple[bytes, bytes]]], revisions: Iterable[Revision]
    ) -> int | None:
        """How much the files would grow at the peak of an `install` of this content; None if that is unknown.

        It is called like a writing method, and only if disk space is short. The content does not change.
        """
        ...


def install_bytes(
    state: StateStore, buckets: Mapping[str, Iterable[tuple[bytes, bytes]]], revisions: Iterable[Revision]
) -> int | None:
    """Call the store's `install_bytes`, if it has one."""
    return state.install_bytes(buckets, revisions) if isinstance(state, EstimatingState) else None


class LargeState(Protocol):
    """Optional parts of a StateStore, for states whose values do not fit in memory. A store may have either method.

    The kernel looks for them in the store's class, so that a wrapper's `__getattr__` does not forward them by accident.
    """

    def read_revisions(self, positions: Sequence[tuple[int, int]]) -> Sequence[bytes | None]:
        """Like `revision` for each (main, sub). The kernel calls `revision` for any result that is None.

        It is called on a thread of its own, during any other method but `close`, and should not hold up the short reads.
        Without it, evicted values are read on the loop's thread.
        """
        ...

    def index_records(self, start: tuple[int, int], limit: int) -> list[Revision]:
        """Like `revisions`, but `wire` may be empty. Without it, a member reads all values when it starts."""
        ...


def read_revisions(state: StateStore, positions: Sequence[tuple[int, int]]) -> Sequence[bytes | None]:
    """Call the store's `read_revisions`, if it has one."""
    if hasattr(type(state), "read_revisions"):
        return cast("LargeState", state).read_revisions(positions)
    return [None] * len(positions)


def index_records(state: StateStore, start: tuple[int, int], limit: int) -> list[Revision]:
    """Call the store's `index_records`, or else its `revisions`."""
    if hasattr(type(state), "index_records"):
        return cast("LargeState", state).index_records(start, limit)
    return state.revisions(start, limit)


@dataclass(frozen=True, slots=True)
class StorageOptions:
    """The kernel's settings for a storage plugin. `options` is the plugin's own table, validated by its dataclass.

    The directory is renamed when it is complete after a restore: a store on a server must not be found by its name.

    Attributes:
        directory_id: 32 lower-case hexadecimal digits that name this directory's data on a server. Log and state get the
            same. It is None for a directory from before release 0.7. If it is damaged, using it raises StorageError.
        add_metrics: adds counters and gauges to /metrics, until the store is opened again. The function that it is given
            runs on the loop's thread, possibly during a write.
    """

    data_dir: Path
    options: Any = None
    directory_id: str | None = field(default=None, compare=False)
    log: Logger = field(default=QuietLog(), compare=False, repr=False)
    add_metrics: Callable[[Callable[[], Iterable[Family]]], None] = field(
        default=lambda _collect: None, compare=False, repr=False
    )

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle without the logger and the metrics, which stay in the member's process."""
        return StorageOptions, (self.data_dir, self.options, self.directory_id)


@dataclass(frozen=True, slots=True)
class StoragePlugin:
    """What the hook `trimaran_storage` returns: the plugin's name, and the functions that open its stores.

    This one reports each opening, and otherwise uses the built-in `sqlite`:

    >>> from trimaran.hooks import hookimpl
    >>> from trimaran.hooks.loader import Plugins
    >>> from trimaran.hooks.storage import StorageOptions, StoragePlugin
    >>> def open_state(options):
    ...     print("opening the state")
    ...     return Plugins().storage("sqlite").open_state(StorageOptions(options.data_dir))
    >>> @hookimpl
    ... def trimaran_storage():
    ...     return StoragePlugin("mine", "SQLite, announced", None, open_state, default_log="segments")
    >>> trimaran.open_node_blocking(data_dir="data", storage=trimaran_storage()).close()
    opening the state

    For an ordered key-value library, `trimaran_support.ordered.ordered_storage` makes the declaration
    from four methods.

    Attributes:
        name: what `--storage` and `--log-storage` select. `summary` is its line in `trimaran plugins`.
        open_log, open_state: each takes StorageOptions, and returns a LogStore or a StateStore, or
            raises a StorageError. If the plugin provides only one of the two, the other is None.
        default_log: the storage plugin for the log if the configuration names none. By default, this
            plugin itself.
        on_disk: False for a plugin that keeps nothing when the process ends. A store on a server keeps
            its data: the data directory then has only the member's identity.
        options_type: a dataclass with the plugin's options, which arrive as `options.options`. By
            default, it has none.
        state_files: glob patterns for the state's files and folders in the data directory. A repair
            moves them away and opens an empty store. Without them, it calls `install` on the damaged
            one, which must therefore still open.
    """

    name: str
    summary: str
    open_log: Callable[[StorageOptions], LogStore] | None
    open_state: Callable[[StorageOptions], StateStore] | None
    default_log: str = ""
    on_disk: bool = True
    options_type: type | None = None
    api_version: int = field(default=STORAGE_API_VERSION)
    state_files: tuple[str, ...] = ()
