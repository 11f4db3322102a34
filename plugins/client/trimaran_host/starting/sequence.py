"""Starts a node: finds its cluster, restores or checks its backup, opens it, and records its settings in the directory.

`trimaran serve`, an embedded node and a shared store's host all use this sequence.

A node runs with exactly the settings that it is given. It inherits nothing from its directory's record, because a copy
of a directory cannot be told from the original: a developer's copy of production must not upload to production's
backup. If the record names a protection that the node lacks, such as that backup, the node logs a warning and leaves it
in the record.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, nullcontext
from dataclasses import replace
from typing import TYPE_CHECKING, cast

import trio

from trimaran.disk.datadir import is_used
from trimaran.disk.fsync import replace_file
from trimaran.hooks.loader import Plugins
from trimaran.hooks.log import Logger, QuietLog
from trimaran.node import (
    EXISTING,
    ConfigError,
    Node,
    NodeConfig,
    NodeRemovedError,
    open_node,
    plugin_inventory,
)
from trimaran.runtime import node as runtime
from trimaran.runtime.storage.repair_files import read_peers
from trimaran_backup.guard import after_swap, without_restore
from trimaran_backup.launcher import Launcher
from trimaran_host.starting.discovery import Discovery
from trimaran_settings.backup_mark import BEGAN_EMPTY, HAD_BACKUP, is_unrelated_to_backup
from trimaran_settings.protections import BACKUP, BACKUP_KEY, forget_command, named, omitted
from trimaran_settings.record import read_protections, selected_protections, void_record, write_record
from trimaran_support.draining import drain_all

if TYPE_CHECKING:
    from trimaran_backup.starting import BackupStart


@asynccontextmanager
async def start_node(
    config: NodeConfig, discovery: Discovery, plugins: Plugins, log: Logger, launcher: Launcher | None = None
) -> AsyncIterator[Node]:
    """Find the members, restore or check the backup, open the node, and record its settings. Raises a StartupError."""
    log.info("plugins", selected=plugin_inventory(config, plugins))
    given = config = await discovery.settled(config, log)
    after_swap(config, log)
    is_new, recorded = not is_used(config.data_dir), _recorded(config, log)
    if _lacks_key(config, recorded):
        config = replace(config, tasks=[each for each in config.tasks if each != "backup"])
    backup = backup_start(config, plugins, log, launcher)
    async with _rejoining(await backup.prepare() if backup else without_restore(config), plugins, log) as node:
        if not config.is_for_commands:
            selected, optional = selected_protections(given), _optional_observers(node)
            protecting = [name for name in selected if name not in optional]
            lacking = omitted(recorded, selected, protecting)
            _warn(config, lacking, [name for name in recorded if name not in (*selected, *lacking)], log)
            _record(given, protecting, lacking, log)
            _mark(config, log, is_new=is_new)
        try:
            async with backup.serving(node) if backup else nullcontext():
                yield node
        finally:
            # No write may be acknowledged after the backup's last upload. A cancelled node makes no such upload.
            if backup and is_running():
                with trio.CancelScope(shield=True):
                    await drain_all(node.frontends)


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

    facts = DirectoryFacts(is_unrelated_to_backup(config.data_dir), len(read_peers(config.data_dir) or ()) > 1)
    return BackupStart(config, plugins, log, launcher or Launcher(), facts)


def may_have_peers(config: NodeConfig, plugins: Plugins) -> bool:
    return config.clustered and plugins.order(config.order).open_consensus is not None


def has_other_members(config: NodeConfig) -> bool:
    """Whether a node that is not open yet belongs to a cluster, or will join one. Raises a StartupError."""
    if peers := read_peers(config.data_dir):
        return len(peers) > 1
    return len(config.initial_peer_urls()) > 1 or config.initial_cluster_state == EXISTING


def is_alone(node: Node) -> bool:
    """Whether the node is its cluster's only member. Any thread may call this."""
    return len(cast("runtime.Node", node).member.machine.members) <= 1


def not_protecting(node: Node, given: NodeConfig) -> list[str]:
    """What was given or is recorded, but does not protect the running node."""
    selected, recorded = selected_protections(given), _recorded(given, QuietLog())
    silent = [BACKUP] if _lacks_key(given, recorded) else []
    return sorted({*recorded}.difference(selected).union(_optional_observers(node), silent))


def _lacks_key(config: NodeConfig, recorded: list[str]) -> bool:
    return BACKUP_KEY in recorded and BACKUP_KEY not in selected_protections(config)


def is_running() -> bool:
    """Whether the member still runs, as seen from its block: a cancellation around that stops the member's tasks too."""
    return trio.current_effective_deadline() > trio.current_time()


def _optional_observers(node: Node) -> list[str]:
    names, flags = named("observers", node.config.observers), cast(runtime.Node, node).policies.are_required
    return [name for name, is_required in zip(names, flags, strict=True) if "=" in name and not is_required]


def _recorded(config: NodeConfig, log: Logger) -> list[str]:
    try:
        return [] if config.is_for_commands else read_protections(config.data_dir)
    except ConfigError as error:
        log.warning(
            "protections_unknown", reason=str(error.__cause__), next_step="check that this process passes them all"
        )
        return []


def _warn(config: NodeConfig, lacking: list[str], swapped: list[str], log: Logger) -> None:
    if config.is_embedded and (names := [name for name in swapped if not name.endswith("=unnamed")]):
        log.warning(
            "protection_replaced", reason=f"this store had {', '.join(names)}, and this process has another instead"
        )
    command = forget_command(config.data_dir.absolute(), lacking)
    next_step = f"pass the same settings in every process. If the omission is intended, run `{command}`"
    if others := [name for name in lacking if name not in (BACKUP, BACKUP_KEY)]:
        reason = f"this store had {', '.join(others)}, and this process omits that"
        log.warning("protection_omitted", reason=reason, next_step=next_step)
    if len(others) < len(lacking):
        cause = "none is running" if BACKUP in lacking else f"nothing is uploaded without its {BACKUP_KEY}"
        log.warning("backup_omitted", reason=f"this store had a backup, but {cause}", next_step=next_step)


def _record(config: NodeConfig, protecting: list[str], lacking: list[str], log: Logger) -> None:
    """Record an embedded node's settings. A server records nothing, because commands do not start it."""
    try:
        if config.is_embedded:
            write_record(config, protecting, lacking)
    except OSError as error:
        void_record(config.data_dir)
        log.warning("settings_not_recorded", reason=str(error), next_step="run commands while the store is open")


def _mark(config: NodeConfig, log: Logger, *, is_new: bool) -> None:
    if "backup" in config.tasks:
        name, is_due = HAD_BACKUP, config.is_embedded or is_unrelated_to_backup(config.data_dir)
    else:
        name, is_due = BEGAN_EMPTY, is_new and not config.is_embedded and len(config.initial_peer_urls()) == 1
    try:
        if is_due and is_used(config.data_dir) and not (config.data_dir / name).exists():
            replace_file(config.data_dir / name, b"")
    except OSError as error:
        log.warning("settings_not_recorded", reason=str(error))
