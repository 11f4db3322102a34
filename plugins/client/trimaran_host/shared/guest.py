"""A command's connection to a data directory. If the store is closed, it starts a host (trimaran_host/closed_store.py).

A guest has no terms, and does not keep a program's host running. Its own host exits with the last guest, or as soon as a
program opens the store.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from math import inf
from pathlib import Path
from typing import Any, Final

import anyio

import trimaran
from trimaran.disk.datadir import is_used
from trimaran.failures import StartupError
from trimaran_client.file_locks import LockFile, is_locked
from trimaran_client.remote.connecting import RemoteClient, connect
from trimaran_client.remote.endpoint import ServerEndpoint, request_socket
from trimaran_client.remote.failures import DialFailed
from trimaran_client.system import SYSTEM
from trimaran_host.shared.launch import launch, wait_for_exit
from trimaran_host.shared.plan import Plan
from trimaran_host.shared.run_directory import POLL_S, ClientFile, RunDirectory
from trimaran_host.shared.terms import Terms, has_server, server_stopped

#: The longest wait for a host that another process starts, and the pause after its own has failed.
_WAIT_S: Final = 30.0


class Guest(connect):
    """The only endpoint is a directory. Entering waits for a host; if there can be none, calls fail with the reason."""

    def __init__(self, endpoints: Sequence[str], **options: Any) -> None:
        super().__init__(endpoints, **options)
        [self._endpoint] = self._endpoints
        self._run = RunDirectory(Path(os.path.realpath(self._endpoint.url)))
        self._failure, self._retry_at = "", -inf

    async def __aenter__(self) -> RemoteClient:
        self._file = ClientFile()
        self._settings = replace(self._settings, before_dial=self._before_dial)
        try:
            with suppress(DialFailed):  # the first call reports it
                await self._before_dial(self._endpoint)
            return await super().__aenter__()
        except BaseException:
            self._file.close()
            raise

    async def __aexit__(self, *_: object) -> None:
        run = self._run
        try:
            await super().__aexit__()
        finally:
            if not self._reopening.owner.is_ancestor:
                has_joined = self._file.is_in_place()
                self._file.close()
                await wait_for_exit(run, lambda: has_joined and is_locked(run.guest_lock) and not run.has_guests())

    async def _before_dial(self, endpoint: ServerEndpoint) -> None:
        if endpoint != self._endpoint or self._run.data_dir.is_file():  # dialling explains that mistake
            return
        try:
            with self._run.explained():
                await self._find_host()
        except StartupError as error:
            raise DialFailed(str(error)) from error

    async def _find_host(self) -> None:
        run, ends_at = self._run, SYSTEM.monotonic() + _WAIT_S
        while not has_server(run):
            if not (is_used(run.data_dir) or is_locked(run.host_lock) or run.has_clients()):
                raise StartupError("no process has this directory open, and it contains no store's data")
            if lock := self._try_to_join():
                with lock:
                    if obstacle := run.taken():
                        raise obstacle
                    await self._launch(lock)
            elif self._file.is_in_place() and run.is_served():
                return
            elif SYSTEM.monotonic() < self._retry_at:
                raise StartupError(self._failure)
            elif SYSTEM.monotonic() > ends_at:
                self._give_up(f"its host is not ready after {_WAIT_S:g} s: see {run.log}")
            else:
                request_socket(run.data_dir)
                await anyio.sleep(POLL_S)
        if not is_locked(run.host_lock):
            raise server_stopped(run)

    def _try_to_join(self) -> LockFile | None:
        """Returns the locked `host.lock` if the store is closed."""
        run = self._run
        if not self._file.is_in_place():
            run.create()
        if (lock := run.try_lock(run.join_lock)) is None:
            return None
        with lock:
            if not self._file.is_in_place():
                if (file := run.add_guest()) is None:
                    return None
                self._file.move_to(file)
            is_wanted = run.has_clients() or is_locked(run.next_lock) or has_server(run)
            return None if is_wanted or SYSTEM.monotonic() < self._retry_at else run.try_lock(run.host_lock)

    async def _launch(self, lock: LockFile) -> None:
        run = self._run
        try:
            if not await launch(Plan(run.data_dir, Terms(trimaran.__version__, {})), run, lock, is_for_guests=True):
                self._give_up(f"its host has died: see {run.log}")
        except StartupError as error:
            self._give_up(str(error))

    def _give_up(self, failure: str) -> None:
        self._failure, self._retry_at = failure, SYSTEM.monotonic() + _WAIT_S
