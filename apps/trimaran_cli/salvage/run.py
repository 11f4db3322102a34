"""The whole salvage: copies the source, rescues its state into a scratch store, and restores that into the target.

The copy and the scratch store are on the target's disk. The copy is deleted before the target is filled.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple, cast

import trio

from trimaran.disk.datadir import LOG_LINK, open_data_dir
from trimaran.file_status import exists
from trimaran.hooks.auth import AuthOptions
from trimaran.hooks.loader import Plugins, make_options
from trimaran.hooks.log import QuietLog
from trimaran.hooks.storage import StateStore, StorageError, StorageForeignError, StorageOptions
from trimaran.mvcc.revision import Revision
from trimaran.runtime.base.config import AUTH_PASSWORDS, NodeConfig
from trimaran.runtime.base.system import SYSTEM
from trimaran.runtime.storage.stores import storage_options, storage_plugins
from trimaran.runtime.storage.wrappers import Wrappers, open_wrappers
from trimaran_cli.salvage.access import AccessChoice
from trimaran_cli.salvage.files import FORMAT_ADVICE, check_source, copy_directory, locked
from trimaran_cli.salvage.history import stored_records
from trimaran_cli.salvage.log import read_log
from trimaran_cli.salvage.report import Report, SalvageError
from trimaran_cli.salvage.rescue import Rescue
from trimaran_cli.salvage.stores import open_damaged, open_scratch
from trimaran_tools.restore import LeftoverError, ReadState, Restored, StateSource, restore_state
from trimaran_tools.revision_bump import compacted_at, read_bumped
from trimaran_tools.snapshot_file import Pairs
from trimaran_tools.stored_state import ReplayError

#: Far more revisions than a damaged member can have lost.
DEFAULT_BUMP: Final = 1_000_000_000


class Salvaged(NamedTuple):
    """The result of `salvage`. The new directory has no history below `compact_revision`; 0 if it has all."""

    restored: Restored
    compact_revision: int
    report: Report


async def salvage(
    source: Path,
    config: NodeConfig,
    *,
    bump_revision: int | None = None,
    root_password: bytes | None = None,
    accept_unverified_auth: bool = False,
    plugins: Plugins | None = None,
    source_options: Mapping[str, Mapping[str, Any]] | None = None,
) -> Salvaged:
    """Make `config.data_dir` from the stopped member's `source`. Both use the storage and wrappers of `config`.

    `source_options` replaces `config.plugin_options` for the source.
    Without `bump_revision`, the revision is raised only if the report is not complete: clients may have seen what is lost.
    The two auth options are used only if users and roles do not verify. Blocks the loop.
    Raises SalvageError, and the errors of `restore_state`; then there is no new directory.
    """
    plugins, report, compacted = plugins or Plugins(), Report(), 0
    hash_password = None if root_password is None else partial(_hash, root_password, config, plugins)
    choice = AccessChoice(hash_password, accept_unverified_auth)
    old = config if source_options is None else replace(config, plugin_options=source_options)

    @contextmanager
    def opened(folder: Path) -> Iterator[ReadState]:
        nonlocal compacted
        wrappers = open_wrappers(old, plugins)
        with closing(open_scratch(folder / "scratch", wrappers)) as scratch:
            copy = folder / "copy"
            copy_directory(source, copy, report)
            try:
                _rescue(copy, scratch, old, plugins, wrappers, choice, report)
            except (SalvageError, StorageError, ReplayError) as error:
                raise SalvageError(str(error).replace(str(copy), str(source))) from error
            report.errors = [error.replace(str(copy), str(source)) for error in report.errors]
            shutil.rmtree(copy)
            read = partial(_read, scratch)
            bump = bump_revision or (0 if report.is_complete else DEFAULT_BUMP)
            pairs, records = read_bumped(read, bump) if bump else read()
            compacted = compacted_at(pairs)
            yield lambda: (pairs, records)

    check_source(source, config.data_dir, config.wal_dir)
    with locked(source):
        try:
            restored = await restore_state(StateSource(str(source), opened), config, plugins=plugins)
        except LeftoverError as error:
            raise SalvageError(
                f"the storage backend {error.backend!r} keeps data outside the directory, and the target's location "
                "already has some, which may be the source's. Nothing was overwritten. Pass the source's location as "
                f"--source-plugin-option storage.{error.backend}.OPTION=OLD, and an empty one as --plugin-option "
                f"storage.{error.backend}.OPTION=NEW"
            ) from error
    return Salvaged(restored, compacted, report)


def _rescue(
    copy: Path,
    scratch: StateStore,
    config: NodeConfig,
    plugins: Plugins,
    wrappers: Wrappers,
    choice: AccessChoice,
    report: Report,
) -> None:
    state_plugin, log_plugin = storage_plugins(config, plugins)
    with ExitStack() as stack:
        # This refuses other plugins than the source's, so an encrypted source cannot become a plain target.
        try:
            held = stack.enter_context(open_data_dir(copy, tighten=False))
            held.claim(log=log_plugin.name, state=state_plugin.name, wrappers=wrappers.formats)
        except StorageForeignError as error:
            raise SalvageError(f"{error}. {FORMAT_ADVICE}") from error
        options = StorageOptions(copy, storage_options(config, state_plugin), held.directory_id())
        state = open_damaged(state_plugin, options, wrappers, report)
        stack.callback(state.store.close)
        rescue = Rescue(state, scratch, report)
        log_dir = copy / LOG_LINK if exists(copy / LOG_LINK) else copy
        options = replace(options, data_dir=log_dir, options=storage_options(config, log_plugin))
        rescue.finish(read_log(log_plugin, options, wrappers, report), choice)


def _read(scratch: StateStore) -> tuple[Pairs, Iterator[Revision]]:
    with closing(scratch.snapshot()) as snapshot:
        pairs = {bucket: list(snapshot.scan(bucket)) for bucket in snapshot.buckets()}
    return pairs, stored_records(scratch)


def _hash(password: bytes, config: NodeConfig, plugins: Plugins) -> bytes:
    plugin = plugins.auth(config.auth_passwords or AUTH_PASSWORDS)
    if plugin.open_passwords is None:
        raise SalvageError(f"auth plugin {plugin.name} cannot hash passwords")
    options = AuthOptions(
        data_dir=config.data_dir,
        log=QuietLog(),
        now=trio.current_time,
        unix_time=SYSTEM.get().unix_time,
        token_ttl_s=config.auth_token_ttl_s,
        options=make_options(plugin, config.plugin_options.get(f"auth.{plugin.name}", {})),
    )
    with ExitStack() as closers:
        return plugin.open_passwords(replace(options, on_close=cast("Any", closers.callback))).hash(password)
