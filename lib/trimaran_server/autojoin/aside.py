"""Keeps the data of a member that --force-new-cluster has removed, because it may have writes that the cluster lacks."""

from __future__ import annotations

from contextlib import closing
from dataclasses import replace
from itertools import count
from pathlib import Path

from trimaran.disk.datadir import open_data_dir
from trimaran.file_status import exists
from trimaran.hooks.loader import Plugins
from trimaran.hooks.log import Logger
from trimaran.hooks.storage import StorageError, StorageForeignError
from trimaran.order import HardState
from trimaran.runtime.base.config import NodeConfig
from trimaran.runtime.storage.identity import Identity, is_forced_out, read_identity, write_identity
from trimaran.runtime.storage.stores import leftover_data, open_directory, storage_plugins
from trimaran.state import meta
from trimaran_support.swapping import ASIDE, beside, finish_swap


def set_aside(config: NodeConfig, plugins: Plugins, log: Logger) -> None:
    """Swap such a member's store for an empty one, which is only marked as removed. Blocks. Raises a StartupError."""
    data_dir = config.data_dir
    try:
        aside, identity = finish_swap(data_dir), read_identity(data_dir)
        if identity is not None and is_forced_out(data_dir):
            names = (f"removed-{identity.member:x}{f'-{n}' if n > 1 else ''}" for n in count(1))
            name = next(each for each in names if not exists(data_dir / ASIDE / each))  # a restore repeats IDs
            with open_data_dir(data_dir, tighten=False), beside(data_dir, name) as (new, wal_dir):
                _create(replace(config, data_dir=new, wal_dir=wal_dir), plugins, identity, data_dir)
            aside = finish_swap(data_dir)
    except OSError as error:
        raise StorageError(f"cannot move the data in {data_dir} aside: {error}") from error
    if aside is not None:
        log.warning(
            "old_data_set_aside",
            reason="another member was started with --force-new-cluster, so this one joins it under a new ID",
            next_step=f"its data is in {aside}, and may have later writes: check that before you delete it",
        )


def _create(config: NodeConfig, plugins: Plugins, identity: Identity, target: Path) -> None:
    """Create empty stores, marked as removed. Both are written to, so that the swap knows the names of their files."""
    state_plugin, log_plugin = storage_plugins(config, plugins)
    with closing(open_directory(config, plugins)) as opened:
        contents = opened.log.load()
        if any(True for _ in opened.state.scan(meta.BUCKET)):
            raise StorageForeignError(leftover_data(f"the next store in {target}", state_plugin.name))
        if contents.entries or contents.start_index:
            raise StorageForeignError(leftover_data(f"the next store in {target}", log_plugin.name))
        opened.log.reset(0, 0, HardState())
        opened.state.install({}, ())
        write_identity(config.data_dir, identity, removed=True)
