"""A client that follows no rules: sends any bytes over a socket, and reads frames. Blocking, with one deadline."""

from __future__ import annotations

import contextlib
import select
import socket
import ssl
import time
from collections.abc import Callable, Iterator

from tests.plugins.frontend.etcd.peer import Frame, Peer, message, settings
from trimaran_h2 import frames as f
from trimaran_h2.frames import ErrorCode, frame

#: After this time a call counts as hanging. No assertion measures shorter times.
HANGS_AFTER_S = 30.0
#: A client that reads everything: no window is ever closed.
OPEN_HELLO = f.PREFACE + settings(initial_window_size=2**31 - 1) + f.window_update_frame(0, 2**31 - 1 - 65_535)
#: :method POST, :scheme http, and the content type, as literals: they do not depend on the dynamic table.
_BEFORE_PATH = b"\x83\x86\x44"
_AFTER_PATH = b"\x0f\x10\x10application/grpc"


def block(path: str) -> bytes:
    """A request's header block that does not use the dynamic table."""
    raw = path.encode()
    assert len(raw) < 127
    return _BEFORE_PATH + bytes((len(raw),)) + raw + _AFTER_PATH


def headers(stream_id: int, path: str, flags: int = f.END_HEADERS) -> bytes:
    return frame(f.HEADERS, flags, stream_id, block(path))


def data(stream_id: int, payload: bytes, end: bool = True) -> bytes:
    """Bytes as DATA frames of at most the size that every server accepts."""
    pieces = [payload[at : at + f.FRAME_BYTES_DEFAULT] for at in range(0, len(payload), f.FRAME_BYTES_DEFAULT)] or [b""]
    last = f.END_STREAM if end else 0
    return b"".join([frame(f.DATA, 0, stream_id, piece) for piece in pieces[:-1]]) + frame(
        f.DATA, last, stream_id, pieces[-1]
    )


def request(stream_id: int, path: str, body: bytes, end: bool = True) -> bytes:
    return headers(stream_id, path) + data(stream_id, message(body), end)


class Raw:
    """One connection. `send` also reads, because unread responses would fill the socket and stop a flood."""

    def __init__(self, port: int, hello: bytes = OPEN_HELLO, tls: ssl.SSLContext | None = None) -> None:
        self.socket: socket.socket = socket.create_connection(("127.0.0.1", port), timeout=HANGS_AFTER_S)
        if tls is not None:
            self.socket = tls.wrap_socket(self.socket, server_hostname="localhost")
        self.peer = Peer()
        self.frames: list[Frame] = []
        self.received = b""
        self.closed = False
        self._left = memoryview(b"")
        self._statuses: dict[int, dict[str, str]] = {}
        self.send(hello)

    def close(self) -> None:
        self.socket.close()

    def send(self, data: bytes, read: bool = True) -> bool:
        """False once the server has ended the connection."""
        view = memoryview(data)
        self.socket.setblocking(False)
        deadline = time.monotonic() + HANGS_AFTER_S
        while view and not self.closed:
            ready, room = self._poll(select.POLLOUT | (select.POLLIN if read else 0), deadline)
            assert ready or room, f"the server took nothing for {HANGS_AFTER_S} s"
            if ready:
                self._receive()
            if room and not self.closed:
                try:
                    view = view[self.socket.send(view) :]
                except (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError):
                    continue
                except OSError:
                    self._drain()
        return not self.closed

    def _poll(self, events: int, deadline: float) -> tuple[bool, bool]:
        """Whether the socket can be read, and written. (`select` does not work with descriptors above 1,023.)"""
        poll = select.poll()
        poll.register(self.socket, events)
        found = poll.poll(max(0.0, deadline - time.monotonic()) * 1000)
        seen = found[0][1] if found else 0
        ended = seen & (select.POLLHUP | select.POLLERR)
        return bool(events & select.POLLIN and (seen & select.POLLIN or ended)), bool(
            events & select.POLLOUT and (seen & select.POLLOUT or ended)
        )

    def stuff(self, data: bytes) -> None:
        """Send as much as the socket accepts now, without reading. The rest of an earlier call is sent first, alone."""
        self._left = self._left or memoryview(data)
        self.socket.setblocking(False)
        with contextlib.suppress(OSError):
            while self._left:
                self._left = self._left[self.socket.send(self._left) :]

    def read_what_is_there(self) -> None:
        self.socket.setblocking(False)
        while not self.closed and self._poll(select.POLLIN, time.monotonic())[0]:
            self._receive()

    def _drain(self) -> None:
        """The server has closed the connection: read what it sent before."""
        while not self.closed:
            ready, _ = self._poll(select.POLLIN, time.monotonic() + HANGS_AFTER_S)
            assert ready, "the connection neither takes nor gives"
            self._receive()

    def _receive(self) -> None:
        try:
            data = self.socket.recv(1 << 16)
        except (BlockingIOError, ssl.SSLWantReadError):
            return
        except OSError:
            data = b""
        self.closed = not data
        self.received += data if len(self.received) < 1 << 20 else b""
        for each in self.peer.frames(data):
            self.frames.append(each)
            if each.kind == f.HEADERS:
                self._statuses.setdefault(each.stream_id, {}).update(self.peer.fields(each))

    def until(self, done: Callable[[], bool]) -> None:
        """Read until a condition is true; fail if the connection ends before."""
        self.socket.setblocking(False)
        deadline = time.monotonic() + HANGS_AFTER_S
        while not done():
            left = deadline - time.monotonic()
            assert left > 0, f"not seen within {HANGS_AFTER_S} s; the last frames were {self.frames[-5:]}"
            assert not self.closed, f"the connection ended first; the last frames were {self.frames[-5:]}"
            if self._poll(select.POLLIN, deadline)[0]:
                self._receive()

    def until_closed(self) -> None:
        self.until(lambda: self.closed)

    def goaway(self) -> ErrorCode:
        """The code with which the server ends the connection."""
        self.until(lambda: self.closed or any(each.kind == f.GOAWAY for each in self.frames))
        codes = [each.code for each in self.frames if each.kind == f.GOAWAY]
        assert codes, "the connection was closed without a GOAWAY"
        return codes[-1]

    def reset(self, stream_id: int) -> ErrorCode:
        def found() -> list[Frame]:
            return [each for each in self.frames if each.kind == f.RST_STREAM and each.stream_id == stream_id]

        self.until(lambda: bool(found()))
        return found()[0].code

    def status(self, stream_id: int) -> tuple[int, str]:
        """grpc-status and grpc-message with which a call ends."""
        self.until(lambda: "grpc-status" in self._statuses.get(stream_id, {}))
        fields = self._statuses[stream_id]
        return int(fields["grpc-status"]), fields.get("grpc-message", "")

    def http_status(self, stream_id: int) -> str:
        self.status(stream_id)
        return self._statuses[stream_id][":status"]

    def data(self, stream_id: int) -> bytes:
        return b"".join(each.payload for each in self.frames if each.kind == f.DATA and each.stream_id == stream_id)


@contextlib.contextmanager
def raw(port: int, hello: bytes = OPEN_HELLO, tls: ssl.SSLContext | None = None) -> Iterator[Raw]:
    client = Raw(port, hello, tls)
    try:
        yield client
    finally:
        client.close()


@contextlib.contextmanager
def many(port: int, count: int, hello: bytes = OPEN_HELLO) -> Iterator[list[Raw]]:
    with contextlib.ExitStack() as stack:
        yield [stack.enter_context(raw(port, hello)) for _ in range(count)]
