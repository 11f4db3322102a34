"""A stream on a dedicated connection, read as fast as Python can, to count a hundred thousand events per second.

Owns HTTP/2 framing for one stream, and flow control. The server gets the largest possible window at the start; the
client respects the server's window. The caller interprets the messages. If the server ends the stream, that is a
LoadError.
"""

from __future__ import annotations

import select
import socket
import struct
import time
from collections.abc import Iterator, Sequence
from typing import Self

from hpack import Encoder

from tests.benchmark.load import LoadError
from trimaran_h2.frames import (
    ACK,
    DATA,
    END_HEADERS,
    END_STREAM,
    FRAME_HEAD,
    GOAWAY,
    HEADERS,
    INITIAL_WINDOW_SIZE,
    PING,
    PREFACE,
    RST_STREAM,
    SETTING,
    SETTINGS,
    SETTINGS_ACK,
    U32,
    WINDOW_BYTES_DEFAULT,
    WINDOW_BYTES_MAX,
    WINDOW_UPDATE,
    frame,
    ping_frame,
    window_update_frame,
)

_STREAM = 1
_RECEIVE_BYTES = 1 << 20
#: If nothing is received for this long, the load has failed.
_SILENCE_S = 60.0
_PREFIX = struct.Struct(">BI")


class Tally:
    """One call of `path`. `received` has the bytes of its messages so far, with prefixes; the caller removes them."""

    def __init__(self, address: str, path: str) -> None:
        host, _, port = address.rpartition(":")
        self.socket = socket.create_connection((host, int(port)), timeout=_SILENCE_S)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.received = bytearray()
        self._buffer = b""
        self._window = {0: WINDOW_BYTES_DEFAULT, _STREAM: WINDOW_BYTES_DEFAULT}
        fields = [
            *((":method", "POST"), (":scheme", "http"), (":path", path), (":authority", address)),
            *(("te", "trailers"), ("content-type", "application/grpc")),
        ]
        self.socket.sendall(
            PREFACE
            + frame(SETTINGS, 0, 0, SETTING.pack(INITIAL_WINDOW_SIZE, WINDOW_BYTES_MAX))
            + window_update_frame(0, WINDOW_BYTES_MAX - WINDOW_BYTES_DEFAULT)
            + frame(HEADERS, END_HEADERS, _STREAM, Encoder().encode(fields))
        )

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.socket.close()

    def fileno(self) -> int:
        return self.socket.fileno()

    def send(self, messages: Sequence[bytes]) -> None:
        """Send each message in its own frame, all with one write; waits while the server's windows are full."""
        out: list[bytes] = []
        for message in messages:
            size = len(message) + _PREFIX.size
            while min(self._window.values()) < size:
                self.socket.sendall(b"".join(out))
                out.clear()
                self.receive()
            for which in self._window:
                self._window[which] -= size
            out.append(frame(DATA, 0, _STREAM, _PREFIX.pack(0, len(message)) + message))
        self.socket.sendall(b"".join(out))

    def receive(self) -> None:
        """Wait for bytes, and read them."""
        try:
            fresh = self.socket.recv(_RECEIVE_BYTES)
        except TimeoutError:
            raise LoadError(f"the server sent nothing for {_SILENCE_S} s") from None
        if not fresh:
            raise LoadError("the server closed the connection")
        data = self._buffer + fresh if self._buffer else fresh
        at, size, received, unpack = 0, len(data), self.received, FRAME_HEAD.unpack_from
        while size - at >= 9:
            word, flags, stream = unpack(data, at)
            kind, stop = word & 0xFF, at + 9 + (word >> 8)
            if stop > size:
                break
            if kind == DATA:
                received += data[at + 9 : stop]
            else:
                self._control(kind, flags, stream, data[at + 9 : stop])
            at = stop
        self._buffer = data[at:]

    def _control(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        if kind in (RST_STREAM, GOAWAY) or (kind == HEADERS and flags & END_STREAM):
            raise LoadError(f"the server ended the stream with a frame of kind {kind}: {payload!r}")
        if kind == SETTINGS and not flags & ACK:
            for name, value in SETTING.iter_unpack(payload):
                if name == INITIAL_WINDOW_SIZE:
                    self._window[_STREAM] += value - WINDOW_BYTES_DEFAULT
            self.socket.sendall(SETTINGS_ACK)
        elif kind == PING and not flags & ACK:
            self.socket.sendall(ping_frame(payload, ack=True))
        elif kind == WINDOW_UPDATE:
            self._window[stream] += U32.unpack(payload)[0]

    def messages(self) -> Iterator[bytes]:
        """The complete messages received so far; each is returned once."""
        received, at = self.received, 0
        while len(received) - at >= _PREFIX.size:
            _, length = _PREFIX.unpack_from(received, at)
            if len(received) - at - _PREFIX.size < length:
                break
            at += _PREFIX.size + length
            yield bytes(received[at - length : at])
        del received[:at]

    def count(self, mark: bytes) -> int:
        """How often `mark` was received since the last count. If only a part was received, it counts the next time."""
        found = self.received.count(mark)
        del self.received[: max(0, len(self.received) - len(mark) + 1)]
        return found


def ready(tallies: Sequence[Tally]) -> list[Tally]:
    """The streams that have bytes to read; waits for the first one."""
    deadline = time.monotonic() + _SILENCE_S
    found = select.select(tallies, [], [], deadline - time.monotonic())[0]
    if not found:
        raise LoadError(f"the server sent nothing for {_SILENCE_S} s")
    return list(found)
