"""The stores of a replica: its data directory, opened through the storage plugins, and the threads for their work."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple, NoReturn, Protocol, TypeVar, cast

from trimaran.disk.datadir import DataDir, open_data_dir
from trimaran.disk.listing import matching
from trimaran.disk.space import check_space_to_defragment
from trimaran.failures import reason_of
from trimaran.hooks.loader import PluginError, Plugins, make_options
from trimaran.hooks.log import Logger, QuietLog
from trimaran.hooks.storage import (
    LogContents,
    LogStore,
    StateSnapshot,
    StateStore,
    StorageCorruptError,
    StorageError,
    StorageOptions,
    StoragePlugin,
    StoreSize,
    read_revisions,
)
from trimaran.metrics.family import Collect
from trimaran.metrics.member import MemberMetrics
from trimaran.mvcc.values import UNLIMITED
from trimaran.platforms import require_posix
from trimaran.runtime.base.config import NodeConfig
from trimaran.runtime.base.jobs import StoreJobs
from trimaran.runtime.base.system import SYSTEM
from trimaran.runtime.base.worker import Arrivals, Worker
from trimaran.runtime.storage.checked_state import CheckedState
from trimaran.runtime.storage.saved_index import SavedIndex
from trimaran.runtime.storage.spool import IncomingFile, Spool, SpooledSnapshot, WriteSnapshot, write_dump
from trimaran.runtime.storage.wrappers import NO_WRAPPERS, Wrappers, open_wrappers

T = TypeVar("T")

LOG_ADVICE: Final = (
    "A log cannot be repaired: replace the member if the cluster has others, and otherwise restore a backup "
    "or run `trimaran salvage` (docs/disaster-recovery.md)"
)
#: The default value cache is the memory divided by this. The index, responses and the file cache need the rest.
_MEMORY_PARTS: Final = 4
_LOADED_BYTES_MAX = 64 * 1024 * 1024


def leftover_data(directory: Path | str, backend: str) -> str:
    """The error text for a new directory whose store has data, because its backend ignores the directory's ID."""
    return (
        f"{directory} is new, but the storage backend {backend!r} has leftover data outside that directory. Nothing was "
        f"overwritten. Choose another location in the options of storage.{backend}, or remove that data "
        "if nothing needs it (docs/disaster-recovery.md#state-on-a-server)"
    )


class StoreCollectors:
    """Opens stores, and keeps the metrics collectors of the latest log and state."""

    def __init__(self) -> None:
        self._added: dict[str, tuple[str, list[Collect]]] = {}

    def open(self, role: str, backend: str, opener: Callable[[StorageOptions], T], options: StorageOptions) -> T:
        self.forget(role)
        added: list[Collect] = []
        try:
            store = opener(replace(options, add_metrics=added.append))
        except (TypeError, AttributeError):
            str(options.directory_id)  # if it is damaged, this raises the real cause
            raise
        self._added[role] = backend, added
        return store

    def forget(self, role: str) -> None:
        self._added.pop(role, None)

    def all(self) -> list[tuple[str, Collect]]:
        """Each collector with its backend. May be called while another thread opens a store."""
        return [(backend, each) for backend, added in self._added.copy().values() for each in added]


