"""The state store of a member that has --state-cache-dir: a copy of the state on disk, which may be lost at any time.

The layers are this class, the kernel's checksums, the node's wrappers, and the storage plugin. Each batch is stored with the
member's progress, so the batches that survive a crash identify their position in the log. resume.py verifies that.
Invariants: no snapshot is taken from files that were deleted or replaced; a cache that has failed is not used again.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final, TypeVar

from trimaran.disk.datadir import open_data_dir
from trimaran.disk.presence import Presence
from trimaran.hooks.loader import Plugins
from trimaran.hooks.log import Logger
from trimaran.hooks.storage import (
    StateSnapshot,
    StateStore,
    StorageCorruptError,
    StorageError,
    StorageForeignError,
    StorageOptions,
    index_records,
    read_revisions,
)
from trimaran.hooks.wrapper import ForwardingSnapshot, ForwardingState
from trimaran.mvcc.batch import WriteBatch
from trimaran.mvcc.revision import Revision
from trimaran.runtime.base.config import ConfigError, NodeConfig
from trimaran.runtime.storage.checked_state import CheckedState
from trimaran.runtime.storage.saved_index import SavedIndex
from trimaran.runtime.storage.stores import Stores, leftover_data, storage_options
from trimaran.state import meta
from trimaran_server.shared_log.cache_directory import FAILED, CacheDirectory
from trimaran_server.shared_log.progress import Progress, decode_progress

T = TypeVar("T")

#: The bucket with this member's progress. It is not part of the replicated state, so snapshots omit it.
BUCKET: Final = "stateCache"
_KEY: Final = b"progress"
_DAMAGE: Final = (StorageCorruptError, StorageForeignError)


class StateCache(ForwardingState):
    """Takes the place of `stores.state`, and locks the directory. `open` or `create` must follow; both block.

    Raises StorageError if the directory is refused, ConfigError, PluginError.
    """

    def __init__(self, path: Path, config: NodeConfig, plugins: Plugins, stores: Stores, log: Logger) -> None:
        super().__init__(stores.state)
        self.path = path
        self._plugin = plugin = plugins.storage(config.storage)
        if plugin.open_state is None or not plugin.on_disk:
            raise ConfigError(f"--state-cache-dir needs a --storage that keeps its state on disk, not {plugin.name!r}")
        self._open_state, self._options = plugin.open_state, storage_options(config, plugin)
        self._wrappers = stores.wrappers
        self._stores = stores
        self._log = log
        try:
            self._directory = CacheDirectory(path)
        except OSError as error:
            raise StorageError(f"--state-cache-dir {path} cannot be used: {error.strerror or error}") from error
        self._opened = ExitStack()
        self._opened.callback(stores.state.close)
        # Appended to on the loop's thread, and consumed on the state's.
        self._applied: deque[Progress] = deque()
        #: The progress as of the snapshot that is installed next.
        self.installing: Progress | None = None
        #: Whether the start has discarded a damaged cache.
        self.was_damaged = False
        self._failure: StorageError | None = None
        stores.state = self

    # Opening.

    def open(self) -> Progress | None:
        """Open the cache in the directory; None if it is empty. Any exception means that the cache cannot be used."""
        store = self._directory.find_store()
        if store is None:
            return None
        if self._directory.has_failed():
            raise StorageError("it failed while it was last used")
        self._open(store)
        stored = self.get(BUCKET, _KEY)
        if stored is None:
            raise StorageError("it is incomplete")
        return decode_progress(stored)

    def create(self, number: int) -> None:
        """Replace the cache with an empty one. `number` is 64 random bits. Raises StorageError."""
        self._stores.collectors.forget("state")
        self._opened.close()
        try:
            self._open(self._directory.new_store(number))
        except OSError as error:
            raise StorageError(f"--state-cache-dir {self.path} cannot be used: {error.strerror or error}") from error

    def _open(self, store: Path) -> None:
        self._opened.close()
        self._store, self._failure = store, None
        data_dir = self._opened.enter_context(open_data_dir(store))
        data_dir.claim(log="shared", state=self._plugin.name, wrappers=self._wrappers.formats)
        options = StorageOptions(store, self._options, data_dir.directory_id(), self._log)
        is_new = data_dir.is_new()
        state = self._stores.collectors.open("state", self._plugin.name, self._open_state, options)
        try:
            if is_new and _has_other_data(state):
                raise StorageError(leftover_data(f"the state cache in {self.path}", self._plugin.name))
            state.sync()  # opens its files for writing, before anything is read from them
            self._presence = Presence(data_dir)
            self._presence.remember()
        except BaseException:
            state.close()
            raise
        self.inner = self._stores.checked = CheckedState(self._wrappers.state(state, on_disk=True), always=True)
        self._opened.callback(self.inner.close)
        self._stores.saved_index = SavedIndex(store, self._wrappers, self._log)

    def close(self) -> None:
        try:
            self._opened.close()
        finally:
            self._directory.close()

    # Failures.

    def check(self) -> None:
        """Raises StorageError if the member must stop; OSError if that cannot be determined."""
        try:
            self._presence.check()
        except StorageError as error:
            raise StorageError(f"the state cache in {self.path} was deleted; the next start rebuilds it") from error
        if self._failure is not None:
            raise self._explained(self._failure)

    def _explained(self, failure: StorageError) -> StorageError:
        if isinstance(failure, _DAMAGE):
            return StorageCorruptError(f"{failure}; no data is lost, and the state cache in {self.path} can be rebuilt")
        return StorageError(f"{failure}; no data is lost, and the next start rebuilds the state cache in {self.path}")

    def fail(self, error: StorageError) -> None:
        """Make `check` raise, and the next start discard the cache. May be called on any thread."""
        self._failure = self._failure or error
        try:
            (self._store / FAILED).touch()
        except OSError as problem:
            self._log.warning("state_cache_not_marked", error=str(problem), next_step=f"delete {self.path}")

    def _reading(self, read: Callable[..., T], *args: object) -> T:
        try:
            return read(*args)
        except _DAMAGE as error:
            self.fail(error)
            raise

    def _writing(self, write: Callable[..., None], *args: object) -> None:
        try:
            write(*args)
        except StorageError as error:
            self.fail(error)
            raise self._explained(error) from error

    # Writing.

    def applied(self, progress: Progress) -> None:
        """The member has applied more entries. Its next batch may end here."""
        self._applied.append(progress)

    def commit(self, batch: WriteBatch) -> None:
        applied = batch.pairs.get(meta.BUCKET, {}).get(meta.APPLIED_KEY)
        if applied is not None:
            index, _ = meta.decode_applied(applied)
            progress = None
            while self._applied and self._applied[0].position.index <= index:
                progress = self._applied.popleft()
            if progress is not None:  # otherwise the next start finds that the stored one does not match the state
                batch.put(BUCKET, _KEY, progress.encode())
        self._writing(self.inner.commit, batch)

    def install(self, buckets: Mapping[str, Iterable[tuple[bytes, bytes]]], revisions: Iterable[Revision]) -> None:
        assert self.installing is not None, "a snapshot's position is announced before it is installed"
        self._applied.clear()
        self._writing(self.inner.install, {**buckets, BUCKET: [(_KEY, self.installing.encode())]}, revisions)

    def defragment(self) -> None:
        self._reading(self.inner.defragment)

    # Reading.

    def revision(self, main: int, sub: int) -> bytes | None:
        return self._reading(self.inner.revision, main, sub)

    def revisions(self, start: tuple[int, int], limit: int) -> list[Revision]:
        return self._reading(self.inner.revisions, start, limit)

    def read_revisions(self, positions: Sequence[tuple[int, int]]) -> Sequence[bytes | None]:
        return self._reading(read_revisions, self.inner, positions)

    def index_records(self, start: tuple[int, int], limit: int) -> list[Revision]:
        return self._reading(index_records, self.inner, start, limit)

    def snapshot(self) -> StateSnapshot:
        """Take a snapshot, then check the cache's files, which the store may have reopened for it."""
        snapshot = self.inner.snapshot()
        try:
            self.check()
        except BaseException:
            snapshot.close()
            raise
        return _CacheSnapshot(snapshot, self.fail)


def _has_other_data(state: StateStore) -> bool:
    """Whether the store has a member's state, which must be kept, rather than an earlier cache left on a server."""
    with suppress(*_DAMAGE):
        return bool(list(state.scan(meta.BUCKET))) and not list(state.scan(BUCKET))
    return False


class _CacheSnapshot(ForwardingSnapshot):
    def __init__(self, inner: StateSnapshot, fail: Callable[[StorageError], None]) -> None:
        super().__init__(inner)
        self._fail = fail

    def buckets(self) -> Sequence[str]:
        return [bucket for bucket in self.inner.buckets() if bucket != BUCKET]

    def scan(self, bucket: str) -> Iterator[tuple[bytes, bytes]]:
        return self._reading(self.inner.scan(bucket))

    def revisions(self) -> Iterator[Revision]:
        return self._reading(self.inner.revisions())

    def _reading(self, items: Iterator[T]) -> Iterator[T]:
        try:
            yield from items
        except _DAMAGE as error:
            self._fail(error)
            raise
