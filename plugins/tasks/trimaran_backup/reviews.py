"""Reviews the archive now and then: lists it, deletes expired files, and adds a full snapshot if one is needed.

Each decision is made from a listing of the destination, so it does not matter which member made the last one. Neither a
failed expiry nor a failed snapshot holds up the other, and the changes are archived meanwhile.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable
from functools import partial
from math import inf
from typing import Final

import trio

from trimaran.api.errors import ApiError
from trimaran.hooks.storage import StorageError
from trimaran_backup.about import About, read_about, write_about
from trimaran_backup.catalog import Catalog, Finding
from trimaran_backup.destination import Destination
from trimaran_backup.errors import ArchiveError, MixedHistoriesError
from trimaran_backup.expiry import expire
from trimaran_backup.files import read_note, write_note
from trimaran_backup.names import AGES, ArchiveFile, FileKind
from trimaran_backup.options import RETENTION_S
from trimaran_backup.pacing import files_per_snapshot
from trimaran_backup.ranges import Target
from trimaran_backup.run import Failures, Position, Run
from trimaran_backup.snapshots import save_snapshot
from trimaran_backup.superseded import delete_superseded
from trimaran_cipher.cipher import Key
from trimaran_support.journal import Witness

#: A listing finds files that someone has deleted. There is one after this many intervals, and at least one per hour.
_REVIEW_INTERVALS: Final = 60
_REVIEW_S: Final = 3600.0
#: If the files of a restore are bounded, there is also one after this many. The regular uploads make 80 in 60 intervals.
_REVIEW_FILES: Final = 90
#: Each attempt may write the whole state to the member's disk, so the delay doubles up to this.
_RETRY_MAX_S: Final = 600.0
#: A run counts as one of the first after a snapshot has fallen due while fewer files than this have followed.
_FIRST_FILES: Final = 6


class Reviews:
    def __init__(self, run: Run) -> None:
        self._run = run
        self._failures = Failures(run, "review")
        self._expiry_failures = Failures(run, "expiry")
        self._tidy_failures = Failures(run, "cleanup")
        self._folder_failures = Failures(run, "expiry of folders")
        self._ages_failures = Failures(run, "ages")
        self._about_failures = Failures(run, "retention")
        self._snapshot_failures = Failures(run, "snapshot")
        #: After a failure. A snapshot may have filled the destination, which also causes reviews.
        self._no_snapshot_until = trio.current_time()
        self._began = trio.current_time()
        #: The folders that are kept are listed at each attempt, so there is only one in each snapshot interval.
        self._folders_due_at = trio.current_time()
        #: The overlapping files that agree with the others.
        self._compared: set[ArchiveFile] = set()
        #: How many files of changes the latest point may need before a snapshot is due.
        self._files_max = inf

    async def repeat(self) -> None:
        """Review the archive whenever that is due, until cancelled."""
        run = self._run
        await run.review.wait()
        while True:
            run.review, run.files_until_review = trio.Event(), inf
            assert run.position is not None
            run.memory.is_reviewed = False
            try:
                wait_s = await self._review(run.position)
            except (ArchiveError, StorageError) as error:
                self._failures.failed(error)
                wait_s = _retry_delay_s(run.options.interval_s, self._failures.count)
            else:
                self._failures.succeeded()
                run.memory.is_reviewed = True
            run.files_until_review = _REVIEW_FILES if run.options.bounds_files else inf
            with trio.move_on_after(wait_s):  # the end of an outage sets the event
                await run.review.wait()

    async def complete(self, position: Position, on_first_snapshot: Callable[[], None]) -> None:
        """Add a snapshot if the tip cannot be restored without one. Raises ArchiveError, StorageError, ApiError."""
        if not (catalog := await self._list(position)).is_complete:
            if not catalog.has_snapshot:
                on_first_snapshot()
            await save_snapshot(self._run, position, await self._run.in_thread(self._run.active_key))

    async def make_up(self, position: Position, on_snapshot: Callable[[], None]) -> None:
        """A review at the stop. Only the first runs after a snapshot falls due try it, because it may always take too long."""
        run = self._run
        run.review = trio.Event()
        catalog = await self._list(position)
        recent = catalog.files[-_FIRST_FILES:]
        intervals = {file.end.second // run.options.snapshot_interval_s for file in recent}
        key_ids = {file.key_id for file in recent if file.kind is not FileKind.HEAD}
        files = len(_latest_changes(catalog))
        has_many_files = files >= self._files_max and files % self._files_max < _FIRST_FILES
        if len(intervals) > 1 or len(key_ids) > 1 or has_many_files:
            if await self._expire(catalog):
                catalog = await self._list(position)
            if self._needs_snapshot(catalog, position, key := await run.in_thread(run.active_key)):
                on_snapshot()
                await save_snapshot(run, position, key)
                await record_ages(run, position.folder)
        await self._expire_folders(position, catalog)

    async def _review(self, position: Position) -> float:
        """Expire old files, and add a snapshot if one is due. Returns the time until the next review."""
        run, options = self._run, self._run.options
        catalog = await self._list(position)
        is_outdated = await self._expire(catalog)
        if catalog.snapshots:
            with self._ages_failures.counted():
                await record_ages(run, catalog.folder)
        if is_outdated:
            self._no_snapshot_until = trio.current_time()  # there may be space for it now
            catalog = await self._list(position)
        key = await run.in_thread(run.active_key)
        if not self._needs_snapshot(catalog, position, key):
            self._snapshot_failures.succeeded()
        elif trio.current_time() >= self._no_snapshot_until:
            catalog = await self._add_snapshot(position, key) or catalog
        await self._expire_folders(position, catalog)
        if self._snapshot_failures.count:
            due_in_s = self._no_snapshot_until - trio.current_time()
        else:
            due_in_s = options.snapshot_interval_s - self._snapshot_age_s(catalog, position)
        longest_s = min(options.snapshot_interval_s, _REVIEW_INTERVALS * options.interval_s, _REVIEW_S)
        # A review records the ages. They are frequent at first, so that at least half of even a short run counts.
        longest_s = min(longest_s, trio.current_time() - self._began)
        return max(min(options.interval_s, 1.0), due_in_s if 0 < due_in_s < longest_s else longest_s)

    async def _expire(self, catalog: Catalog) -> bool:
        """Tidy the folder and delete expired files. Returns whether the catalog is outdated now."""
        run, is_outdated = self._run, False
        with self._tidy_failures.counted():
            await run.in_thread(catalog.folder.tidy)
        with self._expiry_failures.counted():
            is_outdated = await expire(run, catalog)
        return is_outdated  # noqa: RET504 -- `counted` suppresses failures

    async def _expire_folders(self, position: Position, catalog: Catalog) -> None:
        run = self._run
        if catalog.is_complete and trio.current_time() >= self._folders_due_at:
            with self._folder_failures.counted():
                await delete_superseded(run, position, catalog)
                if not run.review.is_set():
                    self._folders_due_at = trio.current_time() + run.options.snapshot_interval_s

    async def _add_snapshot(self, position: Position, key: Key | None) -> Catalog | None:
        """Save a snapshot, and return the new catalog; None if that has failed."""
        run, failures = self._run, self._snapshot_failures
        try:
            await save_snapshot(run, position, key)
            await record_ages(run, position.folder)
            catalog = await self._list(position)
            if not run.review.is_set():
                await run.in_thread(partial(catalog.plan, Target()))
        except (ArchiveError, StorageError, ApiError) as error:
            failures.failed(error)
            self._no_snapshot_until = trio.current_time() + _retry_delay_s(run.options.interval_s, failures.count)
            return None
        failures.succeeded()
        return catalog

    async def _list(self, position: Position) -> Catalog:
        run = self._run
        try:
            catalog = await run.in_thread(partial(Catalog.read, position.folder))
            for file, found in (await run.in_thread(partial(self._check_history, catalog))).items():
                if found.problem:
                    run.found_unusable(file, found.problem)
        except MixedHistoriesError:
            run.memory.abandoned.add(position.folder_id)
            run.is_complete = False
            raise
        catalog = await run.in_thread(partial(catalog.with_findings, catalog.findings | run.findings))
        record = await run.in_thread(partial(read_note, position.folder, AGES))
        run.memory.ages.update(catalog.snapshots, record, trio.current_time())
        witness = await run.witness(position.tip)
        await self._update_about(position, witness)
        if run.options.bounds_files:
            self._files_max = files_per_snapshot(witness.state_bytes)
        if not run.review.is_set():  # otherwise the listing is outdated
            self._publish(catalog)
        return catalog

    async def _update_about(self, position: Position, witness: Witness) -> None:
        run = self._run
        recorded = await run.in_thread(partial(read_about, position.folder))
        run.retention_s = run.options.retention_s or (recorded.retention_s if recorded else RETENTION_S)
        about = About(run.retention_s, witness.incarnations, witness.is_encrypted)
        if about != recorded:
            with self._about_failures.counted():  # a full destination must still expire its files
                await run.in_thread(partial(write_about, position.folder, about))

    def _check_history(self, catalog: Catalog) -> dict[ArchiveFile, Finding]:
        """Verify files inside which another ends, as happens if a copy of this cluster has written here. Blocks."""
        catalog.check_origin()
        inspector = self._run.inspector(catalog)
        ends = sorted(file.end.index for file in catalog.files if file.kind is FileKind.CHANGES)
        for file in _latest_changes(catalog):
            overlaps = ends[bisect_left(ends, file.first_index)] < file.end.index
            if overlaps and file not in self._compared and inspector.can_read(file):
                inspector.verify(file)
                self._compared.add(file)
        return inspector.findings

    def _publish(self, catalog: Catalog) -> None:
        run = self._run
        if run.is_complete and not catalog.is_complete:
            run.memory.gaps += 1
            causes = catalog.listed_problems(1) or [f"files in {catalog.folder} are missing"]
            run.log.warning("backup_gap", reason=f"{'; '.join(causes)}; a full snapshot follows")
        run.is_complete = catalog.is_complete
        run.oldest = catalog.ranges[0].start if catalog.ranges else None
        run.newest = catalog.ranges[-1].end if catalog.ranges else None

    def _needs_snapshot(self, catalog: Catalog, position: Position, key: Key | None) -> bool:
        """Whether a snapshot is due. A new key makes one due, so that the latest point needs only the active key."""
        if not catalog.is_complete or len(_latest_changes(catalog)) >= self._files_max:
            return True
        snapshots = catalog.ranges[-1].snapshots
        newest = [each for each in snapshots if each.end.index == snapshots[-1].end.index]
        is_old = self._snapshot_age_s(catalog, position) >= self._run.options.snapshot_interval_s
        is_due = is_old and newest[0].end.index < position.tip.index
        return is_due or all(each.key_id != ("" if key is None else key.id) for each in newest)

    def _snapshot_age_s(self, catalog: Catalog, position: Position) -> float:
        """The age of the newest snapshot, by whichever clock says more: an early snapshot does no harm."""
        if not catalog.ranges:
            return 0.0
        newest = catalog.ranges[-1].snapshots[-1]
        return max(
            abs(position.tip.second - newest.end.second), self._run.memory.ages.age_s(newest, trio.current_time())
        )


def _latest_changes(catalog: Catalog) -> list[ArchiveFile]:
    """The files of changes that a restore of the latest point downloads."""
    return catalog.ranges[-1].plan(Target()).changes if catalog.ranges else []


async def record_ages(run: Run, folder: Destination) -> None:
    await run.in_thread(partial(write_note, folder, AGES, run.memory.ages.record(trio.current_time())))


def _retry_delay_s(interval_s: float, failures: int) -> float:
    return min(min(interval_s, 1.0) * 2.0 ** min(failures, 20), _RETRY_MAX_S)
