"""Reads the state of a lone member that is closed or has crashed. Opening a store may write, so this opens a copy.

A copy of a directory shares any state on a server, so such a state is copied too before the log is applied to it.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any

from trimaran.disk.datadir import read_format
from trimaran.disk.listing import matching
from trimaran.hooks.loader import Plugins
from trimaran.hooks.storage import LogContents, StateStore
from trimaran.mvcc.revision import Revision
from trimaran.node import NodeConfig
from trimaran.runtime.storage.checked_state import CheckedState
from trimaran.runtime.storage.stores import open_directory
from trimaran.runtime.storage.wrappers import open_wrappers
from trimaran_cli.salvage.files import copy_directory, locked
from trimaran_cli.salvage.report import SalvageError
from trimaran_cli.salvage.stores import open_scratch
from trimaran_support.temporary import temporary_folder
from trimaran_tools.restore import ReadState
from trimaran_tools.snapshot_file import Pairs, RestoreError
from trimaran_tools.stored_state import Replay, ReplayError, member_count


@contextmanager
def read_closed_store(
    source: Path, plugin_options: Mapping[str, Mapping[str, Any]], plugins: Plugins | None = None
) -> Iterator[ReadState]:
    """Read a closed store's state from a copy. Blocks. Raises RestoreError, StorageError, PluginError, OSError."""
    claimed, plugins = read_format(source), plugins or Plugins()
    with temporary_folder() as folder, ExitStack() as stack:
        config = NodeConfig(
            data_dir=folder / "data",
            storage=claimed.get("state", "sqlite"),
            log_storage=claimed.get("log", ""),
            wrappers=claimed["wrappers"].split(",") if "wrappers" in claimed else (),
            plugin_options=plugin_options,
        )
        try:
            with locked(source):
                copy_directory(source, config.data_dir, None)
            wrappers = open_wrappers(config, plugins)
            stores = stack.enter_context(closing(open_directory(config, plugins, wrappers)))
            state = stores.state
            if not any(any(matching(config.data_dir, each)) for each in plugins.storage(config.storage).state_files):
                state = stack.enter_context(closing(CheckedState(open_scratch(folder / "state", wrappers))))
                with closing(stores.state.snapshot()) as snapshot:
                    state.install({name: snapshot.scan(name) for name in snapshot.buckets()}, snapshot.revisions())
            _apply_log(stores.log.load(), state, source)
        except (SalvageError, ReplayError) as error:
            raise RestoreError(str(error)) from error

        def read() -> tuple[Pairs, Iterator[Revision]]:
            snapshot = stack.enter_context(closing(state.snapshot()))
            return {bucket: list(snapshot.scan(bucket)) for bucket in snapshot.buckets()}, snapshot.revisions()

        yield read


def _apply_log(log: LogContents, state: StateStore, source: Path) -> None:
    """Apply the rest of the log to the state, as a lone member would commit all of it at its next start."""
    replay = Replay(state)
    last_index = log.start_index + len(log.entries)
    if not member_count(state) or not log.start_index <= replay.applied_index <= last_index:
        raise RestoreError(f"the state or the log in {source} is incomplete: run `trimaran check` on it")
    for entry in log.entries[replay.applied_index - log.start_index :]:
        replay.apply(entry)
    replay.commit()
    if member_count(state) > 1:
        raise RestoreError(f"{source} is one member of a cluster, and may lack writes: use a snapshot of the cluster")
