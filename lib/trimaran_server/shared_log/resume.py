"""Decides whether a starting member may continue from its state cache, and stops a running one whose cache is gone.

Invariant: the member acts on a cached state only if the log has the history that the state applied.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

from trimaran.hooks.log import Logger
from trimaran.hooks.order import SharedLogError, View
from trimaran.hooks.storage import StorageError
from trimaran.member.base.condition import Use
from trimaran.runtime.cluster.damage import REPAIR_ADVICE
from trimaran.runtime.cluster.engine import EngineOwner
from trimaran.runtime.cluster.recovery import DAMAGE
from trimaran.runtime.cluster.start import load_machine
from trimaran.runtime.storage.stores import Stores
from trimaran.state.machine import Machine
from trimaran_server.shared_log.cache import StateCache
from trimaran_server.shared_log.progress import Progress, objection

_CHECK_S: Final = 1.0


class UnusableCacheError(Exception):
    """The cache cannot be continued. Its `__cause__` says why."""


async def resume(
    cache: StateCache,
    stores: Stores,
    cluster_id: int,
    read: Callable[[int], Awaitable[View]],
    first_index: int,
    log: Logger,
) -> tuple[Machine, Progress] | None:
    """The cached state; None if the cache is empty.

    Raises UnusableCacheError unless it belongs to this log at `first_index` or later, and SharedLogError from `read`.
    """
    try:
        progress = await stores.state_worker.run(cache.open)
        if progress is None:
            return None
        position = progress.position
        if position.index < first_index:
            raise StorageError(f"the log's snapshot is newer than entry {position.index}")
        await _check_history(progress, read)
        machine = await load_machine(stores, log, may_skip_records=True)
        _check_machine(machine, progress, cluster_id)
    except SharedLogError:  # not a fault of the cache
        raise
    except Exception as error:  # damaged files can cause any error, and the snapshot is always a safe fallback
        raise UnusableCacheError from error
    return machine, progress


def report_discarded(cache: StateCache, error: BaseException, log: Logger) -> None:
    log.warning("state_cache_discarded", path=str(cache.path), reason=str(error) or repr(error))
    cache.was_damaged = isinstance(error, DAMAGE)
    if cache.was_damaged:
        log.error("state_damaged", reason=str(error), next_step=REPAIR_ADVICE)


async def _check_history(progress: Progress, read: Callable[[int], Awaitable[View]]) -> None:
    """Raise StorageError unless the log has the cache's last batch, and each earlier one that it has not trimmed."""
    view = await read(progress.position.index)
    if reason := objection(view, progress.position):
        raise StorageError(reason)
    viewed_index = 0
    for position in [each for each in progress.earlier if each.index >= max(1, view.trimmed)]:
        if position.index > viewed_index:
            view = await read(position.index)
        if reason := objection(view, position):
            raise StorageError(reason)
        viewed_index = view.batches[-1].last


def _check_machine(machine: Machine, progress: Progress, cluster_id: int) -> None:
    index, term, _ = progress.position
    if machine.members.cluster_id != cluster_id:
        raise StorageError(f"it belongs to cluster {machine.members.cluster_id:x}, not to {cluster_id:x}")
    if (machine.applied_index, machine.applied_term) != (index, term):
        raise StorageError(f"it has the state as of entry {machine.applied_index}, not {index}")
    if reason := machine.version.objection(machine.version.current):
        raise StorageError(reason)


def monitor(cache: StateCache, node: EngineOwner) -> None:
    """Check the cache periodically while the member runs. Open files deleted between checks still read correctly."""

    def check() -> None:
        if node.member.stopped is not None:
            return
        node.member.timers.call_after(_CHECK_S, check)
        if not node.member.allows(Use.STATE):  # a repair replaces the cache
            return
        try:
            cache.check()
        except StorageError as error:
            node.store_failed("state", error)
        except OSError as error:  # such as too many open files, which is not a fault of the cache
            node.member.host.warn("disk_not_checked", error=str(error))

    node.member.timers.call_after(_CHECK_S, check)
