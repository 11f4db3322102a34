"""What a start needs to know about damage and unfinished repairs. The part `repair` (engine.py) carries them out."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from trimaran.hooks.storage import (
    LogContents,
    StorageCorruptError,
    StorageForeignError,
)
from trimaran.runtime.cluster.engine import Resources
from trimaran.runtime.storage.repair_files import (
    unfinished_repair,
    unmark_repairing,
)
from trimaran.runtime.storage.stores import Stores

LOG_ADVICE: Final = (
    "A log cannot be repaired: replace the member if the cluster has others, and otherwise restore a backup "
    "(docs/disaster-recovery.md)"
)


async def read_log(stores: Stores, read: Callable[[], LogContents]) -> LogContents:
    """Run `read` on the log's thread, and add the next step to an error about damage."""
    try:
        return await stores.log_worker.run(read)
    except StorageForeignError:
        raise
    except StorageCorruptError as error:
        raise StorageCorruptError(f"{error}. {LOG_ADVICE}") from error


async def load_log(resources: Resources) -> LogContents:
    """A wrapper may keep in the state what it needs to read the log, so damage there may be the cause of an error."""
    stores = resources.stores
    try:
        return await read_log(stores, stores.log.load)
    except StorageForeignError as error:
        if damage := stores.damage or interrupted_repair(resources):
            raise StorageForeignError(f"{damage}; a repair needs the log, but {error}") from error
        raise


def interrupted_repair(resources: Resources) -> str | None:
    """Its reason. An operator who forces a new cluster wants the data that is there."""
    config = resources.config
    if resources.stores.data_dir is None or config.force_new_cluster:
        return None
    return unfinished_repair(config.data_dir)


async def end_repair(stores: Stores) -> None:
    if stores.data_dir is not None and unfinished_repair(stores.data_dir.path) is not None:
        await stores.state_worker.run(partial(unmark_repairing, stores.data_dir.path))
