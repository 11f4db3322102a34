"""Archives the member's log entries at each interval, and decides which timeline they belong to.

Invariants: a timeline is continued only by the history that began it. The head is written after the files that it covers,
and also while nothing changes, so it shows up to when the archive is complete.
"""

from __future__ import annotations

import secrets
from functools import partial
from typing import Final

import trio
from google.protobuf.wrappers_pb2 import BytesValue

from trimaran.api.errors import ApiError, PermissionDenied, UserNotFound
from trimaran.hooks.storage import StorageError
from trimaran_backup.catalog import Catalog, timelines
from trimaran_backup.errors import ArchiveError
from trimaran_backup.files import LINK_BYTES, write_file, write_head
from trimaran_backup.names import ArchiveFile, FileKind, Timeline
from trimaran_backup.run import Failures, Position, Run, request
from trimaran_support.journal import READ_PATH, REPORT_BYTES, Link, Point, Query, Report

#: The rest of the interval is for the upload.
_WAIT_SHARE: Final = 0.8
_RETRY_MAX_S: Final = 5.0
#: How long a stop or a change of leader waits for the last upload.
_FLUSH_S: Final = 2.0
#: No log has this point, so a read after it returns only the member's own.
_NOWHERE: Final = Point(2**63, 0, 0, 0)


class Changes:
    def __init__(self, run: Run) -> None:
        self._run = run
        self._failures = Failures(run, "changes")
        self._key_id: str | None = None
        self._read_at = trio.current_time()
        #: A new timeline until it is written to. A failed upload may still arrive, so a retry must use the same one.
        self._begun: Timeline | None = None

    async def archive(self) -> None:
        """Until cancelled. Raises ApiError."""
        run = self._run
        try:
            while True:
                try:
                    await self._step(await self._resume(), 0.0)
                    run.needs_review()
                    while run.position is not None:
                        self._failures.succeeded()
                        due = self._read_at + _WAIT_SHARE * run.options.interval_s
                        await self._step(run.position, due - trio.current_time())
                except (ArchiveError, StorageError) as error:
                    self._failures.failed(error)
                    await trio.sleep(min(run.options.interval_s, _RETRY_MAX_S))
        except (trio.Cancelled, ApiError) as error:
            if not isinstance(error, (PermissionDenied, UserNotFound)):
                await self._flush()
            raise

    async def _flush(self) -> None:
        """So that a planned stop leaves nothing unarchived. The other members may have stopped, so it needs no quorum."""
        problem = f"it took more than {_FLUSH_S:g} s"
        with trio.move_on_after(_FLUSH_S) as scope:
            scope.shield = True
            try:
                position = self._run.position or await self._find((await self._read(Query(_NOWHERE, is_local=True)))[0])
                while position is not None:
                    after = position.tip
                    report, entries = await self._read(Query(after, is_local=True))
                    if not entries:
                        break
                    position = position._replace(tip=report.reached)
                    await self._run.in_thread(partial(self._write, position, after, entries))
            except (ArchiveError, StorageError, ApiError) as error:
                problem = str(error)
            else:
                return
        self._run.log.warning("backup_not_flushed", error=problem, next_step="the next leader archives the rest")

    async def _read(self, query: Query) -> tuple[Report, bytes]:
        data = BytesValue.FromString(await self._run.client.backend.call(READ_PATH, request(query))).value
        return Report.decode(data), data[REPORT_BYTES:]

    async def _resume(self) -> Position:
        own, _ = await self._read(Query(_NOWHERE))
        return await self._find(own) or await self._new_timeline(own)

    async def _find(self, own: Report) -> Position | None:
        """Where the newest timeline of this cluster ends."""
        run = self._run
        existing = timelines(await run.in_thread(run.destination.names))
        timeline = next((each for each in reversed(existing) if each.cluster_id == own.cluster_id), None)
        if timeline is None:
            return None
        folder = run.destination.folder(str(timeline))
        catalog = await run.in_thread(partial(Catalog.read, folder))
        # A snapshot may be ahead of the changes, which should not skip what is before it.
        ends = [file.end for file in (*catalog.files, catalog.head) if file and file.kind is not FileKind.SNAPSHOT]
        return Position(folder, timeline.id, max(ends, default=catalog.tip or own.reached))

    async def _new_timeline(self, own: Report) -> Position:
        run = self._run
        existing = timelines(await run.in_thread(run.destination.names))
        number = existing[-1].number + 1 if existing else 1
        timeline = self._begun = self._begun or Timeline(number, own.cluster_id, secrets.token_hex(4))
        folder = run.destination.folder(str(timeline))
        await run.in_thread(folder.make)
        run.oldest = run.newest = None
        run.is_complete = False
        if existing:
            run.log.warning(
                "backup_new_history",
                folder=str(folder),
                reason="the other folders are from another cluster, or from before a restore",
                next_step="delete them when you no longer need them: retention applies only to this folder",
            )
        return Position(folder, timeline.id, own.reached)

    async def _step(self, position: Position, wait_s: float) -> None:
        run, after = self._run, position.tip
        report, entries = await self._read(Query(after, wait_s))
        self._read_at = trio.current_time()
        if report.link is Link.DIVERGES:
            position = await self._new_timeline(report)
        position = position._replace(tip=report.reached)
        key_id = await run.in_thread(partial(self._write, position, after, entries))
        self._begun = None
        if report.link is Link.GAP:
            run.counters.gaps += 1
            run.log.warning(
                "backup_gap",
                after_revision=after.revision,
                before_revision=report.reached.revision,
                reason="this member no longer has the changes since the last upload; a full snapshot follows",
            )
        run.position = position
        if report.link is not Link.CONTINUES or key_id != self._key_id:
            self._key_id = key_id
            run.needs_review()
        elif run.is_complete:
            run.newest = position.tip

    def _write(self, position: Position, after: Point, entries: bytes) -> str:
        """Blocks. Returns the ID of the active key."""
        folder, timeline_id, tip = position
        key = self._run.active_key()
        key_id = "" if key is None else key.id
        if entries:
            file = ArchiveFile(FileKind.CHANGES, after.index + 1, tip, timeline_id, key_id)
            write_file(folder, file, after.fingerprint.to_bytes(LINK_BYTES) + entries, key)
        write_head(folder, ArchiveFile(FileKind.HEAD, tip.index, tip, timeline_id))
        return key_id
