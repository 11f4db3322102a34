"""Keeps a program attached to a shared store: finds or starts a host whenever the program's client needs to connect.

That happens when the store is opened (`Attachment.join`), and again after a host has died (`Attachment.before_dial`).
If the program's release or settings differ from the host's, `Attachment.apply_pending` replaces the host when that is
due.

Invariant: a program that has had a store never creates an empty one in its place. If someone deletes the data directory
while the store is open, the program's calls fail. Starting a host on a new directory would hide that the data is gone.
"""

from __future__ import annotations

import os
from contextlib import suppress
from math import inf
from typing import Final

import anyio

from trimaran.backoff import Backoff
from trimaran.disk.datadir import is_open_here
from trimaran.failures import StartupError
from trimaran.file_status import exists, seems
from trimaran.hooks.storage import StorageError
from trimaran_client.life.holders import Holders
from trimaran_client.life.in_progress import in_progress
from trimaran_client.life.tasks import Tasks
from trimaran_client.process.file_locks import is_locked
from trimaran_client.process.log_relay import LOG
from trimaran_client.process.system import SYSTEM
from trimaran_client.remote.endpoint import ServerEndpoint, parse_endpoint
from trimaran_client.remote.visits import Visits
from trimaran_host.shared.decision import Facts, OwnState, Role, Step, StoreState, awaits_successor
from trimaran_host.shared.differences import conflict, log_standing, unprotected
from trimaran_host.shared.launch import EXIT_S, launch, leave
from trimaran_host.shared.notices import NoticeReader
from trimaran_host.shared.participant import POLL_S, Participant
from trimaran_host.shared.plan import DefaultTimeout, Plan
from trimaran_host.shared.restarts import Restarts
from trimaran_host.shared.run_directory import ClientFile, RunDirectory
from trimaran_host.shared.terms import Standing, StoreConflictError, Terms, environment_hash
from trimaran_settings.protections import BACKUP, forgotten_in
from trimaran_support.dial_errors import DialFailed

#: A host that dies this often before it is ready was not just killed.
_LAUNCHES_MAX: Final = 3
_PENDING_POLL_S: Final = 1.0
#: The first and the longest pause after a successor has left the old host in place.
_SUCCESSOR_RETRY_S: Final = (15.0, 600.0)
#: How long a close waits for a successor that may be able to reach the backup.
_RESCUE_S: Final = 10.0


