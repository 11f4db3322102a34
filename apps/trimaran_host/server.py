"""Makes `trimaran serve` the host of its data directory."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import Any, Final

import trio

import trimaran
from trimaran.disk.datadir import is_open_here
from trimaran.disk.fsync import replace_file
from trimaran.failures import StartupError, failures_of
from trimaran.file_status import is_dir
from trimaran.node import Node
from trimaran_client.process.file_locks import LockFile
from trimaran_host.shared.decision import Role
from trimaran_host.shared.participant import Participant
from trimaran_host.shared.releases import series
from trimaran_host.shared.run_directory import RunDirectory
from trimaran_host.shared.settings import comparable
from trimaran_host.shared.terms import Terms
from trimaran_host.sharing import patience, poll_until, sharing
from trimaran_settings.backup_mark import HAD_BACKUP, is_unrelated_to_backup

#: How often a server checks its run directory, and how long it waits for a removal to finish.
_REMOVAL_S: Final = 1.0


def mark_earlier_backup(data_dir: Path) -> None:
    """Add the backup mark that a server before 0.7 omitted, before the start reports the store as unrelated to it."""
    with suppress(OSError, StartupError):
        left = RunDirectory(data_dir).read_terms() if is_unrelated_to_backup(data_dir) else None
        if left and left.is_server and series(left.version) < [0, 7] and "tasks.backup.url" in left.settings:
            replace_file(data_dir / HAD_BACKUP, b"")


@asynccontextmanager
async def sharing_as_server(node: Node, settings: Mapping[str, Any]) -> AsyncIterator[None]:
    """Share a server's store through its directory, without creating that. The server also runs if this fails."""
    run = RunDirectory(node.config.data_dir.absolute())
    try:
        has_directory = is_open_here(run.data_dir) or (node.status().storage is None and is_dir(run.data_dir))
    except OSError as error:
        _warn_not_shared(node, error)
        has_directory = False
    if not has_directory:
        yield
        return
    terms = Terms(trimaran.__version__, comparable(settings, node.config), is_server=True)
    started, stopping = trio.Event(), trio.Event()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_share_until, node, run, terms, started, stopping)
        await started.wait()
        yield
        stopping.set()


async def _share_until(node: Node, run: RunDirectory, terms: Terms, started: trio.Event, stopping: trio.Event) -> None:
    """Share the store until `stopping`. Starts over if the run directory is removed, but not the data directory."""
    try:
        directory = run.data_dir.stat()
        while not stopping.is_set() and os.path.samestat(run.data_dir.stat(), directory):
            async with AsyncExitStack() as stack:
                run.create()
                stack.callback((server := Participant(run, terms)).close)
                with patience(run.host_lock):
                    await server.next_step(Role.SERVER)
                lock = stack.enter_context(server.take_lock())
                await stack.enter_async_context(
                    sharing(node, run, lock, is_programs_own=False, on_departure=lambda: None)
                )
                started.set()
                await _until_removed(lock, stopping)
    except* (OSError, StartupError) as group:
        _warn_not_shared(node, failures_of(group)[0])
    started.set()


def _warn_not_shared(node: Node, error: BaseException) -> None:
    node.log.warning("directory_not_shared", reason=str(error), next_step="connect to a client URL instead")


async def _until_removed(lock: LockFile, stopping: trio.Event) -> None:
    async def watch() -> None:
        await poll_until(lambda: not lock.is_in_place(), _REMOVAL_S)
        await trio.sleep(_REMOVAL_S)
        nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(watch)
        await stopping.wait()
        nursery.cancel_scope.cancel()
