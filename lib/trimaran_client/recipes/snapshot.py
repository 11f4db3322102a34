"""Saves a member's whole state as a file. trimaran_host.embedded.restoring creates a data directory from such a file.

The server decides what is in the file: a bbolt database.
Invariants: the file appears under its name complete, verified and durable, or not at all. Only its owner may read it.
An encrypted member's state is not written in clear text unless the caller asks for that.
Source: etcd client/v3/snapshot/v3_snapshot.go, server/etcdserver/api/v3rpc/maintenance.go (behaviour).
"""

from __future__ import annotations

import os
import threading
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from hashlib import sha256
from math import inf
from pathlib import Path
from typing import Protocol, TypeVar

import anyio.to_thread

from trimaran.api.errors import ApiError, PermissionDenied, StatusCode
from trimaran.api.snapshot import ALIGNMENT_BYTES, HASH_BYTES
from trimaran.disk.fsync import PartFile
from trimaran_client.calls.backend import CallOptions
from trimaran_client.client import Client
from trimaran_client.data.kinds import async_only
from trimaran_support.key_report import STATUS_PATH, KeyReport

T = TypeVar("T")

#: The amount written at a time, in a worker thread.
_WRITE_BYTES = 1 << 20
#: Limits for a member that answers pings but sends nothing, because its disk hangs or a proxy answers for it. Before the
#: first byte, a trimaran member writes its whole state to a file.
_FIRST_BYTE_S = 1800.0
_NEXT_BYTE_S = 120.0


class SnapshotIncomplete(Exception):
    """The stream ended early or stalled, or the data does not match the server's SHA-256. No file is left."""


class PlaintextRefused(Exception):
    """The member is encrypted, or may be, and its data would be written in clear text. Nothing was written.

    `reason` is the message without its advice.
    """

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason

    def __str__(self) -> str:
        return f"{self.reason}: pass an encoder to encrypt the snapshot, or plaintext=True to save it in clear text"


@dataclass(slots=True)
class SnapshotProgress:
    """The progress of a snapshot, for other tasks to read. `bytes_total` is 0 until the server has sent it."""

    bytes_done: int = 0
    bytes_total: int = 0


@dataclass(frozen=True, slots=True)
class SavedSnapshot:
    """A saved snapshot file. `sha256` is the state's hash in hex, also stored at the end of the file.

    `version` is the server's (3.6 and later).
    """

    path: Path
    bytes_total: int
    sha256: str
    version: str


class SnapshotEncoder(Protocol):
    """Transforms a snapshot on its way to the disk. Both methods return the next bytes to write."""

    def update(self, data: bytes) -> bytes: ...
    def finish(self) -> bytes: ...


@async_only
async def save_snapshot(
    client: Client,
    path: str | Path,
    *,
    endpoint: str | None = None,
    progress: SnapshotProgress | None = None,
    encoder: SnapshotEncoder | None = None,
    plaintext: bool = False,
) -> SavedSnapshot:
    """Save the state of one member as `etcdctl snapshot save` does: the database, followed by its SHA-256.

    It has what that member has applied; with `endpoint` None, any member is used. The client's `timeout_s` applies only
    to the login; the member may take 30 minutes to start sending, and then pause for up to 2 minutes at a time.

    A file at `path` is replaced only at the very end. Disk work is done in worker threads. Raises
    SnapshotIncomplete, ApiError or OSError. After an error or a cancellation, no new file is left, and an old file at
    `path` is unchanged. One exception: if asyncio's own `Task.cancel` comes in the very last step, the complete new
    file may be there.

    `encoder` can encrypt the file: see docs/encryption.md. Without one, a member that is encrypted, or does not say,
    raises PlaintextRefused, unless you pass `plaintext=True`.
    """
    if encoder is None and not plaintext:
        await require_unencrypted(client, endpoint)
    progress = SnapshotProgress() if progress is None else progress
    part = _Part(path, encoder)
    try:
        await _in_thread(part.open)
        version = await _receive(client, endpoint, lambda data: _in_thread(lambda: part.write(data)), progress)
        digest = await _in_thread(part.keep)
    except BaseException:
        part.discard()
        raise
    return SavedSnapshot(part.target, part.checksum.size, digest, version)


async def stream_snapshot(
    client: Client,
    write: Callable[[bytes], Awaitable[None]],
    progress: SnapshotProgress,
    encoder: SnapshotEncoder | None = None,
    *,
    plaintext: bool = False,
) -> SavedSnapshot:
    """As `save_snapshot`, but passes the bytes to `write` as they arrive. The result's `path` is "-".

    After an error, the output lacks its end, so it fails verification.
    """
    if encoder is None and not plaintext:
        await require_unencrypted(client)
    checksum = _Checksum()

    async def pass_on(data: bytes) -> None:
        checksum.update(data)
        await write(data if encoder is None else encoder.update(data))

    version = await _receive(client, None, pass_on, progress)
    digest = checksum.verified("the snapshot")
    if encoder is not None:
        await write(encoder.finish())
    return SavedSnapshot(Path("-"), checksum.size, digest, version)


