"""Starts a node: finds its cluster, restores or checks its backup, opens it, and records its settings in the directory.

`trimaran serve`, an embedded node and a shared store's host all use this sequence.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Collection
from contextlib import AsyncExitStack, asynccontextmanager, nullcontext
from typing import TYPE_CHECKING, cast

import trio

from trimaran.disk.datadir import is_used
from trimaran.disk.fsync import replace_file
from trimaran.file_status import exists
from trimaran.hooks.loader import Plugins
from trimaran.hooks.log import Logger
from trimaran.node import (
    EXISTING,
    Node,
    NodeConfig,
    NodeRemovedError,
    open_node,
    plugin_inventory,
)
from trimaran.runtime.storage.repair_files import is_clustered, read_peers
from trimaran_backup.guard import after_swap, without_restore
from trimaran_backup.launcher import Launcher
from trimaran_host.shared.other_folders import refuse_other_folder
from trimaran_host.shared.run_directory import RunDirectory
from trimaran_host.starting.copies import note_places, require_own_places
from trimaran_host.starting.discovery import Discovery
from trimaran_host.starting.refusals import forget_by_variable, require_recorded
from trimaran_server import node as server
from trimaran_settings.backup_mark import BEGAN_EMPTY, HAD_BACKUP, is_unrelated_to_backup
from trimaran_settings.protections import named
from trimaran_settings.record import (
    read_required,
    selected_protections,
    update_limits,
    void_record,
    with_recorded_limits,
    write_record,
)
from trimaran_support.draining import drain_all

if TYPE_CHECKING:
    from trimaran_backup.starting import BackupStart


@asynccontextmanager
async def start_node(
    config: NodeConfig,
    given: Collection[str],
    discovery: Discovery,
    plugins: Plugins,
    log: Logger,
    launcher: Launcher | None = None,
) -> AsyncIterator[Node]:
    """Find the members, restore or check the backup, open the node, and record its settings. Raises a StartupError.

    `given` are the keywords that were not omitted.
    """
    log.info("plugins", selected=plugin_inventory(config, plugins))
    if is_on_disk := _keeps_data(config, plugins):
        refuse_other_folder(config.data_dir)
    # A store in memory has nothing to do with what is in its data directory.
    is_lasting = is_on_disk or not _has_own_log(config, plugins)
    is_adopted = False
    if is_lasting and not config.is_for_commands:  # closed_store.py has done this for a command
        with RunDirectory(config.data_dir).explained():
            is_adopted = await require_protected(config, plugins, log)
            forget_by_variable(config, given)
        config = with_recorded_limits(config, given)
    config = await discovery.settled(config, log)
    after_swap(config, log)
    with RunDirectory(config.data_dir).explained():
        is_new = is_lasting and not is_used(config.data_dir)
        backup = backup_start(config, plugins, log, launcher)
        prepared = await backup.prepare() if backup else without_restore(config)
    async with _rejoining(prepared, plugins, log) as node:
        if not config.is_for_commands:
            if config.is_embedded and is_lasting:  # commands start no server, so that records nothing
                _record(config, optional_observers(node), log)
            elif is_lasting:
                _record_limits(config, log)
            if is_on_disk:
                note_places(config, log, is_adopted=is_adopted)
            if backup is None or backup.is_compared:
                _mark(config, log, is_new=is_new)
        try:
            async with backup.serving(node) if backup else nullcontext():
                yield node
        finally:
            # No write may be acknowledged after the backup's last upload. A cancelled node makes no such upload.
            if backup and is_running():
                with trio.CancelScope(shield=True):
                    await drain_all(node.frontends)


async def require_protected(config: NodeConfig, plugins: Plugins, log: Logger) -> bool:
    """Refuse settings that omit a protection of the store, or take one of another directory.

    Returns whether this start adopts the directory (copies.py). Raises a StartupError, OSError.
    """
    await require_recorded(config, plugins, log)
    return _keeps_data(config, plugins) and await require_own_places(config)


@asynccontextmanager
async def _rejoining(config: NodeConfig, plugins: Plugins, log: Logger) -> AsyncIterator[Node]:
    """Open the node. If it learns at its start that it was removed by force, open it again so that it rejoins."""
    async with AsyncExitStack() as stack:
        try:
            node = await stack.enter_async_context(open_node(config, plugins=plugins, log=log))
        except NodeRemovedError as error:
            if not error.should_restart:
                raise
            node = await stack.enter_async_context(open_node(config, plugins=plugins, log=log))
        yield node


def backup_start(
    config: NodeConfig, plugins: Plugins, log: Logger, launcher: Launcher | None = None
) -> BackupStart | None:
    if "backup" not in config.tasks:
        return None
    from trimaran_backup.starting import (  # only now, because it loads the tools and the client
        BackupStart,
        DirectoryFacts,
    )

    facts = DirectoryFacts(
        is_unrelated=is_unrelated_to_backup(config.data_dir),
        is_clustered=is_clustered(config.data_dir),
        has_own_log=_has_own_log(config, plugins),
        keeps_data=_keeps_data(config, plugins),
    )
    return BackupStart(config, plugins, log, launcher or Launcher(), facts)


def may_have_peers(config: NodeConfig, plugins: Plugins) -> bool:
    return config.clustered and _has_own_log(config, plugins)


def _has_own_log(config: NodeConfig, plugins: Plugins) -> bool:
    return plugins.order(config.order).open_consensus is not None


def _keeps_data(config: NodeConfig, plugins: Plugins) -> bool:
    """Whether the node's store is in its data directory."""
    return _has_own_log(config, plugins) and plugins.storage(config.storage).on_disk


