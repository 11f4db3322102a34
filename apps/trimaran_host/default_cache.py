"""Gives the host of a shared log's store a state cache, so that the history is not in its memory.

The program has not asked for the cache, so a disk that cannot hold it must not stop the store: the host then runs in
memory. Only a host gets one, because a cache has a lock, and nothing else ensures one member for each directory.
A cache is deleted only after the node has opened: until the log is known to have the store, it may be the last copy.
"""

from __future__ import annotations

import shutil
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, closing
from dataclasses import replace
from pathlib import Path
from typing import Final

from trimaran.file_status import exists
from trimaran.hooks.loader import Plugins
from trimaran.hooks.log import Logger
from trimaran.hooks.storage import StorageError
from trimaran.node import Node, NodeConfig, NodeError
from trimaran_server.shared_log.cache_directory import CacheDirectory

#: With less free space, the cache would soon fill the disk, and stop the host.
_FREE_BYTES_MIN: Final = 64 * 1024 * 1024

Open = Callable[[NodeConfig], AbstractAsyncContextManager[Node]]


@asynccontextmanager
async def open_with_cache(open_node: Open, config: NodeConfig, path: Path, log: Logger) -> AsyncIterator[Node]:
    """Open the node with a cache at `path` if it should have one, and can."""
    async with AsyncExitStack() as stack:
        if not _wants_cache(config):
            node = await stack.enter_async_context(open_node(config))
            if path != config.state_cache_dir:  # an earlier host may have left a copy of the data
                _delete(path, log)
        else:
            try:
                _check(path)
                node = await stack.enter_async_context(open_node(replace(config, state_cache_dir=path)))
            except (StorageError, NodeError, OSError) as error:
                node = await stack.enter_async_context(open_node(config))  # fails too if the cache was not the cause
                _delete(path, log)
                next_step = f"this host keeps the state in memory; the next one tries {path} again"
                log.warning("state_cache_skipped", reason=str(error), next_step=next_step)
        yield node


def _wants_cache(config: NodeConfig) -> bool:
    plugins = Plugins()
    if config.state_cache_dir is not None or plugins.order(config.order).open_shared_log is None:
        return False
    # A state on a server would be the same for the hosts of all machines.
    storage = plugins.storage(config.storage)
    return storage.on_disk and bool(storage.state_files)


def _check(path: Path) -> None:
    """Raises StorageError if a cache is likely to fail while the host runs; OSError."""
    with closing(CacheDirectory(path)) as directory:
        if directory.has_failed():
            raise StorageError("the cache failed while it was last used")
    if shutil.disk_usage(path).free < _FREE_BYTES_MIN:
        raise StorageError(f"the disk has less than {_FREE_BYTES_MIN >> 20} MiB free")


def _delete(path: Path, log: Logger) -> None:
    try:
        if not exists(path):
            return
        with closing(CacheDirectory(path)) as directory:
            directory.clear()
    except (StorageError, OSError) as problem:
        log.warning("state_cache_not_deleted", reason=str(problem))