async def require_unencrypted(client: Client, endpoint: str | None = None) -> None:
    """Return only if the member is known to store its data in clear text. Raises PlaintextRefused, ApiError."""
    backend = client.backend.using(CallOptions(timeout_s=None))  # as for the snapshot itself
    try:
        with anyio.fail_after(_NEXT_BYTE_S):
            response = await backend.call(STATUS_PATH, b"", endpoint=endpoint)
    except PermissionDenied as error:
        # If the snapshot is denied too, that is the error to report: no other argument would help.
        async with client.maintenance.snapshot(endpoint):
            pass
        raise PlaintextRefused(f"the member may be encrypted, and this user may not call {STATUS_PATH}") from error
    except ApiError as error:
        if error.code is StatusCode.UNIMPLEMENTED:  # etcd, which does not encrypt
            return
        raise
    except TimeoutError as error:
        raise PlaintextRefused(f"the member may be encrypted, and has not said so in {_NEXT_BYTE_S:g} s") from error
    if KeyReport.decode(response).is_encrypted:
        raise PlaintextRefused("the member is encrypted")


async def _receive(
    client: Client, endpoint: str | None, write: Callable[[bytes], Awaitable[None]], progress: SnapshotProgress
) -> str:
    """Write all data that arrives; returns the server's version."""
    held = bytearray()
    limit_s = _FIRST_BYTE_S
    with anyio.move_on_after(limit_s) as silence:
        async with client.maintenance.snapshot(endpoint) as snapshot:
            progress.bytes_total = snapshot.size_bytes + HASH_BYTES
            async for blob in snapshot:
                held += blob
                if len(held) >= _WRITE_BYTES:
                    silence.deadline = inf  # slow output is not the member's fault
                    await write(bytes(held))
                    held.clear()
                progress.bytes_done += len(blob)
                limit_s = _NEXT_BYTE_S
                silence.deadline = anyio.current_time() + limit_s
    if silence.cancelled_caught:
        raise SnapshotIncomplete(
            f"the member sent nothing for {limit_s:g} s, after {progress.bytes_done} bytes: check its log and its disk"
        )
    await write(bytes(held))
    return snapshot.version


async def _in_thread(work: Callable[[], T]) -> T:
    """Run `work` in a thread, and wait even if cancelled. Before anyio 4.17, asyncio's `Task.cancel` abandons it."""
    return await anyio.to_thread.run_sync(work)


class _Checksum:
    """Compares a snapshot with the SHA-256 at its end."""

    def __init__(self) -> None:
        self.size = 0
        self._digest = sha256()
        self._last = b""

    def update(self, data: bytes) -> None:
        self.size += len(data)
        # The stream ends with the hash, which is not itself hashed; where it starts is known only at the end.
        data = self._last + data
        self._digest.update(data[:-HASH_BYTES])
        self._last = data[-HASH_BYTES:]

    def verified(self, what: str) -> str:
        """The SHA-256 in hex. Raises SnapshotIncomplete."""
        if self.size % ALIGNMENT_BYTES != HASH_BYTES:
            raise SnapshotIncomplete(
                f"{what} ended after {self.size} bytes, without its SHA-256: the member may have stopped; save it again"
            )
        if self._digest.digest() != self._last:
            raise SnapshotIncomplete(
                f"{what} has the SHA-256 {self._digest.hexdigest()}, but the member sent {self._last.hex()}: the data "
                "was corrupted in transit; save it again"
            )
        return self._last.hex()


def part_file_for(target: Path) -> PartFile:
    """It has a random name, because the directory is the user's. Blocks, and raises OSError."""
    # 50 characters are at most 200 of the 255 bytes that a name may have.
    name = f"{target.name[:50]}.{os.urandom(8).hex()}.part"
    return PartFile(target.parent / name, target)


class _Part:
    """A partial snapshot, in a temporary file next to the target. Its methods block; call one at a time.

    After `discard` they do nothing, even if an abandoned thread still calls them.
    """

    def __init__(self, target: str | Path, encoder: SnapshotEncoder | None = None) -> None:
        self._encoder = encoder
        self.target = Path(os.path.expanduser(target))
        self.checksum = _Checksum()
        self._lock = threading.Lock()
        self._discarded = False
        self._part: PartFile | None = None

    def open(self) -> None:
        with self._lock:
            if not self._discarded:
                self.target = self.target.absolute()
                self._part = part_file_for(self.target)

    def write(self, data: bytes) -> None:
        with self._lock:
            if self._part is not None:
                self._part.file.write(data if self._encoder is None else self._encoder.update(data))
                self.checksum.update(data)

    def keep(self) -> str:
        """Verify the file, sync it, and rename it to its target. Returns the SHA-256 in hex.

        Raises SnapshotIncomplete.
        """
        with self._lock:
            digest = self.checksum.verified(f"the snapshot for {self.target}")
            if self._part is not None:
                if self._encoder is not None:
                    self._part.file.write(self._encoder.finish())
                self._part.keep()
            return digest

    def discard(self) -> None:
        """Delete the partial file, after waiting for any running disk operation."""
        with self._lock:
            self._discarded = True
            part, self._part = self._part, None
            if part is not None:
                part.close()
