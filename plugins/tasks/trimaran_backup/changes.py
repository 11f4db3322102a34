"""Archives the member's log entries at each interval, and decides which folder they belong to.

Invariants: a folder is continued only by the history that began it. The head is written after the files that it covers,
and also while nothing changes, so it shows up to when the archive is complete.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import Final

import trio
from google.protobuf.wrappers_pb2 import BytesValue

from trimaran.hooks.storage import StorageError
from trimaran_backup.about import read_about
from trimaran_backup.catalog import Catalog
from trimaran_backup.claims import Root
from trimaran_backup.clocks import second_of
from trimaran_backup.destination import Destination
from trimaran_backup.errors import ArchiveError, ForbiddenError
from trimaran_backup.files import LINK_BYTES, read_head, write_file
from trimaran_backup.keeper import settle
from trimaran_backup.names import ArchiveFile, FileKind, FolderName
from trimaran_backup.pacing import Budget
from trimaran_backup.run import Failures, Position, Run, request
from trimaran_support.journal import READ_PATH, REPORT_BYTES, Link, Point, Query, Report, decode_entries
from trimaran_tools import CLOCK_TOLERANCE_S

#: The rest of the interval is for the upload.
_WAIT_SHARE: Final = 0.75
_RETRY_MAX_S: Final = 5.0
#: No log has this point, so a read after it returns only the member's own.
_NOWHERE: Final = Point(2**63, 0, 0, 0)
_OLD_COPY: Final = (
    "this store is not backed up, because it is an older copy of the one whose backup is in {}. To keep this copy, give "
    "it another backup_url. To load the backup's data instead, stop it, move its directory away, and run `trimaran "
    "snapshot restore` and `trimaran backup adopt`"
)


class Changes:
    """Uploads log entries. Its methods raise ApiError, and all but `repeat` also ArchiveError and StorageError."""

    def __init__(self, run: Run) -> None:
        self._run = run
        self._failures = Failures(run, "changes")
        self._key_id: str | None = None
        self._read_at = trio.current_time()
        #: The last file of changes that was written. The head may have failed after it.
        self._written: ArchiveFile | None = None
        self._budget = Budget(run.options.interval_s, trio.current_time())
        self._waiting = trio.CancelScope()

    def upload_now(self) -> None:
        """End the present or the next wait for changes."""
        self._waiting.cancel()

    async def repeat(self) -> None:
        """Upload the changes until cancelled."""
        run = self._run
        while True:
            try:
                position = await self.resume()
                while True:
                    self._failures.succeeded()
                    run.launcher.on_upload(False)
                    due, before = self._read_at + _WAIT_SHARE * run.options.interval_s, position.tip.revision
                    position = await self._step(position, due - trio.current_time())
                    if position.tip.revision != before:
                        self._budget.spend(trio.current_time())
            except (ArchiveError, StorageError) as error:
                self._failures.failed(error)
                run.launcher.on_upload(True)
                await trio.sleep(min(run.options.interval_s, _RETRY_MAX_S))

    async def resume(self) -> Position:
        """Make one upload, to the folder that this cluster continues or to a new one. Needs a quorum."""
        own, _ = await self._read(Query(_NOWHERE))
        position = await self._step(await self._find(own) or await self._new_folder(own), 0.0)
        self._run.needs_review()
        return position

    async def flush(self) -> Position | None:
        """Archive what this member has applied. Needs no quorum. None if the member does not continue any folder."""
        own, _ = await self._read(Query(_NOWHERE, is_local=True))
        position = self._run.position or await self._find(own)
        while position is not None:
            after = position.tip
            report, entries = await self._read(Query(after, is_local=True))
            if report.link is not Link.CONTINUES:
                return None
            if entries:
                position = position._replace(tip=report.reached)
                await self._run.in_thread(partial(self._write, position, after, entries, self._beat()))
            if position.tip.index >= own.reached.index:  # other members may still be adding entries
                break
        return position

    async def _read(self, query: Query) -> tuple[Report, bytes]:
        data = BytesValue.FromString(await self._run.client.backend.call(READ_PATH, request(query))).value
        return Report.decode(data), data[REPORT_BYTES:]

    async def _find(self, own: Report) -> Position | None:
        """Where the newest folder of this cluster ends. Like a directory that is not shared, another user's is skipped."""
        run, ownership = self._run, self._run.ownership
        if ownership.may_be_copy and not await run.is_alone():  # another member may now renew the claim
            ownership.may_be_copy = False
        root = await run.in_thread(ownership.look)
        found = [each for each in reversed(root.folders.values()) if each.cluster_id == own.cluster_id]
        if run.memory.begun:  # a retry must not return to the folder that it has left
            found = [each for each in found if each.id != run.memory.left_id]
        if ownership.gate is not None:  # a copy of this directory may have begun a newer one
            found.sort(key=lambda each: each.id != ownership.tenure.folder_id)
        for folder_name in found:
            folder = run.destination.folder(str(folder_name))
            with suppress(ForbiddenError):
                tip = await run.in_thread(partial(self._tip, folder, folder_name.id))
                if folder_name.id == ownership.tenure.folder_id or await self._is_own(root, folder_name, tip):
                    await self._refuse_old_copy(root, tip)
                    await run.in_thread(partial(ownership.adopt, folder_name.id))
                    run.has_folder.set()
                    return Position(folder, folder_name.id, tip or own.reached)
        await self._refuse_old_copy(root, None)
        return None

    async def _refuse_old_copy(self, root: Root, tip: Point | None) -> None:
        """Raises ArchiveError if the archive has a later claim of this store, or a `tip` that its log lacks.

        Its start refuses most such copies, but may not have reached the archive. The copy would then begin a new
        folder, and make that the current one.
        """
        ownership = self._run.ownership
        if not ownership.may_be_copy:
            return
        if ownership.is_old_copy(root) or (tip and await self._diverges(tip)):
            raise ArchiveError(_OLD_COPY.format(self._run.destination))
        ownership.may_be_copy = False

    async def _diverges(self, tip: Point) -> bool:
        report, _ = await self._read(Query(tip, is_local=True))
        return report.link is Link.DIVERGES

    async def _is_own(self, root: Root, folder_name: FolderName, tip: Point | None) -> bool:
        """Whether this cluster wrote the folder. Its ID proves nothing: all stores with default settings share it."""
        run = self._run
        about = await run.in_thread(partial(read_about, run.destination.folder(str(folder_name))))
        witness = await run.witness(tip or _NOWHERE)
        if about and about.incarnations and witness.incarnations:
            return not set(about.incarnations).isdisjoint(witness.incarnations)
        return witness.knows_point or folder_name.cluster_id in root.restores or witness.has_random_id

    def _tip(self, folder: Destination, folder_id: str) -> Point | None:
        """Find where the folder ends.

        Blocks. A listing may take minutes, so it is only made without a head. An outdated head causes an overlap.
        """
        head = read_head(folder)
        files = [head] if head else Catalog.read(folder).files
        if self._written is not None and self._written.folder_id == folder_id:
            files.append(self._written)
        # A snapshot may be ahead of the changes, which should not skip what is before it.
        ends = [file.end for file in files if file.kind is not FileKind.SNAPSHOT]
        return max(ends or [file.end for file in files], default=None)

    async def _new_folder(self, own: Report) -> Position:
        run, ownership = self._run, self._run.ownership
        root = await run.in_thread(ownership.look)
        existing = list(root.folders.values())
        if run.memory.begun is None:
            if ownership.tenure.folder_id in root.folders:
                run.memory.left_id = ownership.tenure.folder_id
                await run.in_thread(run.heads.leave)
                await run.in_thread(partial(ownership.leave_folder, root, run.environment.new_folder_id()))
            number = existing[-1].number + 1 if existing else 1
            run.memory.begun = FolderName(number, own.cluster_id, ownership.tenure.folder_id)
            source = ownership.tenure.source
            if existing and not (source and source.note):  # superseded.py deletes those
                run.log.warning(
                    "backup_new_history",
                    folder=f"{run.destination}{run.memory.begun}",
                    reason="the other folders have files of another cluster or user, or from before a restore",
                    next_step="if this store lacks their data, stop it and restore them. Retention applies only to this folder",
                )
        folder_name = run.memory.begun
        folder = run.destination.folder(str(folder_name))
        await settle(run)  # first, because a folder without a note would count as an older release's
        await run.in_thread(folder.make)
        run.has_folder.set()
        run.oldest = run.newest = None
        run.is_complete = False
        return Position(folder, folder_name.id, own.reached)

    async def _wait_for_changes(self, after: Point, wait_s: float) -> tuple[Report, bytes]:
        """Wait for the next changes. `upload_now` ends the wait only if there is a new revision."""
        ends_at = trio.current_time() + wait_s
        while (now := trio.current_time()) < ends_at:
            try:
                with self._waiting:
                    return await self._read(Query(after, ends_at - now, linger_s=self._budget.linger_s(now)))
            finally:
                self._waiting = trio.CancelScope()
            if (found := await self._read(Query(after)))[0].reached.revision > after.revision:
                return found
        return await self._read(Query(after))

    async def _step(self, position: Position, wait_s: float) -> Position:
        run, after = self._run, position.tip
        report, entries = await self._wait_for_changes(after, wait_s)
        self._read_at = trio.current_time()
        if report.link is Link.DIVERGES or position.folder_id in run.memory.abandoned:
            is_behind = report.link is Link.DIVERGES and run.ownership.gate is not None and await run.is_alone()
            if is_behind:  # the folder has writes that this directory lacks
                await run.in_thread(run.ownership.step_down)
            report, entries = report._replace(link=Link.DIVERGES), b""
            position = await self._new_folder(report)
        key_id = await self._upload(position, report.reached, entries)
        if report.link is Link.GAP:
            run.memory.gaps += 1
            run.log.warning(
                "backup_gap",
                after_revision=after.revision,
                before_revision=report.reached.revision,
                reason="this member no longer has the changes since the last upload; a full snapshot follows",
            )
        run.position = position._replace(tip=report.reached)
        if report.link is not Link.CONTINUES or key_id != self._key_id:
            self._key_id = key_id
            run.needs_review()
        elif run.is_complete:
            run.newest, run.current_at = report.reached, self._read_at
        return run.position

    async def _upload(self, position: Position, reached: Point, entries: bytes) -> str:
        run = self._run
        try:
            key_id = await run.in_thread(
                partial(self._write, position._replace(tip=reached), position.tip, entries, self._beat())
            )
            run.head_at = self._read_at
        except ArchiveError:
            if run.position is None and run.memory.begun is None:  # it may be full, and have expired files
                run.position = position
                run.needs_review()
            raise
        run.memory.begun = None
        if entries:
            run.count_file()
        return key_id

    def _beat(self) -> int:
        return self._run.environment.new_beat()

    def _write(self, position: Position, after: Point, entries: bytes, beat: int) -> str:
        """Upload the entries and the head. Blocks. Returns the ID of the active key."""
        folder, folder_id, tip = position
        key = self._run.active_key()
        key_id = "" if key is None else key.id
        if self._contradicts_head(after, tip, entries):  # which is about to be replaced
            write_file(folder, ArchiveFile(FileKind.HEAD, after.index, after, folder_id), b"", None)
        if entries:
            file = ArchiveFile(FileKind.CHANGES, after.index + 1, tip, folder_id, key_id)
            write_file(folder, file, after.fingerprint.to_bytes(LINK_BYTES) + entries, key)
            self._written = file
        self._run.heads.write(position, beat)
        return key_id

    def _contradicts_head(self, head: Point, tip: Point, entries: bytes) -> bool:
        """Whether these entries are dated before the head.

        After an idle time, nothing else shows that a clock has gone backwards.
        """
        if self._written is not None and self._written.end == head:
            return False
        seconds = [tip.second, *map(second_of, decode_entries(entries, head.index + 1))]
        return any(0 < second < head.second - CLOCK_TOLERANCE_S for second in seconds)