@dataclass
class Stores(StoreJobs):
    """An open data directory. Log and state have a thread each, so an fsync of one never delays the other.

    A third thread writes and reads snapshots; otherwise commits would wait for gigabytes of them. A fourth reads
    evicted values, once there are any.
    `summary` names the plugins of log and state, for display.
    """

    log_worker: Worker
    state_worker: Worker
    snapshot_worker: Worker
    data_dir: DataDir | None = None
    summary: str = ""
    arrivals: Arrivals = field(default_factory=Arrivals)
    wrappers: Wrappers = NO_WRAPPERS
    openers: Openers | None = None
    #: The layer that verifies the state; None for a state in memory.
    checked: CheckedState | None = None
    #: None for a state in memory.
    saved_index: SavedIndex | None = None
    collectors: StoreCollectors = field(default_factory=StoreCollectors)
    _value_worker: Worker | None = field(default=None, init=False)

    @property
    def damage(self) -> Exception | None:
        """What any thread has found wrong with the state."""
        return None if self.checked is None else self.checked.damage

    def distrust(self, error: Exception) -> None:
        """Mark the state as damaged, so that no more snapshots are taken of it."""
        if self.checked is not None:
            self.checked.damage = self.checked.damage or error

    def loads_values(self, state_bytes: int) -> bool:
        """Whether a start loads the values. Those of a large state are cached when they are first read."""
        return state_bytes <= min(self.value_cache_bytes, _LOADED_BYTES_MAX)

    @property
    def reads_on_thread(self) -> bool:
        state = self.state.inner if isinstance(self.state, CheckedState) else self.state
        return hasattr(type(state), "read_revisions")

    async def drain(self) -> None:
        """Wait for the jobs that have been submitted. One of the state may lead to one for a snapshot."""
        for worker in (self.log_worker, self.state_worker, self.snapshot_worker, self._value_worker):
            if worker is not None:
                await worker.run(lambda: None)

    def reopen_log(self) -> LogContents:
        """Read the log from the disk again, as a start does. Blocks. Raises StorageError."""
        assert self.openers is not None
        self.collectors.forget("log")
        self.log.close()
        self.log = self.openers.log()
        return self.log.load()

    def reopen_state(self, dispose: Callable[[Sequence[Path]], None]) -> None:
        """Close the state, let `dispose` remove its files, and open it again. Blocks. Raises StorageError, OSError."""
        assert self.openers is not None
        state, self.state = self.state, _unopened(StorageError("the state store is being replaced"))
        self.collectors.forget("state")
        state.close()
        if self.data_dir is not None and self.openers.state_files:
            found = {file for pattern in self.openers.state_files for file in matching(self.data_dir.path, pattern)}
            dispose(sorted(found))
        self.state = self.openers.state()
        self.checked = self.state if isinstance(self.state, CheckedState) else None

    def read_records(
        self, positions: list[tuple[int, int]], done: Callable[[Sequence[bytes | None] | Exception], None]
    ) -> None:
        """Implements member.parts.value_reads.ReadRecords."""
        if self._value_worker is None:
            self._value_worker = SYSTEM.get().worker("values", "", self.arrivals)
        self._value_worker.submit(partial(read_revisions, self.state, positions), done)

    async def close(self) -> None:
        """Let current writes finish, then close both stores and release the directory, even after errors."""
        self.closing = True
        if self._value_worker is not None:
            await self._value_worker.close()
        await self.log_worker.close()
        await self.state_worker.close()
        await self.snapshot_worker.close()
        self.wrappers.close_files()
        OpenDirectory(self.log, self.state, self.data_dir, self.summary).close()


class Openers(NamedTuple):
    """The functions that open a directory's stores, with their wrappers. `state_files` is that of the state's plugin.

    `was_new`: the directory had no files of a member or a store when it was opened.
    """

    log: Callable[[], LogStore]
    state: Callable[[], StateStore]
    state_files: Sequence[str]
    is_log_durable: bool
    log_backend: str = ""
    state_backend: str = ""
    was_new: bool = False


class _Unopened:
    """Stands for a state store that is not open. Each of its methods raises the reason."""

    def __init__(self, error: Exception) -> None:
        self._error = error

    def __getattr__(self, name: str) -> NoReturn:
        raise self._error

    def close(self) -> None:
        """Nothing is open."""


def _unopened(error: Exception) -> CheckedState:
    state = CheckedState(cast("StateStore", _Unopened(error)))
    state.damage = error
    return state


class OpenDirectory(NamedTuple):
    """A locked data directory with its two stores, without threads. `summary` names their plugins."""

    log: LogStore
    state: StateStore
    data_dir: DataDir | None
    summary: str

    def close(self) -> None:
        """Close both stores and release the directory, even after errors."""
        with ExitStack() as stack:
            if self.data_dir is not None:
                stack.callback(self.data_dir.close)
            stack.callback(self.state.close)
            stack.callback(self.log.close)


def storage_plugins(config: NodeConfig, plugins: Plugins) -> tuple[StoragePlugin, StoragePlugin]:
    """The plugins of the state and of the log. Raises PluginError."""
    state_plugin = plugins.storage(config.storage)
    if state_plugin.open_state is None:
        raise PluginError(f"storage plugin {state_plugin.name!r} has only a log, no state: use it for --log-storage")
    log_plugin = plugins.storage(config.log_storage or state_plugin.default_log or state_plugin)
    if log_plugin.open_log is None:
        raise PluginError(f"storage plugin {log_plugin.name!r} has no log: choose another with --log-storage")
    return state_plugin, log_plugin


def open_directory(
    config: NodeConfig, plugins: Plugins, wrappers: Wrappers | None = None, *, to_serve: bool = False
) -> OpenDirectory:
    """Lock the data directory, or create it, and open its stores. Blocks. `wrappers` and `to_serve` are internal.

    Raises StorageError or PluginError; a refused directory is unchanged.
    """
    require_posix("a store in a directory")
    return _open(config, plugins, wrappers, QuietLog(), StoreCollectors(), to_serve=to_serve)[0]


