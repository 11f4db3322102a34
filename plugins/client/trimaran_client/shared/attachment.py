"""One client's part in a shared store: it joins, makes sure that there is a host whenever it dials, and leaves.

What a client does depends only on the files of run_directory.py:

    state of the store   how it shows                         a client that needs a connection
    served               the socket accepts                   dials
    starting, stopping   host.lock is locked                  requests the socket, and waits
    server is down       the terms are a server's             waits while it opens; later, fails as for any server
    taken                another program has the data locked  the same
    without a host       none of these                        locks host.lock, and starts one
    gone                 its own file is missing              fails, and never creates an empty store in its place

Invariant: no client joins a background host that has no other client. Such a host exits, and the next can have other terms.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from math import inf
from typing import Final

import anyio

from trimaran.disk.datadir import LOCK, is_open_here
from trimaran.failures import StartupError
from trimaran.hooks.storage import StorageError, StorageLockedError
from trimaran_client.file_locks import is_locked
from trimaran_client.log_relay import LOG
from trimaran_client.remote.endpoint import ServerEndpoint, request_socket
from trimaran_client.remote.failures import DialFailed
from trimaran_client.remote.retrying import Backoff
from trimaran_client.shared.launch import launch
from trimaran_client.shared.plan import Plan
from trimaran_client.shared.run_directory import ClientFile, RunDirectory
from trimaran_client.shared.terms import StoreConflictError, read_terms, write_terms
from trimaran_client.system import SYSTEM

_POLL_S: Final = 0.02
#: How long the last client waits for the host to exit, which may take 10 s to complete a backup.
_EXIT_S: Final = 20.0
#: A host that dies this often before it is ready was not just killed.
_LAUNCHES_MAX: Final = 3
#: The pauses between attempts while hosts report errors.
_RETRY_FIRST_S: Final = 1.0
_RETRY_LONGEST_S: Final = 15.0


class Attachment:
    """Call `join`, and `leave` even if that has failed."""

    def __init__(self, plan: Plan, joined: os.stat_result | None = None) -> None:
        #: The run directory, once this client or its parent process has joined.
        self._joined = joined
        self._plan = plan
        self._run = RunDirectory(plan.data_dir)
        self._file: ClientFile | None = None
        self._backoff = Backoff(SYSTEM.random, _RETRY_FIRST_S, _RETRY_LONGEST_S)
        #: Why the last host could not start, and when to try again.
        self._failure, self._retry_at = "", -inf

    def successor(self) -> Attachment:
        """A new attachment to the same store, as a forked child needs."""
        return Attachment(self._plan, self._joined)

    async def join(self, timeout_s: float | None) -> ClientFile:
        """Wait until the store is served. Raises a StartupError, or TimeoutError."""
        obstacle: StartupError | None = None
        with self._explained(), anyio.move_on_after(timeout_s):
            if self._joined and not (self._run.path.exists() and os.path.samestat(self._run.path.stat(), self._joined)):
                raise self._gone()
            self._run.create()
            self._joined = self._run.path.stat()
            while (file := self._try_to_join()) is None:  # noqa: ASYNC110  # a wait for flock cannot be cancelled
                await anyio.sleep(_POLL_S)
            self._file = file
            while True:
                earlier, obstacle = obstacle, None
                if (obstacle := await self._find_host()) is None:
                    return file
                if is_open_here(self._run.data_dir):
                    raise obstacle
                if earlier is None:
                    LOG.warning("waiting for the store: %s", obstacle)
                await anyio.sleep(_POLL_S)
        raise obstacle or TimeoutError(
            f"{self._run.data_dir} was not ready within {timeout_s:g} s (open_timeout_s): its host may be loading, "
            f"waiting for its cluster, paused, or on another machine; see {self._run.log}"
        )

    def _try_to_join(self) -> ClientFile | None:
        run = self._run
        if (lock := run.try_lock(run.join_lock)) is None:
            return None
        with lock:
            has_host = is_locked(run.host_lock)
            if run.has_clients() or (has_host and read_terms(run).is_server):
                self._check_terms()
            elif has_host:
                return None  # it is about to exit
            elif not run.terms.exists() or self._plan.terms.may_replace(read_terms(run)):
                write_terms(run, self._plan.terms)
            return run.add_client()

    def _check_terms(self) -> None:
        running = read_terms(self._run)
        if conflicts := self._plan.terms.conflicts(running, self._plan.named):
            holder = "`trimaran serve`" if running.is_server else "another process"
            raise StoreConflictError(
                f"{self._run.data_dir} is open in {holder}, and {'; '.join(conflicts)}. Use the same everywhere; to "
                "change it, first stop all processes that have the store open"
            )

    async def before_dial(self, endpoint: ServerEndpoint) -> None:
        """Waits while a host starts. Raises DialFailed if none can."""
        if endpoint.path != str(self._run.socket):
            return
        try:
            with self._explained():
                obstacle = await self._find_host(is_takeover=True)
        except StartupError as error:
            if str(error) != self._failure:
                LOG.error("the store has no host: %s", error)
            self._failure, self._retry_at = str(error), SYSTEM.monotonic() + self._backoff.next_s()
            obstacle = error
        if obstacle is not None:
            raise DialFailed(str(obstacle))
        self._failure, self._retry_at = "", -inf
        self._backoff.reset()

    async def _find_host(self, *, is_takeover: bool = False) -> StartupError | None:
        """None once the store is served; otherwise an obstacle that may pass. Raises the error of a failed start."""
        run, launches = self._run, 0
        while True:
            if self._file is None or not self._file.is_in_place():
                raise self._gone()
            if run.is_served():
                self._check_terms()  # a server may have started meanwhile
                return None
            if SYSTEM.monotonic() < self._retry_at:
                return StartupError(self._failure)
            if is_locked(run.host_lock):
                request_socket(run.data_dir)
                await anyio.sleep(_POLL_S)
                continue
            if read_terms(run).is_server:
                return StartupError(
                    f"`trimaran serve` has stopped on {run.data_dir}: start it again. To continue without it and its "
                    f"settings, stop all processes that have the store open, and delete {run.terms}"
                )
            if (lock := run.try_lock(run.host_lock)) is None:
                await anyio.sleep(_POLL_S)
                continue
            with lock:
                if is_locked(run.data_dir / LOCK):
                    return StorageLockedError(
                        f"{run.data_dir} is in use by a node or command that does not share it: stop that, or open "
                        "it with open_store there too"
                    )
                if (launches := launches + 1) > _LAUNCHES_MAX:
                    raise StartupError(f"the host of {run.data_dir} keeps exiting: see {run.log}")
                if is_takeover:
                    LOG.warning("the store's host has stopped (see %s); starting another", run.log)
                await launch(self._plan, run, lock)

    async def leave(self, timeout_s: float = _EXIT_S) -> None:
        """The last client waits for the host, so that the program can then exit, or copy or delete the directory."""
        if self._file is None:
            return
        run, ends_at = self._run, SYSTEM.monotonic() + timeout_s
        try:
            self._file.close()
            while is_locked(run.host_lock) and not run.has_clients() and not read_terms(run).is_server:
                if SYSTEM.monotonic() > ends_at:
                    raise TimeoutError(f"it has not exited within {timeout_s:g} s")
                with anyio.CancelScope(shield=True):
                    await anyio.sleep(_POLL_S)
        except (OSError, StoreConflictError) as error:
            LOG.warning("the host of %s may still be running: %s", run.data_dir, error)

    def _gone(self) -> StorageError:
        return StorageError(f"{self._run.path} was deleted, moved or replaced while the store was open")

    @contextmanager
    def _explained(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            advice = "; all processes must run as the user who owns it" if isinstance(error, PermissionError) else ""
            raise StorageError(f"data directory {self._run.data_dir} cannot be used: {error}{advice}") from error
