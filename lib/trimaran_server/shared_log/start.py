"""Starts a member over a shared log: from its state cache if it has a valid one, otherwise from the log's snapshot.

Every start creates a new member, with a new ID. The first one saves the first snapshot: the state without entries.
Invariant: a start creates or deletes a cache only after it has loaded the snapshot. So a cache proves that there was
a store, and it survives any start that finds none: it may be the last copy.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TypeVar

import trio

from trimaran.disk.datadir import is_used
from trimaran.file_status import seems
from trimaran.hooks.loader import Plugins, make_options
from trimaran.hooks.log import Logger
from trimaran.hooks.order import AwayError, Position, SharedLog, SharedLogError, SharedLogOptions, TimedLog, View
from trimaran.hooks.storage import StorageError
from trimaran.member.base.log_clock import LogClock
from trimaran.member.base.steps import Steps, run
from trimaran.member.member import Member
from trimaran.member.waits import later
from trimaran.metrics.family import Family, counter, histogram
from trimaran.order import ConfState, SnapshotMeta
from trimaran.runtime.base.config import NEW, ConfigError, NodeConfig
from trimaran.runtime.base.host import TrioHost
from trimaran.runtime.base.jobs import StoreJobs
from trimaran.runtime.base.system import SYSTEM
from trimaran.runtime.base.worker import Worker
from trimaran.runtime.cluster.engine import EngineOwner
from trimaran.runtime.cluster.repair_policy import Repairs
from trimaran.runtime.cluster.resources import Resources
from trimaran.runtime.cluster.start import load_machine, start_member
from trimaran.runtime.storage.install import replace_state
from trimaran.runtime.storage.stores import Stores, StoreWork, value_cache_limit
from trimaran.runtime.storage.wrappers import Wrappers
from trimaran.state.dump import MAGIC, dump
from trimaran.state.machine import Machine
from trimaran_server.shared_log.cache import StateCache
from trimaran_server.shared_log.cache_directory import HOST_CACHE, has_cache
from trimaran_server.shared_log.core import ATTEND_S, SharedJobs, SharedOrder
from trimaran_server.shared_log.exchange import SharedExchange
from trimaran_server.shared_log.initial_state import FirstState
from trimaran_server.shared_log.progress import Progress
from trimaran_server.shared_log.replication import RemoteLog
from trimaran_server.shared_log.responses import SocketPoller
from trimaran_server.shared_log.resume import UnusableCacheError, monitor, report_discarded, resume
from trimaran_server.shared_log.snapshot import LoadedSnapshot, load_snapshot

T = TypeVar("T")

#: Interval between attempts to reach the log, in seconds.
_AGAIN_S = 1.0
#: Interval between readings of the log's clock, in seconds.
_CLOCK_S = 10.0


class SharedLogEngine:
    """Implements trimaran.runtime.cluster.engine.Engine. The kernel finds it by its entry point."""

    stores_data = False
    stall_advice = "`order_not_reached` names the cause"
    #: The configuration with its own --storage, which the state cache uses.
    _given: NodeConfig
    _cache: StateCache | None = None

    def configure(self, config: NodeConfig, plugins: Plugins, log: Logger) -> NodeConfig:  # noqa: ARG002
        if seems(is_used, config.data_dir):
            log.warning("data_dir_unused", path=str(config.data_dir), next_step="`trimaran migrate` copies its keys")
        if config.state_cache_dir is not None:  # an embedding program may change its working directory
            config = replace(config, state_cache_dir=Path(config.state_cache_dir).absolute())
        # A member attends at a tick, and the log counts it as dead after a few seconds, whatever its settings.
        config = replace(config, heartbeat_interval_s=min(config.heartbeat_interval_s, ATTEND_S))
        self._given = config
        return replace(
            config, storage="memory", log_storage="", listen_peer_urls=(), initial_cluster="", initial_cluster_state=NEW
        )

    @asynccontextmanager
    async def start(self, resources: Resources, nursery: trio.Nursery) -> AsyncIterator[Member]:
        """Waits until the log can be reached. Raises SharedLogError, PluginError, StorageError."""
        config, plugin, stores, random = resources.config, resources.order, resources.stores, resources.random
        log, self._repairs = resources.host.log, Repairs(resources)
        if config.state_cache_dir is not None:
            self._cache = StateCache(config.state_cache_dir, self._given, resources.plugins, stores, log)
            stores.value_cache_bytes = value_cache_limit(self._given, resources.plugins)
        poller = SocketPoller(stores.arrivals)
        nursery.start_soon(poller.run)
        names = ("append", "read", "wait", "load")
        workers = [SYSTEM.get().worker(work, config.name, stores.arrivals) for work in names]
        opened: list[SharedLog] = []
        order: SharedOrder | None = None
        try:
            open_log, wrappers = plugin.open_shared_log, stores.wrappers
            assert open_log is not None, "a consensus has its own engine"
            options = SharedLogOptions(log, make_options(plugin, config.order_options))

            def open_wrapped() -> SharedLog:
                unwrapped = open_log(options)
                opened.append(wrappers.shared_log(unwrapped))
                return unwrapped

            unwrapped = await _reached(workers[0], open_wrapped, log)
            [shared] = opened
            machine, start, event = await _first_state(resources, shared, unwrapped, workers[3], self._cache)
            if isinstance(unwrapped, TimedLog):
                resources.host.log_clock = await self._start_clock(unwrapped, workers[1], resources.host)
            own_id = random.getrandbits(63) | 1
            order = SharedOrder(
                own_id,
                shared,
                SharedJobs(*workers),
                start,
                config.member(),
                random,
                poller=poller,
                wrappers=wrappers,
                spool_dir=config.state_cache_dir,
            )
            self._order = order
            if self._cache is not None:
                order.on_progress = self._cache.applied
            log.info(
                event, cluster_id=f"{machine.members.cluster_id:x}", member_id=f"{own_id:x}", index=order.end.index
            )
            member = await start_member(resources, order, machine, RemoteLog())
            if self._cache is not None and self._cache.was_damaged:
                member.metrics.repairs += 1
                log.info("repair_finished", index=machine.applied_index)
            if resources.host.log_clock is not None:
                run(_follow_clock(member, resources.host.log_clock))
            del machine  # a snapshot may replace it, and must be able to free it
            yield member
        finally:
            if order is not None:
                order.stop()
            await _close(opened, workers)

    async def _start_clock(self, timed: TimedLog, worker: Worker, host: TrioHost) -> LogClock:
        def first_reading() -> tuple[float, float, float]:
            return host.boot_time(), host.unix_time(), timed.clock()

        def answered(done: Callable[[float | None], None], result: float | Exception) -> None:
            if isinstance(result, Exception):
                self._order.call_failed(result)
                done(None)
            else:
                done(result)

        reading = await _reached(worker, first_reading, host.log)
        return LogClock(host.boot_time, *reading, lambda done: worker.submit(timed.clock, partial(answered, done)))

    def connect(self, node: EngineOwner, _resources: Resources, store_work: StoreWork) -> SharedExchange:
        self._exchange = SharedExchange(node, self._order, store_work, self._cache)
        if self._cache is not None:
            monitor(self._cache, node)
        return self._exchange

    async def repair(self, node: EngineOwner, resources: Resources, reason: str) -> None:
        """Empty the cache and load the log's snapshot. That is enough, because the log has everything."""
        stores, order = resources.stores, self._order
        order.leave(lambda: None)
        await self._repairs.admit(reason)
        await node.recovery.drain()
        await stores.drain()
        while order.is_saving:  # noqa: ASYNC110 - once per repair; the snapshot is read from the cache
            await trio.sleep(resources.config.heartbeat_interval_s)
        if self._cache is not None:
            await stores.state_worker.run(partial(self._cache.create, resources.random.getrandbits(64)))
        node.member.replace_order(order)
        order.reload()
        node.recovery.resume()

    def metrics(self) -> Iterator[Family]:
        yield histogram(
            "trimaran_shared_log_append_seconds",
            "Duration of a successful write to the shared log, including idle probes, in seconds.",
            self._order.append_durations_s,
        )
        yield counter(
            "trimaran_shared_log_failures_total",
            "Number of calls to the shared log that failed.",
            self._exchange.failed_calls,
        )


