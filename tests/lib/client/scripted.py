"""A scripted server, which sends the frames that a test dictates, for errors that a real server cannot produce.

It uses the frames of `trimaran_h2.frames` and the `hpack` library, over anyio, so that it runs on either loop.
"""

from __future__ import annotations

import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from struct import pack

import anyio
import anyio.abc
from anyio.streams.tls import TLSListener
from hpack import Decoder, Encoder

from trimaran_h2 import frames as f
from trimaran_h2.frames import FRAME_HEAD, frame
from trimaran_h2.headers import Fields

OK: Fields = ((b":status", b"200"), (b"content-type", b"application/grpc"))


class Gone(Exception):
    """The client has closed the connection."""


class Peer:
    """One accepted connection. `pings` counts the client's pings; they are acknowledged unless `mute`."""

    def __init__(self, stream: anyio.abc.ByteStream) -> None:
        self.stream = stream
        self.encoder = Encoder()
        self.decoder = Decoder()
        self.pings = 0
        self.mute = False
        self._buffer = b""

    async def read(self, size: int) -> bytes:
        while len(self._buffer) < size:
            try:
                self._buffer += await self.stream.receive()
            except (anyio.EndOfStream, anyio.BrokenResourceError):
                raise Gone from None
        data, self._buffer = self._buffer[:size], self._buffer[size:]
        return data

    async def say(self, *pieces: bytes) -> None:
        await self.stream.send(b"".join(pieces))

    async def greet(self, settings: bytes = frame(f.SETTINGS, 0, 0)) -> None:
        assert await self.read(len(f.PREFACE)) == f.PREFACE
        await self.say(settings)

    async def next(self, kind: int) -> tuple[int, int, bytes]:
        """The next frame of that kind, as (flags, stream id, payload). Skips other frames and acknowledges pings."""
        while True:
            word, flags, stream_id = FRAME_HEAD.unpack(await self.read(9))
            payload = await self.read(word >> 8)
            if word & 0xFF == f.PING and not flags & f.ACK:
                self.pings += 1
                if not self.mute:
                    await self.say(f.ping_frame(payload, ack=True))
            if word & 0xFF == kind:
                return flags, stream_id, payload

    async def request(self) -> tuple[int, dict[str, str]]:
        """The headers of the next request."""
        _, stream_id, block = await self.next(f.HEADERS)
        fields = self.decoder.decode(block, raw=True)
        return stream_id, {bytes(name).decode(): bytes(value).decode() for name, value in fields}

    async def whole_request(self) -> tuple[int, bytes]:
        """The stream and the body of the next request with one frame of DATA."""
        await self.request()
        _, stream_id, payload = await self.next(f.DATA)
        return stream_id, payload

    async def until_gone(self) -> None:
        with suppress(Gone):
            while True:
                await self.next(-1)

    def headers(self, stream_id: int, fields: Fields = OK, *, end: bool = False) -> bytes:
        flags = f.END_HEADERS | (f.END_STREAM if end else 0)
        return frame(f.HEADERS, flags, stream_id, self.encoder.encode(fields))

    def trailers(self, stream_id: int, status: int = 0, words: str = "") -> bytes:
        return self.headers(stream_id, ((b"grpc-status", b"%d" % status), (b"grpc-message", words.encode())), end=True)

    def response(self, stream_id: int, message: bytes) -> bytes:
        return self.headers(stream_id) + data(stream_id, message) + self.trailers(stream_id)


def framed(message: bytes, flag: int = 0) -> bytes:
    return pack(">BI", flag, len(message)) + message


def data(stream_id: int, message: bytes, flag: int = 0) -> bytes:
    return frame(f.DATA, 0, stream_id, framed(message, flag))


Script = Callable[[Peer], Awaitable[None]]


@asynccontextmanager
async def serving(script: Script, *, tls: ssl.SSLContext | None = None, path: Path | None = None) -> AsyncIterator[str]:
    """Run the script for each connection; yields the URL. If it raises, the test fails; `Gone` is not a failure."""

    async def serve(stream: anyio.abc.ByteStream) -> None:
        async with stream:
            with suppress(Gone):
                await script(Peer(stream))

    if path is not None:
        unix = await anyio.create_unix_listener(path)
        listener: anyio.abc.Listener[anyio.abc.ByteStream] = unix
        url = f"unix://{path}"
    else:
        tcp = await anyio.create_tcp_listener(local_host="127.0.0.1")
        port = tcp.extra(anyio.abc.SocketAttribute.local_port)
        listener = tcp if tls is None else TLSListener(tcp, tls, standard_compatible=False)
        url = f"{'http' if tls is None else 'https'}://127.0.0.1:{port}"
    async with listener, anyio.create_task_group() as tasks:
        tasks.start_soon(listener.serve, serve)
        yield url
        tasks.cancel_scope.cancel()


async def nobody() -> str:
    """A URL where no server listens."""
    async with await anyio.create_tcp_listener(local_host="127.0.0.1") as listener:
        port = listener.extra(anyio.abc.SocketAttribute.local_port)
    return f"http://127.0.0.1:{port}"
