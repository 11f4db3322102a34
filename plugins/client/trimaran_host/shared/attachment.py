"""Makes sure that a shared store has a host whenever its client dials, and that pending terms (terms.py) take effect.

What a client does depends on the files of run_directory.py:

    state of the store   how it shows                         a client that needs a connection
    gone                 the data directory is another one    fails
    cleaned up           its own file is missing              joins again
    served               the socket accepts                   dials
    failing              host.lock has an error               fails until the next host is due (restarts.py)
    starting, stopping   host.lock is locked                  requests the socket, and waits
    server is down       the terms are a server's             waits while it opens; later, fails as for any server
    taken                another program has the data locked  the same
    without a host       none of these                        starts one, if its terms are in force

A client with pending terms starts a *successor* (trimaran_host/succession.py) once no client has the terms in force, or if
those clients start no working host. They are then superseded, and do not take the store back in that way, so hosts never alternate.
"""

from __future__ import annotations

from typing import Final

import anyio

from trimaran.disk.datadir import is_open_here
from trimaran.failures import StartupError
from trimaran_client.file_locks import LockFile, is_locked
from trimaran_client.log_relay import LOG
from trimaran_client.remote.endpoint import ServerEndpoint, request_socket
from trimaran_client.remote.failures import DialFailed
from trimaran_client.remote.retrying import Backoff
from trimaran_client.system import SYSTEM
from trimaran_host.shared.joining import Entry
from trimaran_host.shared.launch import EXIT_S, launch, wait_for_exit
from trimaran_host.shared.plan import Plan
from trimaran_host.shared.restarts import Restarts
from trimaran_host.shared.run_directory import POLL_S, ClientFile, RunDirectory
from trimaran_host.shared.terms import has_server, server_stopped

#: A host that dies this often before it is ready was not just killed.
_LAUNCHES_MAX: Final = 3
#: How long a client leaves an overdue start to those whose terms are in force, which may be paused.
_PATIENCE_S: Final = 3.0
_PENDING_POLL_S: Final = 1.0
#: Superseded terms return only if the newer ones stay unused for longer than it takes to replace a worker.
_SUPERSEDED_S: Final = 60.0
#: The first and the longest pause after a successor has refused the pending terms.
_SUCCESSOR_RETRY_S: Final = (15.0, 600.0)


