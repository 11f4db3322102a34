"""Copies a full snapshot from the member to the archive."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final

import anyio
import trio

from trimaran.api.messages import SnapshotResponse
from trimaran_backup.errors import ArchiveError
from trimaran_backup.files import FileWriter
from trimaran_backup.names import ArchiveFile, FileKind
from trimaran_backup.run import Position, Run, request
from trimaran_cipher.cipher import Key
from trimaran_support.journal import REPORT_BYTES, SNAPSHOT_PATH, Link, Query, Report

_WRITE_BYTES: Final = 1024 * 1024


async def save_snapshot(run: Run, position: Position, key: Key | None) -> None:
    """Stream a snapshot of the store into its folder. Raises ArchiveError, ApiError."""
    stream = await run.client.backend.stream(SNAPSHOT_PATH, request(Query(position.tip)))
    try:
        data, remaining = await _receive(stream.receive)
        report = Report.decode(data)
        if report.link is Link.DIVERGES:
            raise ArchiveError(f"the cluster no longer continues the folder {position.folder}")
        end = report.reached
        file = ArchiveFile(FileKind.SNAPSHOT, end.index, end, position.folder_id, "" if key is None else key.id)
        writer = FileWriter(position.folder, file, key)
        try:
            await run.in_thread(partial(writer.write, data[REPORT_BYTES:]))
            while remaining:
                data, remaining = await _receive(stream.receive)
                await run.in_thread(partial(writer.write, data))
            digest = await run.in_thread(writer.commit)
        finally:
            run.environment.in_background(partial(_close, run, writer))  # the destination may hang
        run.memory.ages.add(file, digest, trio.current_time())
        run.findings.pop(file, None)
        with suppress(anyio.EndOfStream):  # the call ends after its checksum, which no network can have changed
            await _receive(stream.receive)
            await _receive(stream.receive)
    finally:
        with trio.CancelScope(shield=True):
            await stream.close()
    run.log.info("backup_snapshot_saved", revision=end.revision, file=f"{position.folder}{file}")


def _close(run: Run, writer: FileWriter) -> None:
    try:
        writer.close()
    except ArchiveError as error:
        run.log.warning("backup_part_left", error=str(error))


async def _receive(receive: Callable[[], Awaitable[bytes]]) -> tuple[bytes, int]:
    """The next part of a snapshot, and the number of bytes after it."""
    data = bytearray()
    while True:
        part = SnapshotResponse.FromString(await receive())
        data += part.blob
        if len(data) >= _WRITE_BYTES or not part.remaining_bytes:
            return bytes(data), part.remaining_bytes
