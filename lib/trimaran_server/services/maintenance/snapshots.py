"""Streams snapshots to their callers, through temporary files."""

from __future__ import annotations

import hashlib
from collections.abc import Callable

from trimaran.api import errors
from trimaran.api.messages import SnapshotResponse
from trimaran.member.base.steps import Resume, Steps
from trimaran.member.member import Member
from trimaran.runtime.storage.spool import WriteSnapshot
from trimaran_server.pipeline.call import ServedCall
from trimaran_server.pipeline.long_calls import writable
from trimaran_server.services.maintenance.store_port import SnapshotFile, StorePort

#: Bytes of one SnapshotResponse; etcd's snapshotSendBufferSize.
SNAPSHOT_CHUNK_BYTES = 32 * 1024
#: Bytes read from its file at a time: each read is a round trip to another thread.
_SNAPSHOT_READ_BYTES = 8 * SNAPSHOT_CHUNK_BYTES
#: Snapshots that may be open at a time. Each is a file as large as the state, kept until its client has read it.
SNAPSHOTS_MAX = 4


class SnapshotStreams:
    """Streams snapshots to clients. `check` runs between taking and sending one, and may raise ApiError."""

    def __init__(self, member: Member, port: StorePort, check: Callable[[], Steps] | None = None) -> None:
        self._check = check
        self._member = member
        self._port = port
        self._open = 0

    def send(self, call: ServedCall, write: WriteSnapshot) -> Steps:
        """Stream the current state as `write` encodes it, and end the call. Raises ApiError."""
        if self._open >= SNAPSHOTS_MAX:
            raise errors.RequestTooManyRequests
        self._open += 1
        try:
            yield from self._stream(call, write)
        finally:
            self._open -= 1

    def _stream(self, call: ServedCall, write: WriteSnapshot) -> Steps:
        """Stream the snapshot, then its SHA-256 as one more blob: etcd's clients store both."""
        opened: SnapshotFile | Exception = yield from self._take(write)
        if isinstance(opened, Exception):
            call.fail(errors.ApiError(f"snapshot failed: {opened}"))
            return
        try:
            if self._check is not None:
                yield from self._check()
            digest = hashlib.sha256()
            remaining = opened.size
            while remaining:
                data: bytes | Exception = yield lambda resume: opened.read(_SNAPSHOT_READ_BYTES, resume)
                if isinstance(data, Exception) or not data:
                    call.fail(errors.ApiError(f"snapshot failed: {data or 'its file is truncated'}"))
                    return
                digest.update(data)
                version = str(self._member.saved_version)
                for start in range(0, len(data), SNAPSHOT_CHUNK_BYTES):
                    blob = data[start : start + SNAPSHOT_CHUNK_BYTES]
                    remaining -= len(blob)
                    part = SnapshotResponse(remaining_bytes=remaining, blob=blob, version=version)
                    if not call.send(part.SerializeToString()):
                        yield writable(call)
            call.send(
                SnapshotResponse(blob=digest.digest(), version=str(self._member.saved_version)).SerializeToString()
            )
            call.finish()
        finally:
            opened.close()

    def _take(self, write: WriteSnapshot) -> Steps:
        """Write a snapshot to a file. Returns a SnapshotFile, which the caller must close, or the failure.

        Closes one that comes after a cancellation.
        """
        given_up = False

        def wait(resume: Resume) -> None:
            def done(opened: SnapshotFile | Exception) -> None:
                if not given_up:
                    resume(opened)
                elif not isinstance(opened, Exception):
                    opened.close()

            self._port.spool(write, done)

        try:
            return (yield wait)
        except GeneratorExit:
            given_up = True
            raise
