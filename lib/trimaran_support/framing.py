"""Makes a link from any byte stream: a greeting and its response, then frames with a four-byte length and a message.

For authors of transports: any stream of bytes, secure or not, becomes a link with this. Owns the framing and its
limits; knows nothing of sockets, keys or the identity of the other side.
Invariants: memory for a frame is only used for bytes that have arrived; a frame above the limit ends the link; after a
failed or cancelled send nothing more is sent, because the other side may have an incomplete frame.
"""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Sequence
from struct import Struct
from typing import Any, Final, Protocol, runtime_checkable

import trio

from trimaran.hooks.transport import GREETING_BYTES_MAX, LinkError

#: First bytes of the dialing side, and of the response. No HTTP request and no TLS record begins like this.
PREFACE: Final = b"trimaran-peer 1\n"
READ_BYTES: Final = 256 * 1024
#: Frames are joined to sends of about this size; larger ones would only use more memory.
SEND_BYTES: Final = 256 * 1024
#: The most that `send_now` accepts. What does not fit into the socket is sent by the next `send`.
NOW_BYTES: Final = 1024 * 1024
#: How long `aclose` may take to notify the other side if buffers are full.
FAREWELL_S: Final = 0.05

HTTP_BEGINS: Final = (b"GET ", b"HEAD ")
_HTTP_BYTES_MAX: Final = 8 * 1024

_LENGTH = Struct(">I")


class HttpRequestServed(LinkError):
    """The connection carried an HTTP request, which has been served."""


@runtime_checkable
class SealingStream(Protocol):
    """A stream that encrypts without waiting, so that its link can use `send_now`. Optional for transports.

    Attributes:
        carrier: the socket that carries the ciphertext.
    """

    carrier: trio.SocketStream

    def seal(self, data: bytes) -> bytes:
        """The ciphertext, which the caller must send before any other. Raises trio.BrokenResourceError."""
        ...


