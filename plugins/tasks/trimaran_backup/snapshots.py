"""Takes the archive's full snapshots, and deletes expired files. The changes are archived meanwhile.

Each decision is made from a listing of the destination, so it does not matter which member made the last one.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final

import anyio
import trio

from trimaran.api.errors import ApiError
from trimaran.api.messages import SnapshotResponse
from trimaran.hooks.storage import StorageError
from trimaran_backup.catalog import Catalog
from trimaran_backup.errors import ArchiveError
from trimaran_backup.files import FileWriter
from trimaran_backup.names import ArchiveFile, FileKind
from trimaran_backup.run import Failures, Position, Run, request
from trimaran_encrypted.cipher import Key
from trimaran_support.journal import REPORT_BYTES, SNAPSHOT_PATH, Link, Query, Report

#: A listing finds files that someone has deleted. There is one after this many intervals, and at least one per hour.
_REVIEW_INTERVALS: Final = 60
_REVIEW_S: Final = 3600.0
#: Each attempt may write the whole state to the member's disk, so the delay doubles up to this.
_RETRY_MAX_S: Final = 600.0
_WRITE_BYTES: Final = 1024 * 1024


class Snapshots:
    def __init__(self, run: Run) -> None:
        self._run = run
        self._failures = Failures(run, "snapshot")
        self._has_begun_saving = False

    async def archive(self) -> None:
        """Until cancelled."""
        run = self._run
        await run.review.wait()
        while True:
            run.review = trio.Event()
            self._has_begun_saving = False
            assert run.position is not None
            try:
                wait_s = await self._review(run.position)
            except (ArchiveError, StorageError, ApiError) as error:
                self._failures.failed(error)
                wait_s = _retry_delay_s(run.options.interval_s, self._failures.count)
                if self._has_begun_saving:  # it may have filled the destination, which also causes reviews
                    await trio.sleep(wait_s)
                    continue
            else:
                self._failures.succeeded()
            with trio.move_on_after(wait_s):  # the end of an outage sets the event
                await run.review.wait()

    async def _review(self, position: Position) -> float:
        """Returns the time until the next review."""
        run, options, now = self._run, self._run.options, position.tip.second
        catalog = await self._list(position)
        key = await run.in_thread(run.active_key)
        if _needs_snapshot(catalog, position, key, options.snapshot_interval_s):
            self._has_begun_saving = True
            await self._save(position, key)
            catalog = await self._list(position)
        if expired := catalog.expired(now, options.retention_s, options.snapshot_interval_s):
            for file in expired:
                await run.in_thread(partial(position.folder.delete, str(file)))
            run.log.info("backup_expired", files=len(expired))
            catalog = await self._list(position)
        await run.in_thread(position.folder.tidy)
        if not run.review.is_set():
            catalog.check_latest()
        due_in_s = options.snapshot_interval_s - _snapshot_age_s(catalog, now)
        longest_s = min(options.snapshot_interval_s, _REVIEW_INTERVALS * options.interval_s, _REVIEW_S)
        return max(options.interval_s, due_in_s if 0 < due_in_s < longest_s else longest_s)

    async def _list(self, position: Position) -> Catalog:
        run = self._run
        catalog = await run.in_thread(partial(Catalog.read, position.folder))
        try:
            await run.in_thread(catalog.check_origin)
        except ArchiveError:
            run.is_complete = False
            raise
        if not run.review.is_set():  # otherwise the listing is outdated
            if run.is_complete and not catalog.is_complete:
                run.counters.gaps += 1
                run.log.warning("backup_gap", reason=f"files in {position.folder} are missing; a full snapshot follows")
            run.is_complete = catalog.is_complete
            run.oldest = catalog.ranges[0].start if catalog.ranges else None
            run.newest = catalog.ranges[-1].end if catalog.ranges else None
        return catalog

    async def _save(self, position: Position, key: Key | None) -> None:
        run = self._run
        stream = await run.client.backend.stream(SNAPSHOT_PATH, request(Query(position.tip)))
        try:
            data, remaining = await _receive(stream.receive)
            report = Report.decode(data)
            if report.link is Link.DIVERGES:
                raise ArchiveError(f"the cluster no longer continues the history in {position.folder}")
            end = report.reached
            file = ArchiveFile(FileKind.SNAPSHOT, end.index, end, position.timeline_id, "" if key is None else key.id)
            writer = FileWriter(position.folder, file, key)
            try:
                await run.in_thread(partial(writer.write, data[REPORT_BYTES:]))
                while remaining:
                    data, remaining = await _receive(stream.receive)
                    await run.in_thread(partial(writer.write, data))
                await run.in_thread(writer.commit)
            finally:
                trio.lowlevel.start_thread_soon(partial(self._close, writer), lambda outcome: outcome.unwrap())
            with suppress(anyio.EndOfStream):  # the call ends after its checksum, which no network can have changed
                await _receive(stream.receive)
                await _receive(stream.receive)
        finally:
            with trio.CancelScope(shield=True):
                await stream.close()
        run.log.info("backup_snapshot_saved", revision=end.revision, file=f"{position.folder}{file}")

    def _close(self, writer: FileWriter) -> None:
        """On a thread that nothing waits for, because the destination may hang."""
        try:
            writer.close()
        except ArchiveError as error:
            self._run.log.warning("backup_part_left", error=str(error))


def _retry_delay_s(interval_s: float, failures: int) -> float:
    return min(min(interval_s, 1.0) * 2.0 ** min(failures, 20), _RETRY_MAX_S)


def _needs_snapshot(catalog: Catalog, position: Position, key: Key | None, interval_s: float) -> bool:
    """Also after a change of the key, so that the latest point needs only the active one."""
    if not catalog.is_complete:
        return True
    newest, tip = catalog.ranges[-1].snapshots[-1], position.tip
    is_due = _snapshot_age_s(catalog, tip.second) >= interval_s and newest.end.index < tip.index
    return is_due or newest.key_id != ("" if key is None else key.id)


def _snapshot_age_s(catalog: Catalog, now: int) -> int:
    """One that is dated in the future must not postpone the next."""
    return abs(now - catalog.ranges[-1].snapshots[-1].end.second) if catalog.ranges else 0


async def _receive(receive: Callable[[], Awaitable[bytes]]) -> tuple[bytes, int]:
    """The next part of a snapshot, and the number of bytes after it."""
    data = bytearray()
    while True:
        part = SnapshotResponse.FromString(await receive())
        data += part.blob
        if len(data) >= _WRITE_BYTES or not part.remaining_bytes:
            return bytes(data), part.remaining_bytes
