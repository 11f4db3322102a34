"""An installed storage plugin as a member's disk.

A crash leaves what SIGKILL leaves: the folder in its present state, while the stores are still open. The folder is
copied, and the next start opens the copy, so that locks of this process do not interfere.
"""

from __future__ import annotations

import shutil
from collections.abc import Mapping
from pathlib import Path
from random import Random
from tempfile import mkdtemp
from typing import Any

from trimaran.disk.directory_id import new_directory_id
from trimaran.disk.listing import matching
from trimaran.file_status import is_dir
from trimaran.hooks.loader import PluginError, Plugins
from trimaran.hooks.storage import LogStore, StateStore, StorageOptions, StoragePlugin
from trimaran.runtime.base.config import NodeConfig
from trimaran.runtime.storage.stores import storage_options, storage_plugins


class PluginDisk:
    """A disk backed by a storage plugin. The simulator creates and owns `folder`; `options` are keyed by table.

    Raises PluginError, also for a plugin that is not persistent.
    """

    def __init__(
        self,
        storage: str | StoragePlugin,
        folder: Path,
        plugins: Plugins,
        options: Mapping[str, Mapping[str, Any]] | None = None,
    ) -> None:
        self._config = NodeConfig(name="sim", storage=storage, plugin_options=options or {}, listen_client_urls=())
        self._plugins = plugins
        self._state_plugin, self._log_plugin = storage_plugins(self._config, plugins)
        if not (self._state_plugin.on_disk or self._log_plugin.on_disk):
            raise PluginError(
                f"storage plugin {storage!r} is not persistent, so its data cannot be checked after a crash: "
                "use a persistent one, or omit --storage to use the simulator's own disk"
            )
        self.has_state_files = bool(self._state_plugin.state_files)
        self._folder = folder
        self._directory_id = new_directory_id()
        self._lives = 0
        self._log: LogStore | None = None
        self._state: StateStore | None = None
        self._data_dir.mkdir(parents=True)

    @property
    def _data_dir(self) -> Path:
        return self._folder / str(self._lives)

    def _options(self, plugin: StoragePlugin) -> StorageOptions:
        return StorageOptions(self._data_dir, storage_options(self._config, plugin), self._directory_id)

    def open_log(self) -> LogStore:
        assert self._log_plugin.open_log is not None
        self._close_log()
        self._log = self._log_plugin.open_log(self._options(self._log_plugin))
        return self._log

    def open_state(self) -> StateStore:
        assert self._state_plugin.open_state is not None
        self._close_state()
        self._state = self._state_plugin.open_state(self._options(self._state_plugin))
        return self._state

    def discard_state(self) -> None:
        self._close_state()
        for pattern in self._state_plugin.state_files:
            for path in matching(self._data_dir, pattern):
                (shutil.rmtree if is_dir(path) else Path.unlink)(path)

    def copy(self) -> PluginDisk:
        config = self._config
        made = PluginDisk(config.storage, Path(mkdtemp(dir=self._folder)), self._plugins, config.plugin_options)
        made._directory_id = self._directory_id
        shutil.copytree(self._data_dir, made._data_dir, dirs_exist_ok=True)
        return made

    def crash(self, random: Random) -> None:  # noqa: ARG002 - the plugin decides what is left
        left = self._data_dir
        self._lives += 1
        shutil.copytree(left, self._data_dir)
        self.close()
        shutil.rmtree(left)

    def close(self) -> None:
        self._close_log()
        self._close_state()

    def _close_log(self) -> None:
        log, self._log = self._log, None
        if log is not None:
            log.close()

    def _close_state(self) -> None:
        state, self._state = self._state, None
        if state is not None:
            state.close()