async def _close(opened: list[SharedLog], workers: list[Worker]) -> None:
    """Close the log first, which ends the workers' calls. If the start was cancelled, `workers[0]` may still open it."""
    closer = SYSTEM.get().worker("close")
    try:
        if not opened:
            await workers[0].close()
        with trio.CancelScope(shield=True):
            for shared in opened:
                await closer.run(shared.close)
    finally:
        for worker in (closer, *workers):
            await worker.close()


async def _reached(worker: Worker, job: Callable[[], T], log: Logger) -> T:
    """The job's result, once the log can be reached. Raises SharedLogError."""
    logged = ""
    while True:
        try:
            result = await worker.run(job)
        except AwayError as error:
            if str(error) != logged:
                logged = str(error)
                log.warning("order_not_reached", reason=logged, next_step="the member retries every second")
        else:
            if logged:
                log.info("order_reached")
            return result
        await trio.sleep(_AGAIN_S)


def _follow_clock(member: Member, clock: LogClock) -> Steps:
    while member.stopped is None:
        yield later(member, _CLOCK_S)
        yield clock.refresh


async def _first_state(
    resources: Resources, shared: SharedLog, unwrapped: SharedLog, worker: Worker, cache: StateCache | None
) -> tuple[Machine, Progress, str]:
    """The state to start with, its position in the log, and the event to log. `worker` calls the log."""
    stores, log = resources.stores, resources.host.log
    job = partial(first_load, shared, stores.wrappers, resources.config, log)
    # A wrapper must see the snapshot and all later entries: that is how `encrypted` learns which keys the log needs.
    loaded = await _reached(worker, job, log) if stores.wrappers.formats else None
    objection: BaseException | None = None
    if cache is not None:

        async def read(after: int) -> View:
            """Read the positions from the unwrapped log. A wrapper would decrypt old entries, whose key may be retired."""
            return await _reached(worker, partial(unwrapped.read, after), log)

        first_index = 0 if loaded is None else loaded.position.index
        try:
            if resumed := await resume(cache, stores, shared.cluster_id, read, first_index, log):
                if loaded is not None:
                    loaded.close()
                return *resumed, "started_from_cache"
        except UnusableCacheError as error:
            objection = error.__cause__
    loaded = loaded or await _reached(worker, job, log)
    if cache is not None:
        if objection is not None:
            report_discarded(cache, objection, log)
        try:
            await stores.state_worker.run(partial(cache.create, resources.random.getrandbits(64)))
        except StorageError:
            loaded.close()
            raise
        cache.installing = loaded.progress
    await stores.state_worker.run(partial(install_snapshot, stores, loaded))
    return await _installed_machine(stores, log), loaded.progress, "started_from_snapshot"