class Attachment:
    """Call `join`, and `leave` even if that has failed."""

    def __init__(self, plan: Plan, entry: Entry | None = None) -> None:
        self._plan = plan
        self._run = RunDirectory(plan.data_dir)
        self._entry = entry or Entry(plan)
        self._restarts = Restarts()
        #: The content of `host.lock` when it last looked.
        self._failure = ""

    def for_child(self) -> Attachment:
        """A new attachment to the same store, as a forked child needs."""
        return Attachment(self._plan, self._entry.for_child())

    async def join(self, timeout_s: float | None) -> ClientFile:
        """Wait until the store is served. Raises a StartupError, or TimeoutError."""
        obstacle: StartupError | None = None
        with self._run.explained(), anyio.move_on_after(timeout_s):
            while True:
                earlier, obstacle = obstacle, None
                if (obstacle := await self._find_host()) is None:
                    return self._entry.file
                if is_open_here(self._run.data_dir):
                    raise obstacle
                if earlier is None:
                    LOG.warning("waiting for the store: %s", obstacle)
                await anyio.sleep(POLL_S)
        raise obstacle or TimeoutError(
            f"{self._run.data_dir} was not ready within {timeout_s:g} s (open_timeout_s): its host may be loading, "
            f"waiting for its cluster, paused, or on another machine; see {self._run.log}"
        )

    async def before_dial(self, endpoint: ServerEndpoint) -> None:
        """Waits while a host starts. Raises DialFailed if none can."""
        if endpoint.path != str(self._run.socket):
            return
        try:
            with self._run.explained():
                obstacle = await self._find_host(is_takeover=True)
        except StartupError as error:
            self._failure = self._run.read_failure()  # the host has reported it there too
            self._failed(str(error))
            obstacle = error
        if obstacle is not None:
            raise DialFailed(str(obstacle))

    def _failed(self, error: str) -> None:
        if self._restarts.failed(error, SYSTEM.monotonic()):
            LOG.error("the store has no host: %s", error)

    def _note_failure(self) -> None:
        earlier, self._failure = self._failure, self._run.read_failure()
        if self._failure not in ("", earlier):
            self._failed(self._failure.partition(" ")[2])

    async def _find_host(self, *, is_takeover: bool = False) -> StartupError | None:
        """None once the store is served; otherwise an obstacle that may pass. Raises the error of a failed start."""
        run, restarts, launches, vacant_at = self._run, self._restarts, 0, SYSTEM.monotonic()
        while True:
            if not self._entry.is_in_place:
                await self._entry.join()
            is_served, now = run.is_served(), SYSTEM.monotonic()
            self._entry.check_store()
            if is_served:
                self._entry.check_terms()  # a server may have started meanwhile
                restarts.served(now)
                return None
            restarts.missing(now)
            has_host = is_locked(run.host_lock)
            if is_takeover:
                self._note_failure()
            if SYSTEM.monotonic() < restarts.due_at and restarts.error:
                return StartupError(restarts.error)
            if has_host:
                vacant_at = vacant_at if run.read_failure() else now
                request_socket(run.data_dir)
            elif has_server(run):
                return server_stopped(run)
            elif launches == _LAUNCHES_MAX:
                raise StartupError(f"the host of {run.data_dir} keeps exiting: see {run.log}")
            elif now >= restarts.due_at and self._may_start(now - vacant_at) and (lock := run.try_lock(run.host_lock)):
                with lock:
                    if obstacle := run.taken():
                        return obstacle
                    launches += await self._start_host(lock, is_takeover=is_takeover)
                if run.is_served():
                    continue
            await anyio.sleep(POLL_S)

    def _may_start(self, vacant_s: float) -> bool:
        run, running = self._run, self._entry.check_terms()
        if running.digest == self._plan.terms.digest:
            return True
        is_overdue = vacant_s > _PATIENCE_S and not self._entry.was_in_force
        return (is_overdue or not running.is_in_use(run)) and not is_locked(run.next_lock)

    async def _start_host(self, lock: LockFile, *, is_takeover: bool) -> bool:
        """False if another client is starting one."""
        if is_takeover:
            LOG.warning("the store's host has stopped (see %s); starting another", self._run.log)
        if self._entry.check_terms().digest != self._plan.terms.digest:
            lock.close()
            return await self._start_successor()
        await launch(self._plan, self._run, lock)
        return True

    async def _start_successor(self) -> bool:
        if (lock := self._run.try_lock(self._run.next_lock)) is not None:
            await launch(self._plan, self._run, lock, pending=self._plan.terms._asdict())
        return lock is not None

    async def apply_pending(self) -> None:
        """Until cancelled."""
        run, entry, own = self._run, self._entry, self._plan.terms
        backoff, unused_s = Backoff(SYSTEM.random, *_SUCCESSOR_RETRY_S), 0.0
        while True:
            await anyio.sleep(_PENDING_POLL_S)
            try:
                if entry.running and own.may_succeed(entry.running) and entry.is_in_place:
                    running = entry.check_terms()
                    is_unused = not own.must_wait_for(running, run) and run.is_served()
                    unused_s = unused_s + _PENDING_POLL_S if is_unused else 0.0
                    is_due = own.may_succeed(running) and unused_s > (_SUPERSEDED_S if entry.was_in_force else 0)
                    if is_due and await self._start_successor():
                        await anyio.sleep(backoff.next_s())  # in case it has died without a report
            except (OSError, StartupError) as error:
                LOG.error("the pending change to %s cannot take effect: %s", run.data_dir, error)
                await anyio.sleep(backoff.next_s())

    async def leave(self, timeout_s: float = EXIT_S) -> None:
        """The last client waits for the host, so that the program can then exit, or copy or delete the directory."""
        run, has_joined = self._run, self._entry.file.is_in_place()

        def is_exiting() -> bool:
            has_host = is_locked(run.next_lock) or is_locked(run.host_lock)
            return has_joined and has_host and not (run.has_clients() or has_server(run) or is_locked(run.guest_lock))

        self._entry.close()
        await wait_for_exit(run, is_exiting, timeout_s)
