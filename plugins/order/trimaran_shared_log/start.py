"""Starts a member over a shared log: from the log's snapshot, with nothing on this machine's disk.

Every start is that of a new member, with a new id. The first one saves the first snapshot: the state without entries.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from typing import TypeVar

import trio

from trimaran.hooks.loader import make_options
from trimaran.hooks.log import Logger
from trimaran.hooks.order import AwayError, OrderPlugin, Position, SharedLog, SharedLogError, SharedLogOptions
from trimaran.member.member import Member, MemberRandomness
from trimaran.order import ConfState, SnapshotMeta
from trimaran.runtime.config import NodeConfig
from trimaran.runtime.install import replace_state
from trimaran.runtime.jobs import StoreJobs
from trimaran.runtime.start import load_machine, settled
from trimaran.runtime.stores import Stores
from trimaran.runtime.worker import Worker
from trimaran.state.dump import dump
from trimaran_shared_log.core import SharedJobs, SharedOrder
from trimaran_shared_log.initial_state import FirstState
from trimaran_shared_log.responses import LogAnswers
from trimaran_shared_log.snapshot import LoadedSnapshot, load_snapshot

T = TypeVar("T")

#: Interval between attempts to reach the log, in seconds.
_AGAIN_S = 1.0


@asynccontextmanager
async def shared_member(
    config: NodeConfig,
    plugin: OrderPlugin,
    stores: Stores,
    random: MemberRandomness,
    nursery: trio.Nursery,
    log: Logger,
) -> AsyncIterator[Member]:
    """Waits until the log can be reached. Raises SharedLogError, PluginError."""
    names = ("append", "read", "wait", "load")
    answers = LogAnswers(stores.arrivals)
    nursery.start_soon(answers.run)
    workers = [Worker(f"trimaran-{work}-{config.name}", stores.arrivals) for work in names]
    shared: SharedLog | None = None
    order: SharedOrder | None = None
    try:
        assert plugin.open_shared_log is not None, "a consensus has a start of its own"
        options = SharedLogOptions(log, make_options(plugin, config.order_options))
        shared = await _reached(workers[0], partial(plugin.open_shared_log, options), log)
        loaded = await _reached(workers[3], partial(first_load, shared), log)
        await stores.state_worker.run(partial(install_snapshot, stores, loaded))
        own_id = random.getrandbits(63) | 1
        order = SharedOrder(own_id, shared, SharedJobs(*workers), loaded, config.member(), random, answers=answers)
        yield await _member(config, order, stores, random, log)
    finally:
        if order is not None:
            order.stop()
        if shared is not None:
            with trio.CancelScope(shield=True):
                await trio.to_thread.run_sync(shared.close)
        for worker in workers:
            await worker.close()


async def _reached(worker: Worker, job: Callable[[], T], log: Logger) -> T:
    """The job's result, once the log can be reached. Raises SharedLogError."""
    said = ""
    while True:
        try:
            return await worker.run(job)
        except AwayError as error:
            if str(error) != said:
                said = str(error)
                log.warning("order_not_reached", reason=said, next_step="it is tried again every second")
        await trio.sleep(_AGAIN_S)


async def _member(
    config: NodeConfig, order: SharedOrder, stores: Stores, random: MemberRandomness, log: Logger
) -> Member:
    machine = await load_machine(stores, log)
    if reason := machine.version.objection(machine.version.current):
        raise SharedLogError(f"the shared log is of a newer build: {reason}")
    cluster = machine.members.cluster_id
    log.info("started_from_snapshot", cluster_id=f"{cluster:x}", member_id=f"{order.id:x}", index=order.end.index)
    return await settled(Member(config.member(), order, machine, random=random, now=trio.current_time()), stores)


def first_load(shared: SharedLog) -> LoadedSnapshot:
    """The log's snapshot; a new log gets one first. Several members may do this at the same time. Blocks."""
    loaded = load_snapshot(shared)
    if loaded is None:
        shared.save(Position(0, 0, 0), dump(FirstState(shared.cluster_id)))
        loaded = load_snapshot(shared)
    assert loaded is not None, "a saved snapshot stays until there is a newer one"
    return loaded


def install_snapshot(stores: StoreJobs, loaded: LoadedSnapshot) -> None:
    position = loaded.position
    try:
        replace_state(stores, SnapshotMeta(position.index, position.term, ConfState()), loaded.file)
    finally:
        loaded.close()