class Attachment(Participant):
    """A program's use of a shared store: `join`, then `leave` even if that fails. A forked child passes `parent`."""

    def __init__(self, plan: Plan, parent: Attachment | None = None) -> None:
        super().__init__(RunDirectory(plan.data_dir), plan.terms, environment=environment_hash(plan.environment))
        self.plan, self.notices = plan, NoticeReader(self.run)
        self._visits, self._restarts = Visits(), Restarts()
        self._backoff, self._successor_at = Backoff(*_SUCCESSOR_RETRY_S, SYSTEM.random), -inf
        self._successor_error: Exception | None = None
        #: Whether a host has served it, and the content of `host.lock` when it last looked.
        self._was_served, self._failure = False, ""
        #: The terms that it has accepted, the data directory once it has joined, and whether that has had data.
        self._accepted: Terms | None = parent._accepted if parent else None
        self._standing: Standing | None = parent._standing if parent else None
        self._directory: os.stat_result | None = parent._directory if parent else None
        self._had_data: bool = parent._had_data if parent else False
        if parent:
            self.last_seen, self.was_in_force = parent.last_seen, parent.was_in_force

    async def join(self, timeout_s: float | None) -> ClientFile:
        """Wait until the store is served. Raises a StartupError, or TimeoutError."""
        is_opening = self._accepted is None
        await self._wait_until_served(timeout_s)
        running = self.facts.terms
        if is_opening and running:
            accepted, self._accepted = self._accepted, None  # so that another attempt is checked too
            await self._check_opening(running, timeout_s)
            self._accepted = accepted
        return self.file

    async def _check_opening(self, running: Terms, timeout_s: float | None) -> None:
        """Raise if the host lacks something that is too slow to check at each dial."""
        own, facts = self.terms, self.facts
        standing = facts.standing(own)
        is_swapping = standing is Standing.PENDING and own.adds(running, facts.waived)
        has_new_observer = standing is not Standing.ADDING and own.gains(running, facts.waived)
        if is_swapping or has_new_observer:
            await self._check_pending(running, timeout_s)
            with self.run.explained():
                latest = self.run.observe()
            if latest.terms == running and (error := unprotected(self.plan, running, latest, with_observers=True)):
                raise error
        if own.restores and not running.restores:
            from trimaran_host.shared.restore_check import (
                require_current,  # only now, because it loads the backup's code
            )

            await require_current(self.plan, running, facts)

    async def _check_pending(self, running: Terms, timeout_s: float | None) -> None:
        """Raise now if a protection that takes effect only after the old processes could not start then.

        A successor checks its settings first, and exits if they are not due.
        """
        with self.run.explained(), anyio.move_on_after(timeout_s) as limit:
            while (lock := self.run.try_lock(self.run.next_lock)) is None:  # noqa: ASYNC110  # flock cannot be cancelled
                await anyio.sleep(POLL_S)
            try:
                await launch(self.plan, self.run, lock, pending=self.terms._asdict())
            except StartupError:
                if self.terms.adds(running, self.run.observe().waived):  # a new observer may have proved optional
                    raise
        if limit.cancelled_caught:
            raise TimeoutError(
                f"the new settings were not checked within {timeout_s:g} s (open_timeout_s): see {self.run.log}"
            )

    async def _wait_until_served(self, timeout_s: float | None) -> None:
        obstacle: Exception | None = None
        with self.run.explained(), anyio.move_on_after(timeout_s) as limit:
            async with Tasks() as tasks:
                tasks.start_soon(self._wait_with_member, limit, timeout_s)
                while True:
                    earlier, obstacle = obstacle, None
                    if (obstacle := await self._find_host()) is None:
                        return
                    if obstacle is self.me.error or seems(is_open_here, self.run.data_dir):
                        raise obstacle
                    if earlier is None:
                        LOG.warning("waiting for the store: %s", obstacle)
                    await anyio.sleep(POLL_S)
        if self._was_served:  # its successor is taking over, and its calls wait for that
            return
        reason = self.notices.outage() or (
            "its host may be loading, waiting for its cluster, paused, or on another machine"
        )
        raise obstacle or TimeoutError(
            f"{self.run.data_dir} was not ready within {timeout_s:g} s (open_timeout_s): {reason}; see {self.run.log}"
        )

    async def _wait_with_member(self, limit: anyio.CancelScope, timeout_s: float | None) -> None:
        """While the host of a cluster's member runs, log its warnings, and suspend the default timeout."""
        while True:
            await anyio.sleep(_PENDING_POLL_S)
            with suppress(OSError):  # joining reports it
                if has_member := is_locked(self.run.member_lock):
                    self.notices.log_new()
                if isinstance(timeout_s, DefaultTimeout):
                    limit.deadline = inf if has_member else min(limit.deadline, anyio.current_time() + timeout_s)

    async def before_dial(self, endpoint: ServerEndpoint) -> None:
        """Waits while a host starts. Raises DialFailed if none can."""
        if endpoint.path != str(self.run.socket):
            return
        try:
            with self.run.explained():
                obstacle = await self._find_host()
        except StartupError as error:
            self._failure, obstacle = self.run.read_failure(), error  # the host has reported it there too
            self._failed(str(error))
        if isinstance(obstacle, StoreConflictError | StorageError) and obstacle is self.me.error:
            self._failed(str(obstacle))
        if obstacle is not None:
            raise DialFailed(str(obstacle))

    def after_dial(self, endpoint: ServerEndpoint) -> None:
        """Raises DialFailed if the terms have changed since `before_dial` accepted them.

        The dial may then have reached the next host, which must get no call until another dial has checked its terms.
        """
        if endpoint.path != str(self.run.socket):
            return
        try:
            with self.run.explained():
                running = self.run.read_terms()
        except StartupError as error:
            raise DialFailed(str(error)) from error
        if running != self._accepted:
            raise DialFailed("its host was replaced while the client was connecting")

    async def apply_pending(self) -> None:
        """Start a successor whenever its terms are due, or the host's backup fails. Runs until it is cancelled."""
        has_backup = BACKUP in self.terms.protections()
        while True:
            await anyio.sleep(_PENDING_POLL_S)
            try:
                is_pending = self.last_seen and self.last_seen != self.terms and not self.last_seen.is_server
                may_be_due = is_pending or (has_backup and self.run.has_failing_backup())
                if may_be_due and self.turn(Role.CONNECTED_PROGRAM) is Step.SUCCEED:
                    await self._replace_host()
            except (OSError, StartupError) as error:
                LOG.error("the pending change to %s cannot take effect: %s", self.run.data_dir, error)
                await anyio.sleep(self._backoff.next_wait())

    async def rescue_backup(self) -> None:
        """Before leaving, replace a host whose uploads fail, if `apply_pending` has not finished doing so.

        Otherwise the writes of a program that closes soon after it has opened would be missing from the backup.
        """
        try:
            with anyio.move_on_after(_RESCUE_S, shield=True):
                while self._may_rescue():
                    in_progress().delay_exit(_RESCUE_S + EXIT_S)
                    if self.turn(Role.CONNECTED_PROGRAM) is Step.SUCCEED:
                        await self._replace_host()
                    elif not awaits_successor(self.facts, self.me):
                        return
                    await anyio.sleep(POLL_S)
        except (OSError, StartupError) as error:
            LOG.error("the host of %s cannot be replaced, although its backup fails: %s", self.run.data_dir, error)

    def _may_rescue(self) -> bool:
        """Whether a host with other variables has failed to upload, and either still runs or is being replaced."""
        if BACKUP not in self.terms.protections():
            return False
        failed = self.run.failed_environments()
        if not failed or self._environment in failed:
            return False
        facts = self.run.observe()
        return facts.needs_rescue_by(self.terms) or facts.store is StoreState.STARTING

    def keep_locks(self, holders: Holders) -> None:
        """Have the host end the locks that outlast the close once their blocks or this process have ended, but no sooner."""
        for lease_id in holders.kept_leases:
            self.file.add(lease_id)
        if holders.has_kept:
            kept, self.file = self.file, ClientFile()
            holders.after_kept(kept.close)

    async def leave(self, timeout_s: float | None = None) -> None:
        self._visits.close()
        await leave(self, Role.LEAVING_PROGRAM, timeout_s)

    async def _find_host(self) -> Exception | None:
        """Find or launch a host. Returns None once it serves, else why not. Raises the error of a failed start."""
        run, launches = self.run, 0
        while (step := await self.next_step(Role.PROGRAM)) is not Step.DIAL:
            if step is Step.REFUSE:
                return self.me.error or run.obstacle(self.facts.store)
            if self.facts.store is StoreState.SERVED:
                await self._replace_host()
                continue
            with self.take_lock() as lock:
                if (launches := launches + 1) > _LAUNCHES_MAX:
                    raise StartupError(f"the host of {run.data_dir} keeps exiting: see {run.log}")
                if self._was_served:
                    LOG.warning("the store's host has stopped (see %s); starting another", run.log)
                await launch(
                    self.plan, run, lock, **({"pending": self.terms._asdict()} if step is Step.SUCCEED else {})
                )
        return None

    async def _replace_host(self) -> None:
        try:
            await launch(self.plan, self.run, self.take_lock(), pending=self.terms._asdict())
        except (OSError, StartupError) as error:
            LOG.error("the pending change to %s cannot take effect: %s", self.run.data_dir, error)
            self._successor_error = error
        else:
            self._successor_error = None
        # A cancelled launch sets no pause. It may have killed the successor, so `rescue_backup` must launch another.
        if not self._is_satisfied():
            self._successor_at = SYSTEM.monotonic() + self._backoff.next_wait()

    def _is_satisfied(self) -> bool:
        facts = self.facts
        return facts.store is StoreState.SERVED and facts.terms == self.terms and not facts.failed_environments

    def _failed(self, error: str) -> None:
        if self._restarts.failed(error, SYSTEM.monotonic()):
            LOG.error("the store has no host: %s", error)

    def with_own_state(self, me: OwnState) -> OwnState:
        if me.role is Role.LEAVING_PROGRAM:
            return me
        if error := self._check_store(me) or self._check_terms():
            return me._replace(error=error)
        facts, restarts, now = self.facts, self._restarts, SYSTEM.monotonic()
        if not me.has_entry:
            return me
        if facts.store is StoreState.SERVED:
            self._was_served = True
            restarts.served(now)
            if self._is_satisfied():
                self._backoff.reset()
                self._successor_at = -inf
            is_pausing = now < self._successor_at
            is_unprotected = is_pausing and facts.standing(self.terms) is Standing.ADDING
            return me._replace(is_pausing=is_pausing, error=self._successor_error if is_unprotected else None)
        restarts.missing(now)
        if self._was_served and facts.failure not in ("", self._failure):
            self._failed(facts.failure.partition(" ")[2])
        self._failure = facts.failure if self._was_served else ""
        is_pausing = SYSTEM.monotonic() < restarts.due_at
        error = StartupError(restarts.error) if is_pausing and restarts.error else None
        return me._replace(is_pausing=is_pausing, error=error)

    def _check_store(self, me: OwnState) -> StartupError | None:
        """Return an error if the store was deleted, moved or replaced; else prepare the run directory for joining."""
        path, has_data = self.run.data_dir, self.facts.has_data
        is_same = self._directory is None or (exists(path) and os.path.samestat(path.stat(), self._directory))
        if not is_same or (self._had_data and not has_data):
            return StorageError(f"{path} was deleted, moved or replaced while the store was open")
        self._had_data = self._had_data or has_data
        if me.role is Role.PROGRAM and not me.has_entry:
            self.run.create()
            if self.last_seen is not None:  # the next host must know that this client may hold a lock
                self._visits.add(parse_endpoint(str(path)))
            self._directory = path.stat()
        return None

    def _check_terms(self) -> StartupError | None:
        facts, running = self.facts, self.facts.terms
        if facts.store not in (StoreState.SERVED, StoreState.STARTING, StoreState.VACANT):
            return None
        if running is None:
            return None if self.last_seen else self.run.unknown_terms()
        if facts.store is StoreState.SERVED:
            facts = self.facts = self._forget_by_variable(running)
        is_opening, standing = self._accepted is None, facts.standing(self.terms)
        if running != self._accepted and (error := conflict(self.plan, running, facts, is_opening=is_opening)):
            return error
        if facts.store is not StoreState.SERVED:  # only then has a host said which of its protections are waived
            return None
        if error := unprotected(self.plan, running, facts, with_observers=False):
            return error
        if (running, standing) != (self._accepted, self._standing):
            log_standing(self.plan, running, facts, is_opening=is_opening)
            self._accepted, self._standing = running, standing
        return None

    def _forget_by_variable(self, running: Terms) -> Facts:
        """Waive the host's protections that this program omits on purpose, as `trimaran forget` does."""
        facts, forgotten = self.facts, forgotten_in(self.plan.environment)
        names = [name for name in self.terms.omits(running, facts.waived) if name in forgotten]
        self.run.waive(running, names)
        return facts._replace(waived=facts.waived | {(running.digest, name) for name in names})
