"""The transfer of a snapshot between members, over its own link.

The stream is the consensus message that announces the snapshot, the snapshot in parts, and its SHA-256. The receiver
responds when it has everything and the hash is correct. Both sides keep one part in memory at a time. An interrupted
transfer is discarded, and restarts with the latest state.
Invariant: a snapshot is only used after its hash was verified.
"""

from __future__ import annotations

import hashlib
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from functools import partial

import trio

from trimaran.hooks.transport import Link, LinkError
from trimaran.order import Message, SnapshotMeta
from trimaran.runtime.base.worker import Worker
from trimaran.runtime.storage.spool import IncomingFile, Spool, SpooledSnapshot

#: Bytes per part: large enough to need few turns, small enough for memory.
PART_BYTES = 256 * 1024

_HEAD, _PART, _END = b"H", b"P", b"E"
_RECEIVED, _PROBE = b"R", b"?"
_PROBE_S = 2.0


async def send_snapshot(link: Link, message: Message, snapshot: SpooledSnapshot, worker: Worker) -> None:
    """Returns when the other side has everything. Raises LinkError; NoSpaceError or OSError if the snapshot cannot be read back."""
    await send_file(link, _HEAD + message.encode(), snapshot, worker)


async def send_file(link: Link, head: bytes, snapshot: SpooledSnapshot, worker: Worker) -> None:
    """Like `send_snapshot`, with any first message."""
    digest = hashlib.sha256()
    await link.send([head])
    left = snapshot.size
    while left:
        part = await worker.run(partial(snapshot.read_blocking, min(PART_BYTES, left)))
        if not part:
            raise LinkError(f"the snapshot ends {left} bytes early")
        left -= len(part)
        digest.update(part)
        await link.send([_PART + part])
    await link.send([_END + digest.digest()])
    if await _response(link) != [_RECEIVED]:
        raise LinkError(f"{link.remote} did not accept the snapshot")


async def _response(link: Link) -> list[bytes]:
    """Keeps sending while it waits. Otherwise nothing would show that the other machine has lost power."""
    while True:
        with trio.move_on_after(_PROBE_S):
            return await link.receive()
        await link.send([_PROBE])


class ReceivedSnapshot:
    """A complete and verified snapshot in a temporary file, and the message that announced it."""

    def __init__(self, message: Message, meta: SnapshotMeta, file: IncomingFile, size_bytes: int) -> None:
        self.message = message
        self.meta = meta
        self.file = file
        self.size_bytes = size_bytes

    def close(self) -> None:
        self.file.close()


async def receive_snapshot(
    link: Link, decode: Callable[[bytes], Message], spool: Spool, worker: Worker
) -> ReceivedSnapshot:
    """Raises LinkError for an incomplete, altered or invalid stream; NoSpaceError or OSError if it cannot be stored."""
    parts = Parts(link.receive)
    message = _announcement(link, decode, await anext(parts, b""))
    assert message.snapshot is not None, "checked above"
    file = await receive_file(link, parts, spool, worker)
    return ReceivedSnapshot(message, message.snapshot, file, file.size)


async def receive_file(link: Link, parts: Parts, spool: Spool, worker: Worker) -> IncomingFile:
    """The stream after its first message. Raises the errors of `receive_snapshot`."""
    file, digest = IncomingFile(spool), hashlib.sha256()
    try:
        async for part in parts:
            if part[:1] == _PART:
                digest.update(part[1:])
                await worker.run(partial(file.write, part[1:]))
            elif part == _END + digest.digest():
                await worker.run(file.rewind)
                return file
            else:
                raise LinkError(f"{link.remote}: the snapshot does not match its hash: it was corrupted in transit")
        raise LinkError(f"{link.remote}: the snapshot was truncated after {file.size} bytes")
    except BaseException:
        worker.submit(file.close, lambda _: None)  # after a write that may still be running
        raise


async def acknowledge(link: Link) -> None:
    """Then waits for the sender to close: closing with unread probes would reset the link, and lose the response."""
    await link.send([_RECEIVED])
    with trio.move_on_after(_PROBE_S):
        while await link.receive():
            pass


class Parts:
    """The messages of a link, one at a time."""

    def __init__(self, receive: Callable[[], Awaitable[Sequence[bytes]]]) -> None:
        self._receive = receive
        self._waiting: deque[bytes] = deque()

    def __aiter__(self) -> Parts:
        return self

    async def __anext__(self) -> bytes:
        if not self._waiting:
            self._waiting.extend(await self._receive())
        if not self._waiting:
            raise StopAsyncIteration
        return self._waiting.popleft()


def _announcement(link: Link, decode: Callable[[bytes], Message], first: bytes) -> Message:
    try:
        if first[:1] != _HEAD:
            raise ValueError(f"it begins with {first[:1]!r}")
        message = decode(first[1:])
    except ValueError as error:
        raise LinkError(f"{link.remote}: no snapshot was announced: {error}") from error
    if message.snapshot is None:
        raise LinkError(f"{link.remote}: {message!r} does not announce a snapshot")
    return message