def _open(
    config: NodeConfig,
    plugins: Plugins,
    wrappers: Wrappers | None,
    logger: Logger,
    collectors: StoreCollectors,
    *,
    to_serve: bool,
) -> tuple[OpenDirectory, Openers]:
    state_plugin, log_plugin = storage_plugins(config, plugins)
    state_options, log_options = storage_options(config, state_plugin), storage_options(config, log_plugin)
    wrappers = wrappers or open_wrappers(config, plugins)
    if wrappers.formats and log_plugin.on_disk and not state_plugin.on_disk:  # a wrapper may keep notes in the state
        raise PluginError(f"the wrapper {wrappers.formats[0]} cannot be used with a log on disk and a state in memory")
    on_disk = state_plugin.on_disk or log_plugin.on_disk
    data_dir = open_data_dir(config.data_dir, tighten=to_serve) if on_disk else None
    try:
        if data_dir is not None:
            data_dir.claim(log=log_plugin.name, state=state_plugin.name, wrappers=wrappers.formats)
        log_dir = config.data_dir if data_dir is None else data_dir.log_dir(config.wal_dir)
        try:
            directory_id = None if data_dir is None else data_dir.directory_id()
            is_new = data_dir is not None and data_dir.is_new()
        except OSError as error:
            raise StorageError(f"data directory {config.data_dir} cannot be read: {reason_of(error)}") from error
        own = StorageOptions(config.data_dir, state_options, directory_id, logger)
        openers = Openers(
            partial(_open_log, log_plugin, replace(own, data_dir=log_dir, options=log_options), wrappers, collectors),
            partial(_open_state, state_plugin, own, wrappers, collectors),
            state_plugin.state_files,
            log_plugin.on_disk,
            log_plugin.name,
            state_plugin.name,
            is_new,
        )
        try:
            state = openers.state()
        except StorageCorruptError as error:
            if not to_serve:
                raise
            state = _unopened(error)  # the member finds it at its first read, and may be repaired
        try:
            log = openers.log()
        except BaseException as failure:
            state.close()
            if to_serve and type(failure) is StorageCorruptError:
                raise StorageCorruptError(f"{failure}. {LOG_ADVICE}") from failure
            raise
    except BaseException:
        if data_dir is not None:
            data_dir.close()
        raise
    return OpenDirectory(log, state, data_dir, f"state: {state_plugin.name}, log: {log_plugin.name}"), openers


def _open_log(
    plugin: StoragePlugin, options: StorageOptions, wrappers: Wrappers, collectors: StoreCollectors
) -> LogStore:
    assert plugin.open_log is not None
    return wrappers.log(collectors.open("log", plugin.name, plugin.open_log, options), on_disk=plugin.on_disk)


def _open_state(
    plugin: StoragePlugin, options: StorageOptions, wrappers: Wrappers, collectors: StoreCollectors
) -> StateStore:
    assert plugin.open_state is not None
    state = wrappers.state(collectors.open("state", plugin.name, plugin.open_state, options), on_disk=plugin.on_disk)
    return CheckedState(state) if plugin.on_disk else state


def open_stores(config: NodeConfig, plugins: Plugins, log: Logger | None = None, *, to_serve: bool = False) -> Stores:
    """`open_directory`, plus the threads. Raises the same errors."""
    wrappers, collectors = open_wrappers(config, plugins, log), StoreCollectors()
    opened, openers = _open(config, plugins, wrappers, log or QuietLog(), collectors, to_serve=to_serve)
    arrivals, system = Arrivals(), SYSTEM.get()
    checked = opened.state if isinstance(opened.state, CheckedState) else None
    return Stores(
        opened.log,
        opened.state,
        system.worker("log", config.name, arrivals),
        system.worker("state", config.name, arrivals),
        system.worker("snapshot", config.name, arrivals),
        data_dir=opened.data_dir,
        summary=opened.summary,
        arrivals=arrivals,
        wrappers=wrappers,
        openers=openers,
        collectors=collectors,
        checked=checked,
        saved_index=None if checked is None else SavedIndex(config.data_dir, wrappers, log or QuietLog()),
        value_cache_bytes=value_cache_limit(config, plugins),
    )


def value_cache_limit(config: NodeConfig, plugins: Plugins) -> int:
    """The value cache's limit in bytes. Unlimited by default for an in-memory state, which holds all values anyway."""
    if config.value_cache_bytes:
        return UNLIMITED if config.value_cache_bytes < 0 else config.value_cache_bytes
    return SYSTEM.get().memory_bytes() // _MEMORY_PARTS if plugins.storage(config.storage).on_disk else UNLIMITED


def storage_options(config: NodeConfig, plugin: StoragePlugin) -> Any:
    return make_options(plugin, config.plugin_options.get(f"storage.{plugin.name}", {}))