def has_other_members(config: NodeConfig) -> bool:
    """Whether a node that is not open yet belongs to a cluster, or will join one. Raises a StartupError."""
    if read_peers(config.data_dir):
        return is_clustered(config.data_dir)
    return len(config.initial_peer_urls()) > 1 or config.initial_cluster_state == EXISTING


def is_alone(node: Node) -> bool:
    """Whether the node is its cluster's only member. Any thread may call this."""
    return len(cast("server.Node", node).member.machine.members) <= 1


def is_running() -> bool:
    """Whether the member still runs, as seen from its block: a cancellation around that stops the member's tasks too."""
    return trio.current_effective_deadline() > trio.current_time()


def optional_observers(node: Node) -> list[str]:
    """The node's observers that are no protections."""
    names, flags = named("observers", node.config.observers), cast(server.Node, node).policies.are_required
    return [name for name, is_required in zip(names, flags, strict=True) if "=" in name and not is_required]


def _record(config: NodeConfig, optional: list[str], log: Logger) -> None:
    selected = selected_protections(config)
    protecting = [name for name in selected if name not in optional]
    # The start was not refused, so each of these has a successor of its kind.
    replaced = [name for name in read_required(config.data_dir) if "=" in name and name not in selected]
    if names := [name for name in replaced if not name.endswith("=unnamed")]:
        log.warning(
            "protection_replaced", reason=f"this store had {', '.join(names)}, and this process has another instead"
        )
    try:
        write_record(config, protecting)
    except OSError as error:
        void_record(config.data_dir)
        log.warning("settings_not_recorded", reason=str(error), next_step="run commands while the store is open")


def _record_limits(config: NodeConfig, log: Logger) -> None:
    try:
        update_limits(config)
    except OSError as error:
        log.warning("settings_not_recorded", reason=str(error))


def _mark(config: NodeConfig, log: Logger, *, is_new: bool) -> None:
    try:
        if "backup" in config.tasks:
            name, is_due = HAD_BACKUP, config.is_embedded or is_unrelated_to_backup(config.data_dir)
        else:
            name, is_due = BEGAN_EMPTY, is_new and not config.is_embedded and len(config.initial_peer_urls()) == 1
        if is_due and is_used(config.data_dir) and not exists(config.data_dir / name):
            replace_file(config.data_dir / name, b"")
    except OSError as error:
        log.warning("settings_not_recorded", reason=str(error))