class StreamLink:
    """See trimaran.hooks.transport.Link. The stream belongs to the link from now on.

    A transport that sends the greeting in its own handshake passes it here. For others, `greet` on the dialing side and
    `welcome` on the other exchange it.
    """

    def __init__(
        self,
        stream: trio.abc.Stream,
        remote: str,
        message_bytes_max: int,
        *,
        greeting: bytes = b"",
        proved: frozenset[int] | None = None,
        received: bytes = b"",
    ) -> None:
        """`received`: bytes of the stream that arrived together with the handshake."""
        self.remote = remote
        self.greeting = greeting
        self.proved = proved
        self.received_bytes = 0
        self._stream = stream
        self._socket = stream.socket if isinstance(stream, trio.SocketStream) else None
        self._seal = stream.seal if isinstance(stream, SealingStream) else None
        self._carrier = stream.carrier if isinstance(stream, SealingStream) else stream
        self._message_bytes_max = message_bytes_max
        self._buffer = bytearray(received)
        self._may_have_frames = True
        self._no_more_sends = ""
        #: Bytes for the carrier.
        self._owed = b""
        self._closed = False

    async def greet(self, greeting: bytes) -> None:
        """Send the greeting and wait for the response. Raises LinkError if there is none."""
        assert len(greeting) <= GREETING_BYTES_MAX, f"a greeting of {len(greeting)} bytes"
        self.greeting = greeting
        try:
            await self._send(PREFACE + _LENGTH.pack(len(greeting)) + greeting)
            response = await self._take(len(PREFACE), "it responded")
        except LinkError as error:
            raise LinkError(f"{error}; its log may say why") from error.__cause__
        if response != PREFACE:
            raise LinkError(f"{self.remote} does not speak trimaran's peer protocol, version 1; check the URL")

    async def welcome(self, page: Callable[[str], Any] = lambda _path: None) -> None:
        """Read the greeting and respond to it. Raises LinkError for anything else.

        An HTTP client gets a `page` (hooks.transport.TransportOptions), and then HttpRequestServed is raised.
        """
        start = await self._take(len(PREFACE), "it sent its greeting")
        if start.startswith(HTTP_BEGINS):
            await self._serve_http(start, page)
            raise HttpRequestServed(f"{self.remote} sent an HTTP request")
        if start != PREFACE:
            raise LinkError(f"{self.remote} does not speak trimaran's peer protocol, version 1")
        (size,) = _LENGTH.unpack(await self._take(_LENGTH.size, "it sent its greeting"))
        if size > GREETING_BYTES_MAX:
            raise LinkError(f"{self.remote} sent a greeting of {size} bytes; at most {GREETING_BYTES_MAX} are allowed")
        self.greeting = await self._take(size, "it sent its greeting")
        await self._send(PREFACE)

    async def _serve_http(self, request: bytes, page: Callable[[str], Any]) -> None:
        while b"\r\n\r\n" not in request:
            if len(request) > _HTTP_BYTES_MAX:
                raise LinkError(f"{self.remote} sent an HTTP request that is too long")
            request += await self._take(1, "its HTTP request was complete")
        path = request.split(b" ", 2)[1].partition(b"?")[0].decode("latin-1")
        found = page(path)
        if found is None:
            status, kind, body = "404 Not Found", "text/plain; charset=utf-8", b"404 page not found\n"
        else:
            status, kind, body = "200 OK", "application/json", json.dumps(found, separators=(",", ":")).encode()
        head = f"HTTP/1.1 {status}\r\nContent-Type: {kind}\r\nContent-Length: {len(body)}\r\nConnection: close\r\n\r\n"
        await self._send(head.encode() + (b"" if request.startswith(b"HEAD") else body))

    @property
    def owes(self) -> bool:
        return bool(self._owed or self._no_more_sends)

    def send_now(self, messages: Sequence[bytes]) -> bool:
        """Only for a socket or a `SealingStream`: any other stream may have to wait."""
        carrier = self._carrier
        if self._owed or self._no_more_sends or self._closed or not isinstance(carrier, trio.SocketStream):
            return False
        if sum(map(len, messages)) > min(NOW_BYTES, self._message_bytes_max):  # so no single message is too long either
            return False
        parts: list[bytes] = []
        for message in messages:
            parts += (_LENGTH.pack(len(message)), message)
        data = b"".join(parts)
        if self._seal is not None:
            try:
                data = self._seal(data)
            except trio.BrokenResourceError as error:
                self._no_more_sends = f"the link broke: {_reason(error)}"
                return False
        try:
            self._owed = data[os.write(carrier.socket.fileno(), data) :]
        except OSError:  # the socket is full, or broken, which `send` reports
            self._owed = data
        return True

    async def send(self, messages: Sequence[bytes]) -> None:
        self._check_sizes(messages)
        if self._no_more_sends:
            raise LinkError(f"{self.remote}: {self._no_more_sends}")
        if self._owed:
            await self._send(self._owed, self._carrier)
            self._owed = b""
        parts: list[bytes] = []
        size = 0
        for message in messages:
            parts += (_LENGTH.pack(len(message)), message)
            size += len(message) + _LENGTH.size
            if size >= SEND_BYTES:
                await self._send(b"".join(parts))
                parts, size = [], 0
        if parts:
            await self._send(b"".join(parts))
        elif not messages:
            await trio.lowlevel.checkpoint()

    async def receive(self) -> list[bytes]:
        if self._may_have_frames:  # they came with the handshake, and nothing below would be a checkpoint
            await trio.lowlevel.checkpoint()
            self._may_have_frames = False
            if messages := self._whole_frames():
                return messages
        while await self._read():
            if messages := self._whole_frames():
                return messages
        if self._buffer:
            raise LinkError(f"{self.remote} closed the link in the middle of a message")
        return []

    async def aclose(self) -> None:
        if self._closed:
            await trio.lowlevel.checkpoint()
            return
        self._closed = True
        if self._owed:  # a closing record must not follow an incomplete one
            with trio.CancelScope(shield=True):
                await trio.aclose_forcefully(self._stream)
            return
        # Shielded: a stopping node cancels its links, and the other members must see an orderly close.
        with trio.CancelScope(shield=True, deadline=trio.current_time() + FAREWELL_S):
            try:
                await self._stream.aclose()
            except (trio.BrokenResourceError, trio.BusyResourceError, trio.ClosedResourceError, OSError):
                pass  # the other side has gone, or was revoked
        await trio.aclose_forcefully(self._stream)

    def _check_sizes(self, messages: Sequence[bytes]) -> None:
        for message in messages:
            if len(message) > self._message_bytes_max:
                raise LinkError(
                    f"a message of {len(message)} bytes to {self.remote} was not sent; "
                    f"at most {self._message_bytes_max} are allowed"
                )

    def _whole_frames(self) -> list[bytes]:
        messages: list[bytes] = []
        at, end = 0, len(self._buffer)
        with memoryview(self._buffer) as view:
            while end - at >= _LENGTH.size:
                (size,) = _LENGTH.unpack_from(view, at)
                if size > self._message_bytes_max:
                    raise LinkError(
                        f"{self.remote} announced {size} bytes; at most {self._message_bytes_max} are allowed"
                    )
                start = at + _LENGTH.size
                if end - start < size:
                    break
                at = start + size
                messages.append(bytes(view[start:at]))
        if at:
            del self._buffer[:at]
        return messages

    async def _take(self, size: int, before: str) -> bytes:
        while len(self._buffer) < size:
            if not await self._read():
                raise LinkError(f"{self.remote} closed the link before {before}")
        taken = bytes(self._buffer[:size])
        del self._buffer[:size]
        return taken

    async def _read(self) -> bool:
        try:
            data = await (self._stream.receive_some(READ_BYTES) if self._socket is None else read_socket(self._socket))
        except (trio.BrokenResourceError, trio.ClosedResourceError, OSError) as error:
            raise self._broke(error) from error
        self._buffer += data
        self.received_bytes += len(data)
        return bool(data)

    async def _send(self, data: bytes, stream: trio.abc.Stream | None = None) -> None:
        if self._no_more_sends:
            raise LinkError(f"{self.remote}: {self._no_more_sends}")
        self._no_more_sends = "an earlier send did not complete, so the link is no longer usable"
        try:
            await (stream or self._stream).send_all(data)
        except (trio.BrokenResourceError, trio.ClosedResourceError) as error:
            raise self._broke(error) from error
        self._no_more_sends = ""

    def _broke(self, error: BaseException) -> LinkError:
        if self._closed:
            return LinkError(f"{self.remote}: the link is closed")
        return LinkError(f"{self.remote}: the link broke: {_reason(error)}")


async def read_socket(sock: trio.socket.SocketType) -> bytes:
    """Like `SocketStream.receive_some`, but waits first: on a link, trio's attempt to read at once usually fails."""
    while True:
        fd = sock.fileno()
        if fd < 0:
            raise trio.ClosedResourceError
        await trio.lowlevel.wait_readable(fd)
        if sock.fileno() != fd:  # closed after it became readable; another file may have its number by now
            continue
        try:
            return os.read(fd, READ_BYTES)
        except BlockingIOError:
            continue  # woken without data
        except OSError as error:
            raise trio.BrokenResourceError from error


def _reason(error: BaseException) -> str:
    return str(error.__cause__ or error) or type(error).__name__
