"""The start sequence of `trimaran serve`, of an embedded node, and of a shared store's host."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio

from trimaran.hooks.loader import Plugins
from trimaran.hooks.log import Logger
from trimaran.node import Node, NodeConfig, open_node
from trimaran_host.starting.discovery import Discovery
from trimaran_settings.backup_mark import is_unrelated_to_backup, update_mark
from trimaran_settings.record import void_record, write_record
from trimaran_support.draining import drain_all


@asynccontextmanager
async def start_node(config: NodeConfig, discovery: Discovery, plugins: Plugins, log: Logger) -> AsyncIterator[Node]:
    """Find the members, restore or check the backup, open the node, and record its settings. Raises a StartupError."""
    config = await discovery.settled(config, log)
    await prepare_backup(config, plugins, log)
    async with open_node(config, plugins=plugins, log=log) as node:
        _record(config, log)
        try:
            yield node
        finally:
            # No write may be acknowledged after the backup's last upload. A cancelled node makes no such upload.
            if "backup" in config.tasks and is_running():
                with trio.CancelScope(shield=True):
                    await drain_all(node.frontends)


async def prepare_backup(config: NodeConfig, plugins: Plugins, log: Logger) -> None:
    if "backup" in config.tasks:
        from trimaran_backup.starting import before_start

        await before_start(config, plugins, log, is_unrelated=is_unrelated_to_backup(config.data_dir))


def _record(config: NodeConfig, log: Logger) -> None:
    if config.is_for_commands:
        return
    if config.is_embedded:
        try:
            write_record(config)
        except OSError as error:
            void_record(config.data_dir)
            log.warning("settings_not_recorded", reason=str(error), next_step="run commands while the store is open")
    if config.is_embedded or is_unrelated_to_backup(config.data_dir):
        update_mark(config, log)


def is_running() -> bool:
    """In the node's block: a cancellation around it has stopped the member's tasks too."""
    return trio.current_effective_deadline() > trio.current_time()