class StoresOwner(Protocol):
    """The replica, as its store work sees it."""

    def flush_state(self) -> None:
        """Save everything applied so far. Jobs given to the state's worker after this call see it."""
        ...

    def in_turn(self, job: Callable[[], None]) -> None:
        """Run a job in the next turn of the loop. There, an error ends the replica, and responses are flushed."""
        ...

    def measured(self, size: StoreSize) -> None: ...

    @property
    def is_state_usable(self) -> bool:
        """Whether the state store has, or is about to have, the member's state."""
        ...

    @property
    def metrics(self) -> MemberMetrics: ...

    def stopwatch(self) -> float:
        """Seconds of any monotonic clock; callable from any thread."""
        ...


class StoreWork:
    """Long work on the state store, outside the loop."""

    def __init__(self, stores: Stores, files: Spool, turns: StoresOwner) -> None:
        self.files = files
        self.wrappers = files.wrappers
        self._stores = stores
        self._turns = turns
        #: What a Defragment request does. An engine that keeps the data elsewhere may replace it.
        self.defragment: Callable[[Callable[[Exception | None], None]], None] = self.defragment_state
        #: The number of snapshots that are being written to their files.
        self.spooling = 0

    def measure(self, done: Callable[[Exception | None], None]) -> None:
        """Save everything applied so far, and give the member the resulting size."""
        turns = self._turns

        def finished(result: StoreSize | Exception) -> None:
            if not isinstance(result, Exception):
                turns.measured(result)
            done(result if isinstance(result, Exception) else None)

        turns.flush_state()
        self._stores.state_worker.submit(
            self._stores.state.size, lambda result: turns.in_turn(partial(finished, result))
        )

    def defragment_state(self, done: Callable[[Exception | None], None]) -> None:
        state, turns = self._stores.state, self._turns
        metrics = turns.metrics

        def job() -> StoreSize:
            began = turns.stopwatch()
            if self.files.directory is not None and self.wrappers.formats:  # a wrapper may rewrite the whole state
                check_space_to_defragment(self.files.directory, state.size().in_use)
            state.defragment()
            metrics.defragment_s.observe(turns.stopwatch() - began)
            return state.size()

        def finished(result: StoreSize | Exception) -> None:
            metrics.defragmenting -= 1
            if isinstance(result, Exception):
                done(result)
            else:
                turns.measured(result)
                done(None)

        metrics.defragmenting += 1
        self._stores.state_worker.submit(job, lambda result: turns.in_turn(partial(finished, result)))

    async def check_installation(self, file: IncomingFile, growth_bytes: int) -> None:
        """See IncomingFile."""
        stores = self._stores
        await stores.state_worker.run(lambda: file.check_installation(stores.state, growth_bytes))

    def peer_snapshot(self, done: Callable[[SpooledSnapshot | Exception], None]) -> None:
        """A snapshot for another member, in trimaran's own format."""
        self.spool(write_dump, done)

    def open_snapshot(self, done: Callable[[StateSnapshot | Exception], None]) -> None:
        """A view of the state with everything applied so far. `done` is called between turns, and must close it."""

        def taken(result: StateSnapshot | Exception) -> None:
            if not (was_usable and self._turns.is_state_usable) and not isinstance(result, Exception):
                result.close()
                result = StorageError("a store of this member has failed")
            done(result)

        was_usable = self._turns.is_state_usable
        self._turns.flush_state()
        self._stores.state_worker.submit(self._stores.state.snapshot, taken)

    def spool(self, write: WriteSnapshot, done: Callable[[SpooledSnapshot | Exception], None]) -> None:
        """Write a snapshot with every write acknowledged before this call. Commits continue while it is written.

        It fails with NoSpaceError if the disk is too full.
        """
        stores, turns = self._stores, self._turns
        began = turns.stopwatch()
        try:
            expected_bytes = stores.state.size().in_use
        except StorageError as error:
            turns.in_turn(partial(done, error))
            return
        self.spooling += 1

        def finished(result: SpooledSnapshot | Exception) -> None:
            self.spooling -= 1
            turns.metrics.backend_snapshot_s.observe(turns.stopwatch() - began)
            if not isinstance(result, Exception):
                self.files.outgoing[result] = None
                if not turns.is_state_usable:
                    result.close(StorageError("the state of this member has failed"))
            turns.in_turn(partial(done, result))

        def taken(result: StateSnapshot | Exception) -> None:
            if isinstance(result, Exception):
                finished(result)
            elif stores.closing:
                result.close()
            else:
                spooled = SpooledSnapshot(self.files, stores, turns.in_turn)
                stores.snapshot_worker.submit(partial(spooled.write_blocking, result, write, expected_bytes), finished)

        self.open_snapshot(taken)
