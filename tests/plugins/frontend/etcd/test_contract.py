"""The built-in frontend keeps the contract of frontend plugins; the tests send gRPC in hand-built frames."""

from __future__ import annotations

from urllib.parse import unquote

import trio

from tests.plugins.frontend.etcd.peer import Frame, Peer, message
from trimaran_etcd import trimaran_frontend
from trimaran_h2 import frames as f
from trimaran_testing.frontend import CallError, FrontendCall, FrontendContract, Wire

_WINDOW_BYTES = (1 << 31) - 1 - 65_535
_HELLO = f.PREFACE + f.settings_frame({f.INITIAL_WINDOW_SIZE: 1 << 24}) + f.window_update_frame(0, _WINDOW_BYTES)


class GrpcCall:
    """One stream on its own connection. Its receive windows are larger than any response in the tests."""

    def __init__(self, stream: trio.SocketStream, path: str) -> None:
        self._stream, self._path = stream, path
        self._peer = Peer()
        self._begun = False
        self._window: float = 0
        self._frames: list[Frame] = []
        self._body = b""

    async def _begin(self) -> None:
        if not self._begun:
            self._begun = True
            await self._write(_HELLO + self._peer.headers(1, self._path))

    async def send(self, payload: bytes) -> None:
        await self._begin()
        body = message(payload)
        for at in range(0, len(body), 16_384):
            piece = body[at : at + 16_384]
            while self._window + 65_535 < len(piece):
                self._frames += await self._more()
            self._window -= len(piece)
            await self._write(f.frame(f.DATA, 0, 1, piece))

    async def finish(self) -> None:
        await self._begin()
        await self._write(f.frame(f.DATA, f.END_STREAM, 1, b""))

    async def receive(self) -> bytes | None:
        await self._begin()
        while True:
            if len(self._body) >= 5 and len(self._body) >= 5 + int.from_bytes(self._body[1:5], "big"):
                end = 5 + int.from_bytes(self._body[1:5], "big")
                taken, self._body = self._body[5:end], self._body[end:]
                return taken
            while not self._frames:
                self._frames += await self._more()
            frame = self._frames.pop(0)
            if frame.kind == f.DATA:
                self._body += frame.payload
            elif frame.kind == f.HEADERS and frame.flags & f.END_STREAM:
                fields = self._peer.fields(frame)
                if fields["grpc-status"] == "0":
                    return None
                raise CallError(int(fields["grpc-status"]), unquote(fields.get("grpc-message", "")))
            elif frame.kind == f.HEADERS:
                self._peer.fields(frame)
            elif frame.kind == f.RST_STREAM:
                raise CallError(13, f"reset: {frame.code.name}")

    async def _write(self, data: bytes) -> None:
        try:
            await self._stream.send_all(data)
        except (trio.BrokenResourceError, trio.ClosedResourceError) as error:
            raise CallError(14, "the connection is gone") from error

    async def _more(self) -> list[Frame]:
        try:
            data = bytes(await self._stream.receive_some(65_536))
        except trio.BrokenResourceError:
            data = b""
        if not data:
            raise CallError(14, "the connection is gone")
        frames = self._peer.frames(data)
        # Only the stream's own updates count: the connection has no other stream.
        self._window += sum(
            int.from_bytes(frame.payload, "big")
            for frame in frames
            if frame.kind == f.WINDOW_UPDATE and frame.stream_id == 1
        )
        if any(frame.kind in (f.RST_STREAM, f.HEADERS) and frame.stream_id == 1 for frame in frames):
            self._window = float("inf")  # a response: the server will not read the rest of the request
        return frames

    async def aclose(self) -> None:
        await self._stream.aclose()


async def call(url: str, path: str) -> FrontendCall:
    host, _, port = url.removeprefix("http://").rpartition(":")
    return GrpcCall(await trio.open_tcp_stream(host, int(port)), path)


class TestEtcd(FrontendContract):
    def open(self) -> Wire:
        return Wire(trimaran_frontend(), call)