async def _installed_machine(stores: Stores, log: Logger) -> Machine:
    machine = await load_machine(stores, log)
    if reason := machine.version.objection(machine.version.current):
        raise SharedLogError(f"the shared log was written by a newer build: {reason}")
    return machine


def _require_no_other_store(config: NodeConfig) -> None:
    """Raises ConfigError if there is evidence that the store is not new. Blocks."""
    # The host's cache counts even if this member does not use it.
    places = [each for each in (config.state_cache_dir, config.data_dir / HOST_CACHE) if each is not None]
    try:
        has_own_store = is_used(config.data_dir)
        caches = [str(each) for each in dict.fromkeys(places) if has_cache(each)]
    except OSError as error:
        raise ConfigError(
            f"no store is created in the shared log, because its directories cannot be checked: {error}"
        ) from error
    if has_own_store:
        raise ConfigError(
            f"no store is created in the shared log, because the data-dir {config.data_dir} has one: copy it with "
            "`trimaran snapshot restore` (docs/growing.md#move-to-postgresql), or choose another data-dir"
        )
    if caches:
        raise ConfigError(
            f"the database has no store, but {caches[0]} has the cache of one, which may be its last copy: correct the "
            "dsn or schema, or restore the store there first. For a new, empty store, such as after dropping the schema, "
            f"delete {' and '.join(caches)}"
        )
    if config.before_creation is not None:
        config.before_creation()


def _create(shared: SharedLog, config: NodeConfig, log: Logger) -> None:
    """Save the first snapshot, unless there is evidence of another store. Blocks. Raises ConfigError."""
    _require_no_other_store(config)
    is_created = shared.save(Position(0, 0, 0), dump(FirstState(shared.cluster_id)))
    # An operator starts a server explicitly. A program's member may start with any worker, before its data has been restored.
    if is_created and config.is_embedded:
        log.warning(
            "started_empty",
            reason="the database had no store, so this member has created an empty one",
            next_step="if you are moving a store here, stop the program, and restore its snapshot into another schema",
        )


def first_load(shared: SharedLog, wrappers: Wrappers, config: NodeConfig, log: Logger) -> LoadedSnapshot:
    """The log's snapshot; a new log gets one first. Several members may do this at the same time. Blocks."""
    loaded = load_snapshot(shared, wrappers, config.state_cache_dir)
    if loaded is None:
        refusal: ConfigError | None = None
        if shared.read(0).term == 0:  # otherwise it is reserved for a restore, or another member was faster
            try:
                _create(shared, config, log)
            except ConfigError as error:
                refusal = error
        # If another member was faster, the cache or the backup that caused the refusal may be its own.
        loaded = load_snapshot(shared, wrappers, config.state_cache_dir)
        if loaded is None and refusal is not None:
            raise refusal
    if loaded is None:
        raise SharedLogError(
            "a restore into the shared log has not finished: wait for it, or repeat it. For an empty cluster, choose "
            "another location, such as another schema"
        )
    if loaded.file.read(len(MAGIC)) != MAGIC:
        loaded.close()
        raise SharedLogError(
            "the shared log's snapshot has an unknown format: if the cluster is encrypted or uses another wrapper, "
            "start this member with the same --wrappers"
        )
    loaded.file.seek(0)
    return loaded


def install_snapshot(stores: StoreJobs, loaded: LoadedSnapshot) -> None:
    position = loaded.position
    try:
        replace_state(stores, SnapshotMeta(position.index, position.term, ConfState()), loaded.file)
    finally:
        loaded.close()
