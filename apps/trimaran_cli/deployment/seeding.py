"""`trimaran cluster init --from`: a new cluster with the data of a store or of a snapshot.

Invariants: the source is only read. Each member's file is marked, so that it cannot start, until all have the data.
"""

from __future__ import annotations

import shlex
import shutil
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

import click
import trio

from trimaran.disk.datadir import LOCK, is_used, read_format
from trimaran.file_status import is_dir
from trimaran.hooks.loader import PluginError
from trimaran.node import NodeConfig, encrypting_wrappers
from trimaran_cli.deployment.changes import write_all
from trimaran_cli.deployment.closed_store import read_closed_store
from trimaran_cli.deployment.directory import INCOMPLETE, writing_files
from trimaran_cli.deployment.existing import MemberFolder
from trimaran_cli.deployment.plan import CONFIG_FILE, Member
from trimaran_cli.into_log import target_directory
from trimaran_client.process.file_locks import is_locked
from trimaran_settings.config_file import INIT_MARK
from trimaran_settings.plugin_files import loader_for
from trimaran_settings.plugin_options import PluginOptions, overlaid
from trimaran_settings.record import read_record
from trimaran_tools.aging import aged
from trimaran_tools.restore import Restored, StateSource, restore_state, snapshot_source
from trimaran_tools.snapshot_file import RestoreError, check_kind, keyring_of

_ENCRYPTED: Final = "wrapper.encrypted"
#: Creates one member's data directory.
Restore = Callable[[NodeConfig], Restored]


class Source:
    """A closed data directory or a snapshot file. Raises RestoreError, StartupError, OSError.

    Its plugins must be installed, or be among the files of `target`. Each has the options that the source has recorded, or
    else those of `target`; `options` override them.
    """

    def __init__(self, path: Path, key_file: Path | None, target: NodeConfig, options: PluginOptions) -> None:
        self.path, self._plugins = path.resolve(), loader_for(target)
        if is_dir(path) and not is_used(path):
            raise RestoreError(f"{path} has no store: pass a data directory or a snapshot file")
        if is_dir(path):
            _require_closed(path)
        record, stored = (read_record(path), read_format(path)) if is_dir(path) else (None, {})
        self.record = record
        #: The backend of the state; empty for a snapshot.
        self.storage = stored.get("state", "")
        #: The wrappers that change what the source stores.
        self.wrappers = tuple(filter(None, stored.get("wrappers", "").split(",")))
        tables = [f"storage.{stored.get(role)}" for role in ("state", "log")]
        tables += [f"wrapper.{name}" for name in self.wrappers if name != "encrypted"]  # the target may get a new key
        known = {table: target.plugin_options[table] for table in tables if table in target.plugin_options}
        recorded = record.settings.get("plugin_options", {}) if record else {}
        tables += [_ENCRYPTED]
        self._options = overlaid(known | {table: recorded[table] for table in tables if table in recorded}, options)
        if key_file:
            self._options[_ENCRYPTED] = {"key_file": str(key_file)}
        table = self._options.get(_ENCRYPTED, {})
        self.keys = keyring_of(table.get("key_file") or table.get("key-file"))
        if self.keys is None and "encrypted" in self.wrappers:
            raise RestoreError(f"{path} is encrypted: pass its --encryption-key-file")

    def require_outside(self, directory: Path) -> None:
        if directory.resolve().is_relative_to(self.path):
            raise RestoreError(f"it is inside {self.path}, which must not change")

    def is_encrypted(self) -> bool:
        if self.keys is not None:
            return True
        if not self.wrappers:
            return False
        self._require_plugins()
        return bool(encrypting_wrappers(NodeConfig(wrappers=self.wrappers), self._plugins))

    @contextmanager
    def opened(self, bump_revision: int = 0, *, ages_ttls: bool = False) -> Iterator[Restore]:
        with self._state() as state:
            current = aged(state, int(1000 * time.time())) if ages_ttls else state  # the same for all members
            yield lambda config: trio.run(restore_state, current, config, bump_revision)

    @contextmanager
    def _state(self) -> Iterator[StateSource]:
        if not is_dir(self.path):
            check_kind(self.path, self.keys)
            yield snapshot_source(self.path, self.keys)
        else:
            self._require_plugins()
            with read_closed_store(self.path, self._options, self._plugins) as read:
                yield StateSource(str(self.path), lambda _scratch: nullcontext(read))

    def _require_plugins(self) -> None:
        stored = read_format(self.path)
        try:
            for name in filter(None, map(stored.get, ("state", "log"))):
                self._plugins.storage(name)
            for name in self.wrappers:
                self._plugins.wrapper(name)
        except PluginError as error:
            raise RestoreError(f"{error}. If the cluster does not use that file, use a snapshot") from error


def _require_closed(path: Path) -> None:
    if is_locked(path / LOCK):
        save = shlex.join(["trimaran", "--endpoints", str(path.absolute()), "snapshot", "save", "snapshot.db"])
        raise RestoreError(
            f"{path} is open, so its later writes would be lost: stop its programs first. "
            f"To copy it as it is now, run `{save}`, and pass --from snapshot.db"
        )


def write_seeded(directory: Path, files: Mapping[Path, str], members: Sequence[Member], source: Source) -> None:
    """Like `write_files`. If the data cannot be copied, the files are removed again."""
    marked = {path: f"{INIT_MARK} = true\n{text}" for path, text in files.items() if path.name == CONFIG_FILE}
    with source.opened(ages_ttls=True) as restore, writing_files(directory, {**files, **marked}):
        try:
            restored = _fill([MemberFolder(directory / each.folder) for each in members], restore)
        except BaseException:
            for name in (*{path.parts[0] for path in files}, INCOMPLETE):
                _remove(directory / name)
            raise
        write_all({directory / path: files[path] for path in marked})
    click.echo(f"Copied revision {restored.revision} of {source.path}. Point all programs and scripts at the cluster.")


def _fill(members: Sequence[MemberFolder], restore: Restore) -> Restored:
    first = members[0]
    if first.transport is not None:
        return [restore(each.loaded_config) for each in members][-1]
    with target_directory(log_flags(first.loaded_config, {})) as made:
        assert made is not None
        return restore(replace(first.loaded_config, data_dir=made, order="raft", state_cache_dir=None))


def log_flags(config: NodeConfig, order_options: Mapping[str, Any]) -> dict[str, Any]:
    """The argument of `target_directory` for a member's shared log."""
    names = ("order", "storage", "log_storage", "wrappers", "plugin_options")
    return {name: getattr(config, name) for name in names} | {"data_dir": None, "order_option": order_options}


def _remove(path: Path) -> None:
    if is_dir(path):
        shutil.rmtree(path)
    else:
        path.unlink()
