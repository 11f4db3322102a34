"""The snapshot that a program uses: an async context manager, and an async iterator of the file's bytes."""

from __future__ import annotations

import anyio

from trimaran.api import messages as pb
from trimaran_client.calls.backend import Backend, ResponseStream
from trimaran_client.life.lifetime import Lifetime

_SNAPSHOT = "/etcdserverpb.Maintenance/Snapshot"


class Snapshot:
    """The database of one member at the time of entering: `async with ...snapshot() as s: async for chunk in s: ...`.

    Nothing is verified here: the last 32 bytes are the SHA-256 of all bytes before them. A broken stream raises
    ApiError. A member allows only a few snapshots at a time, each until its reader has finished; more raise
    RequestTooManyRequests.

    Attributes:
        version: the server's storage version, if it sends one (etcd 3.6 and later).
        received_bytes: the number of bytes returned so far.
        remaining_bytes: the number of bytes still expected; servers do not count the SHA-256 at the end.
    """

    _stream: ResponseStream

    def __init__(self, backend: Backend, endpoint: str | None) -> None:
        self._backend = backend
        self._endpoint = endpoint
        self._lifetime = Lifetime("snapshot", "client.maintenance.snapshot()")
        self._first: pb.SnapshotResponse | None = None
        self.version = ""
        self.received_bytes = 0
        self.remaining_bytes = 0

    @property
    def size_bytes(self) -> int:
        """The total size, as far as known."""
        return self.received_bytes + self.remaining_bytes

    async def __aenter__(self) -> Snapshot:
        """Waits for the first message, so that version and size are known."""
        with self._lifetime.opening():
            await self._begin()
        return self

    async def _begin(self) -> None:
        request = pb.SnapshotRequest().SerializeToString()
        self._stream = await self._backend.stream(_SNAPSHOT, request, endpoint=self._endpoint)
        try:
            first = pb.SnapshotResponse.FromString(await self._stream.receive())
        except anyio.EndOfStream:
            return
        except BaseException:
            await self._stream.close()
            raise
        self.version = first.version
        self.remaining_bytes = len(first.blob) + first.remaining_bytes
        self._first = first

    async def __aexit__(self, *_: object) -> None:
        self._lifetime.close()
        await self._stream.close()

    def __aiter__(self) -> Snapshot:
        return self

    async def __anext__(self) -> bytes:
        while True:
            part = await self._next()
            self.received_bytes += len(part.blob)
            self.remaining_bytes = part.remaining_bytes
            if part.blob:
                return part.blob

    async def _next(self) -> pb.SnapshotResponse:
        self._lifetime.check()
        if self._first is not None:
            first, self._first = self._first, None
            return first
        try:
            return pb.SnapshotResponse.FromString(await self._stream.receive())
        except anyio.EndOfStream:
            raise StopAsyncIteration from None
