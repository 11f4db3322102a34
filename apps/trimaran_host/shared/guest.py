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
from trimaran.failures import StartupError
from trimaran.file_status import is_file, seems
from trimaran_client.process.system import SYSTEM
from trimaran_client.remote.connecting import EtcdctlConnection, RemoteClient
from trimaran_client.remote.endpoint import ServerEndpoint
from trimaran_host.shared.decision import OwnState, Role, Step, StoreState
from trimaran_host.shared.launch import launch, leave
from trimaran_host.shared.participant import Participant
from trimaran_host.shared.plan import Plan
from trimaran_host.shared.run_directory import RunDirectory
from trimaran_host.shared.terms import Terms
from trimaran_support.dial_errors import DialFailed

#: The longest wait for a host that another process starts, and the pause after its own has failed.
_WAIT_S: Final = 30.0


class Guest(EtcdctlConnection):
    """A command's client of one directory. Entering waits for a host; if none can run, calls fail with the reason."""

    def __init__(self, endpoints: Sequence[str], **options: Any) -> None:
        super().__init__(endpoints, **options)
        [self._endpoint] = self._endpoints
        self._run = RunDirectory(Path(os.path.realpath(self._endpoint.url)))

    async def __aenter__(self) -> RemoteClient:
        self._command = _Command(self._run, Terms(trimaran.__version__, {}))
        self._settings = replace(self._settings, before_dial=self._before_dial)
        try:
            with suppress(DialFailed):  # the first call reports it
                await self._before_dial(self._endpoint)
            return await super().__aenter__()
        except BaseException:
            self._command.close()
            raise

    async def __aexit__(self, *_: object) -> None:
        try:
            await super().__aexit__()
        finally:
            if not self._reopening.owner.is_ancestor:
                await leave(self._command, Role.LEAVING_COMMAND)

    async def _before_dial(self, endpoint: ServerEndpoint) -> None:
        if endpoint != self._endpoint or seems(is_file, self._run.data_dir):  # dialling explains that mistake
            return
        try:
            with self._run.explained():
                await self._command.find_host()
        except StartupError as error:
            raise DialFailed(str(error)) from error


class _Command(Participant):
    _failure, _retry_at = "", -inf

    def with_own_state(self, me: OwnState) -> OwnState:
        return me._replace(error=StartupError(self._failure) if SYSTEM.monotonic() < self._retry_at else None)

    async def find_host(self) -> None:
        run = self.run
        while True:
            step = Step.WAIT
            with anyio.move_on_after(_WAIT_S):
                step = await self.next_step(Role.COMMAND)
            if step is Step.DIAL:
                return
            if step is Step.REFUSE:
                raise (self.facts.store is not StoreState.SERVER_DOWN and self.me.error) or run.obstacle(
                    self.facts.store
                )
            try:
                if step is Step.WAIT:
                    raise StartupError(f"its host is not ready after {_WAIT_S:g} s: see {run.log}")
                if not await launch(Plan(run.data_dir, self.terms), run, self.take_lock(), is_for_guests=True):
                    raise StartupError(f"its host has died: see {run.log}")
            except StartupError as error:
                self._failure, self._retry_at = str(error), SYSTEM.monotonic() + _WAIT_S
