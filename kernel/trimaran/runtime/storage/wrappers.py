"""Opens a replica's wrapper plugins and applies them. The first one in the configuration is the closest to the kernel."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO, TypeVar

from trimaran.disk.scratch import scratch_file
from trimaran.hooks.loader import PluginError, Plugins, make_options
from trimaran.hooks.log import Logger, QuietLog
from trimaran.hooks.order import SharedLog
from trimaran.hooks.storage import LogStore, StateStore, StorageError
from trimaran.hooks.wrapper import SealingWrapper, Wrapper, WrapperOptions, WrapperPlugin
from trimaran.runtime.base.config import NodeConfig

T = TypeVar("T", LogStore, StateStore, SharedLog, BinaryIO)


class Wrappers:
    """Each method closes what it was given if a wrapper raises."""

    def __init__(self, opened: Sequence[tuple[WrapperPlugin, Wrapper]] = ()) -> None:
        self._opened = opened
        #: The wrappers without which the stored data cannot be read.
        self.formats = [plugin.name for plugin, _ in opened if plugin.changes_format]
        self.encrypts = any(plugin.may_encrypt for plugin, _ in opened)
        concerned = [wrapper for plugin, wrapper in opened if plugin.changes_format or plugin.may_encrypt]
        self._sealing = [wrapper for wrapper in concerned if isinstance(wrapper, SealingWrapper)]
        self.can_seal_index = len(self._sealing) == len(concerned)
        #: The temporary files that may still be open, and their wrapped forms. Worker threads add to it.
        self._files: dict[BinaryIO, BinaryIO] = {}

    def named(self, name: str) -> Wrapper | None:
        return next((wrapper for plugin, wrapper in self._opened if plugin.name == name), None)

    def log(self, log: LogStore, *, on_disk: bool) -> LogStore:
        return _wrapped(log, [wrapper.wrap_log for wrapper in self._applying(on_disk=on_disk)])

    def state(self, state: StateStore, *, on_disk: bool) -> StateStore:
        return _wrapped(state, [wrapper.wrap_state for wrapper in self._applying(on_disk=on_disk)])

    def shared_log(self, log: SharedLog) -> SharedLog:
        return _wrapped(log, [wrapper.wrap_shared_log for _, wrapper in self._opened])

    def seal_index(self, data: bytes) -> bytes:
        assert self.can_seal_index
        for wrapper in self._sealing:
            data = wrapper.seal_index(data)
        return data

    def unseal_index(self, sealed: bytes) -> bytes:
        """Raises StorageError."""
        if not self.can_seal_index:
            raise StorageError("a wrapper cannot unseal an index")
        for wrapper in reversed(self._sealing):
            sealed = wrapper.unseal_index(sealed)
        return sealed

    def temporary_file(self, directory: Path | None = None) -> BinaryIO:
        """A file without a name, so a crash leaves nothing behind."""
        return self.wrap_file(scratch_file(directory))

    def wrap_file(self, file: BinaryIO) -> BinaryIO:
        """Apply the wrappers to an empty temporary file."""
        for earlier in list(self._files):
            if earlier.closed:
                self._files.pop(earlier, None)
        wrapped = _wrapped(file, [wrapper.wrap_temporary_file for _, wrapper in self._opened])
        self._files[file] = wrapped
        return wrapped

    def close_files(self) -> None:
        """Close the temporary files whose users were stopped before they could."""
        while self._files:
            with suppress(OSError):  # a failed flush loses nothing, and the file is closed anyway
                self._files.popitem()[1].close()

    def _applying(self, *, on_disk: bool) -> list[Wrapper]:
        return [wrapper for plugin, wrapper in self._opened if on_disk or not plugin.changes_format]


NO_WRAPPERS = Wrappers()


def _wrapped(inner: T, layers: Sequence[Callable[[T], T]]) -> T:
    try:
        for wrap in reversed(layers):
            inner = wrap(inner)
    except BaseException:
        inner.close()
        raise
    return inner


def open_wrappers(config: NodeConfig, plugins: Plugins, log: Logger | None = None) -> Wrappers:
    """Raises PluginError, StorageError."""
    opened: list[tuple[WrapperPlugin, Wrapper]] = []
    for plugin in map(plugins.wrapper, config.wrappers):
        if any(plugin.name == other.name for other, _ in opened):
            raise PluginError(f"--wrappers names {plugin.name} twice")
        options = make_options(plugin, config.plugin_options.get(f"wrapper.{plugin.name}", {}))
        opened.append((plugin, plugin.open(WrapperOptions(log or QuietLog(), options, config.state_cache_dir))))
    for table in config.plugin_options:
        if table.startswith("wrapper.") and not any(table == f"wrapper.{plugin.name}" for plugin, _ in opened):
            raise PluginError(f"the options of {table} have no effect: that plugin is not selected by --wrappers")
    return Wrappers(opened)
