"""Runs the backup task in a member: uploads changes, adds snapshots, keeps the store's claim, and reports metrics.

The task does nothing while the store is a standby. At a clean stop, `Archiver.at_stop` uploads the last writes and only
then marks the claim as closed, so a standby that takes over has all of them.

All I/O runs on threads, so a slow destination delays only the archive.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final, TypeVar

import trio

from trimaran.api.errors import ApiError, PermissionDenied
from trimaran.client import Client
from trimaran.failures import failures_of
from trimaran.hooks.storage import StorageError
from trimaran.hooks.tasks import Family, TaskOptions, counter, gauge
from trimaran_backup import keeper
from trimaran_backup.changes import Changes
from trimaran_backup.cleaners import keep_cleaners_out
from trimaran_backup.errors import ArchiveError
from trimaran_backup.launcher import LONG_STOP_S, Launcher
from trimaran_backup.long_stop import POLL_S, LongStop
from trimaran_backup.options import BackupOptions
from trimaran_backup.ownership import Ownership
from trimaran_backup.reviews import Reviews, record_ages
from trimaran_backup.run import Environment, Memory, Position, Run
from trimaran_backup.tenure import Tenure
from trimaran_cipher.keyring import Keyring
from trimaran_support.journal import Point

T = TypeVar("T")

#: How long the end of a run waits for its last upload, and how long `at_stop` usually may take.
FLUSH_S = 2.0
STOP_S = 10.0
RETRY_PAUSES_S: Sequence[float] = (0.5, 1.0, 2.0, 4.0)
_STANDBY_POLL_S: Final = 0.05
_NO_POINT: Final = Point(0, 0, 0, 0)


class Archiver:
    """The backup task. Raises ArchiveError for an invalid URL, and StorageError for an invalid key file."""

    def __init__(
        self,
        given: TaskOptions,
        environment: Environment | None = None,
        *,
        ownership: Ownership | None = None,
        launcher: Launcher | None = None,
    ) -> None:
        self._options: BackupOptions = given.options
        self._log = given.log
        self._environment = environment or Environment()
        self._destination = ownership.destination if ownership else self._environment.destination(self._options.url)
        self._keys = Keyring(Path(self._options.key_file), given.log) if self._options.key_file else None
        store = {name.replace("-", "_"): value for name, value in given.wrappers.get("encrypted", {}).items()}
        self._store_key_file = Path(store["key_file"]).absolute() if "key_file" in store else None
        # Default to an unsaved tenure (tenure.py). The task then finds its folder by the store's log and members.
        tenure = Tenure(self._environment.new_folder_id())
        self._ownership = ownership or Ownership(self._destination, tenure, lambda _: None, given.log)
        self._launcher = launcher or Launcher()
        self._memory = Memory()
        self._run: Run | None = None
        self.at_stop_s = STOP_S + LONG_STOP_S

    def _keyring(self) -> Keyring | None:
        if self._keys is None and self._store_key_file is not None:  # the store has checked this file at startup
            self._keys = Keyring(self._store_key_file, self._log)
        return self._keys

    def _new_run(self, client: Client) -> Run:
        archive = self._environment, self._destination, self._options, self._keyring
        return Run(client, *archive, self._log, self._memory, self._ownership, self._launcher)

    async def __call__(self, client: Client) -> None:
        while self._ownership.is_frozen:  # noqa: ASYNC110  # another thread ends a standby
            await trio.sleep(_STANDBY_POLL_S)
        run = self._run = self._new_run(client)
        changes, is_denied = Changes(run), False
        self._launcher.upload_now = changes.upload_now
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(changes.repeat)
                nursery.start_soon(Reviews(run).repeat)
                nursery.start_soon(keeper.beat, run)
                nursery.start_soon(keeper.watch, run)
                nursery.start_soon(keep_cleaners_out, run)
        except BaseExceptionGroup as group:
            failed, others = group.split(ApiError)
            if failed is None:
                raise
            self._memory.failures += 1
            is_denied = failed.subgroup(PermissionDenied) is not None
            if others is not None:
                raise
            raise failures_of(failed)[0] from None
        finally:
            self._run = None
            run.heads.end()
            self._memory.complete_id = run.position.folder_id if run.position and run.is_complete else ""
            if not is_denied:  # if the quorum is lost, no other member takes over
                with self._last_attempt(FLUSH_S):
                    await changes.flush()

    async def at_stop(self, client: Client, is_leader: bool) -> None:
        """Archive the writes that this member has acknowledged. Only the leader begins a folder or a snapshot."""
        if self._ownership.is_frozen:
            return
        run = self._new_run(client)
        changes, stop = Changes(run), LongStop(run, STOP_S)

        async def complete(on_first_snapshot: Callable[[], None]) -> Position:
            await Reviews(run).complete(resumed := await changes.resume(), on_first_snapshot)
            return resumed

        needs_review, position = False, None
        with self._last_attempt(STOP_S) as limit:
            position = await self._patiently(changes.flush)
            if is_leader:
                if position is None or position.folder_id != self._memory.complete_id:
                    async with stop.for_first_snapshot(limit) as on_first_snapshot:
                        position = await self._patiently(partial(complete, on_first_snapshot))
                await record_ages(run, position.folder)
                needs_review = not self._memory.is_reviewed
                async with stop.for_silence(limit) as on_wait:
                    await self._close(run, position, on_wait)
        # Review the archive now: a short-lived program never gets to it, and has no other member to do it.
        if position and needs_review:
            left_s = max(0, round(limit.deadline - trio.current_time(), 1))
            next_step = "keep the store open until it has saved a snapshot"
            with self._last_attempt(left_s, "backup_not_reviewed", next_step) as limit:
                if await run.is_alone():
                    async with stop.for_snapshot(limit) as on_snapshot:
                        await Reviews(run).make_up(position, on_snapshot)

    async def _patiently(self, upload: Callable[[], Awaitable[T]]) -> T:
        """Run `upload`. With `restore`, retry a failure, because the directory may end with this process."""
        for pause_s in RETRY_PAUSES_S if self._options.restore else ():
            with suppress(ArchiveError):
                return await upload()
            await trio.sleep(pause_s)
        return await upload()

    async def _close(self, run: Run, position: Position, on_wait: Callable[[], None]) -> None:
        """Close a lone member's claim on the archive, unless it is handing over."""
        if await run.is_alone():
            if not run.ownership.is_current:
                await self._claim_late(run, on_wait)
            if run.ownership.is_current and not await run.in_thread(self._launcher.is_handing_over):
                await run.in_thread(partial(run.ownership.close, position.folder))

    async def _claim_late(self, run: Run, on_wait: Callable[[], None]) -> None:
        """A short run may have to claim only now. The date of a heartbeat does not show that its owner is dead."""
        await keeper.settle(run, is_closing=True)
        while run.ownership.awaits_silence and not await run.in_thread(self._launcher.is_handing_over):
            on_wait()
            await trio.sleep(POLL_S)
            await keeper.settle(run, is_closing=True)

    @contextmanager
    def _last_attempt(
        self,
        limit_s: float,
        event: str = "backup_not_flushed",
        next_step: str = "keep the data directory: its next start, or the next leader, archives the rest",
    ) -> Iterator[trio.CancelScope]:
        began, problem = trio.current_time(), ""
        with trio.move_on_at(began + limit_s) as scope:
            scope.shield = True
            try:
                yield scope
            except (ArchiveError, StorageError, ApiError) as error:
                problem = str(error)
            else:
                return
        problem = problem or f"it took more than {round(scope.deadline - began, 1):g} s"
        self._log.warning(event, error=problem, next_step=next_step)

    def metrics(self) -> Sequence[Family]:
        run, memory = self._run, self._memory
        families = [
            gauge("trimaran_backup_active", "Whether this member is archiving.", int(run is not None)),
            counter("trimaran_backup_failures_total", "Failed attempts to update the archive.", memory.failures),
            counter("trimaran_backup_gaps_total", "Times that changes were missed by the archive.", memory.gaps),
        ]
        if run is not None:
            text = "Time since this member last extended what the archive can restore, or began to archive."
            families.append(gauge("trimaran_backup_lag_seconds", text, trio.current_time() - run.current_at))
            for end, point in (("oldest", run.oldest or _NO_POINT), ("newest", run.newest or _NO_POINT)):
                text = f"of the {end} point that the archive can restore; 0 if there is none."
                families.append(gauge(f"trimaran_backup_{end}_timestamp_seconds", f"Unix time {text}", point.second))
                families.append(gauge(f"trimaran_backup_{end}_revision", f"Revision {text}", point.revision))
        return families
