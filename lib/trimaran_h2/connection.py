"""The common part of both sides of an HTTP/2 connection: the rules of RFC 9113 for both.

Pure: `receive(data, now)` takes bytes and the time in seconds. Output is collected in `out`; the owner takes and sends
it. The client's side is `client.py`; the server's is in the etcd frontend (`trimaran_etcd.h2`).

Invariants
* A violation leads to exactly one GOAWAY with the RFC's code; nothing is read after it (`failed`).
* A header block is limited in bytes and in frames, and no other frame may come between its frames.
* `ready` has the streams that have output and an open window.
* A budget of control frames limits the work that a peer can cause without useful requests.
Each side has its own loop over frames (`_frames`), written for speed: no object per frame, one unpack per frame header.
Source: RFC 9113; CVE-2019-9511..9518, -2024-27316.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, Generic, Protocol, TypeVar

from trimaran_h2.budget import Budget
from trimaran_h2.frames import (
    ACK,
    CONTINUATION,
    DATA,
    END_HEADERS,
    END_STREAM,
    FRAME_BYTES_DEFAULT,
    FRAME_BYTES_MAX,
    FRAME_HEAD,
    GOAWAY,
    INITIAL_WINDOW_SIZE,
    MAX_FRAME_SIZE,
    MAX_HEADER_LIST_SIZE,
    PADDED,
    PING,
    PRIORITY,
    PRIORITY_FLAG,
    PUSH_PROMISE,
    RST_STREAM,
    SETTING,
    SETTINGS,
    SETTINGS_ACK,
    STREAM_ID_MAX,
    U32,
    WINDOW_BYTES_DEFAULT,
    WINDOW_BYTES_MAX,
    WINDOW_UPDATE,
    ConnectionViolation,
    ErrorCode,
    goaway_frame,
    ping_frame,
    settings_frame,
    window_update_frame,
)

KIB: Final = 1024
MIB: Final = 1024 * KIB
#: If several streams have output, each sends this amount at a time: four frames. With single frames, ten responses of
#: 300 KB took a third longer.
TURN_BYTES: Final = 64 * KIB
#: gRPC typically sends a WINDOW_UPDATE for the stream and one for the connection, and a PING to measure the bandwidth.
CONTROL_FRAMES_PER_PROGRESS: Final = 4
KEEPALIVE_PING: Final = b"alive?\0\0"

#: Unsent data. A piece is not changed any more, except the last bytearray of an outbox.
Piece = bytes | bytearray | memoryview
Outbox = deque[memoryview | bytearray]


@dataclass(frozen=True, slots=True)
class BaseLimits:
    """Limits for the peer of one connection. In bytes unless the name says otherwise."""

    header_block_bytes_max: int
    header_frames_max: int
    header_list_bytes_max: int
    stream_window_bytes: int
    connection_window_bytes: int
    #: The size of `out` above which streams must wait, because the socket accepts no more data.
    out_bytes_max: int = 256 * KIB
    #: A stream's `on_drained` is called when its outbox shrinks to this size.
    outbox_low_bytes: int = 64 * KIB
    control_frames_burst: int = 10_000
    control_frames_per_s: float = 1000.0


class BaseStream(Protocol):
    """What a connection needs from a stream. `send_window` can be negative after the peer has shrunk it (6.9.2)."""

    id: int
    outbox_bytes: int
    remote_closed: bool
    send_window: int
    #: Whether `on_drained` must be called.
    waiting: bool

    def take_frames(self, size_max: int) -> None:
        """Move up to `size_max` bytes of the outbox into the connection's output (`write_data`)."""
        ...

    def on_drained(self) -> None: ...


Stream = TypeVar("Stream", bound=BaseStream)
Limits = TypeVar("Limits", bound=BaseLimits)


class BaseConnection(Generic[Stream, Limits]):
    """`on_output` is called when `out` was empty and gets data.

    Attributes:
        established: whether the peer's SETTINGS have arrived.
        failed, failure: whether the connection has ended, so that only `out` remains to be sent; and the reason.
        last_stream_id: the last stream that the peer opened.
        progress: counts useful work for the peer, which allows it more control frames.
    """

    __slots__ = (
        "_block",
        "_block_end_stream",
        "_block_frames",
        "_block_stream_id",
        "_buffered",
        "_control",
        "_control_mark",
        "_newest_id",
        "_now",
        "_pumping",
        "_uncredited_bytes",
        "established",
        "failed",
        "failure",
        "last_stream_id",
        "limits",
        "on_output",
        "out",
        "out_bytes",
        "out_bytes_max",
        "peer_window_bytes",
        "progress",
        "ready",
        "send_window",
        "streams",
    )

    def __init__(self, limits: Limits, on_output: Callable[[], None], now: float) -> None:
        self.limits = limits
        self.on_output = on_output
        self.streams: dict[int, Stream] = {}
        self.last_stream_id = 0
        self.established = False
        self.failed = False
        self.failure = ""
        self._newest_id = -1
        # Sending.
        self.out: list[Piece] = []
        self.out_bytes = 0
        self.out_bytes_max = limits.out_bytes_max
        self.send_window = WINDOW_BYTES_DEFAULT
        self.peer_window_bytes = WINDOW_BYTES_DEFAULT
        self.progress = 0
        self.ready: dict[int, Stream] = {}
        self._pumping = False
        # Receiving.
        self._buffered = b""
        self._uncredited_bytes = 0
        self._block: bytearray | None = None
        self._block_stream_id = 0
        self._block_end_stream = False
        self._block_frames = 0
        # Control frames.
        self._now = now
        self._control = Budget(limits.control_frames_burst, limits.control_frames_per_s, now)
        self._control_mark = 0

    def _greet(self, settings: dict[int, int]) -> None:
        """Send our SETTINGS: the given ones, and those common to both sides."""
        limits = self.limits
        settings[INITIAL_WINDOW_SIZE] = limits.stream_window_bytes
        settings[MAX_HEADER_LIST_SIZE] = limits.header_list_bytes_max
        self.write(settings_frame(settings))
        if limits.connection_window_bytes > WINDOW_BYTES_DEFAULT:
            self.write(window_update_frame(0, limits.connection_window_bytes - WINDOW_BYTES_DEFAULT))

    # ---- called by the owner

    def receive(self, data: bytes, now: float) -> None:
        """Process received bytes. Never raises because of the peer's data; check `failed` afterwards."""
        if self.failed:
            return
        self._now = now
        if self._buffered:
            data = self._buffered + data
        try:
            used = self._frames(data)
        except ConnectionViolation as violation:
            self.fail(violation.code, violation.text)
            return
        if not self.failed:  # a stream's method may have ended the connection
            self._buffered = data[used:] if used < len(data) else b""

    def fail(self, code: ErrorCode, text: str) -> None:
        """End the connection with GOAWAY; all streams are lost."""
        if self.failed:
            return
        self.failed = True
        self.failure = f"{code.name}: {text}"
        self._buffered = b""
        self.write(goaway_frame(self.last_stream_id, code, text.encode("utf-8")[:200]))
        self.lose_streams()

    def ping(self) -> None:
        self.write(ping_frame(KEEPALIVE_PING, ack=False))

    def write(self, data: Piece) -> None:
        """Add complete frames, or the next part of one, to the output."""
        out = self.out
        if not out:
            self.on_output()
        out.append(data)
        self.out_bytes += len(data)

    # ---- different for each side

    def lose_streams(self) -> None:
        """The connection has ended: notify every stream."""
        raise NotImplementedError

    def _frames(self, data: bytes) -> int:
        """Handle all complete frames; returns the start of the first incomplete one."""
        raise NotImplementedError

    def _malformed(self, stream_id: int, text: str, code: ErrorCode = ErrorCode.PROTOCOL_ERROR) -> None:
        """The peer violated the protocol in one stream (8.1.1), which may have ended: reset this stream."""
        raise NotImplementedError

    def _data(self, stream: Stream, payload: bytes, size: int, end: bool) -> None:
        """DATA for an open stream, without its padding; `size` is the number of bytes it takes from the windows."""
        raise NotImplementedError

    def _late_data(self, stream_id: int) -> None:
        """DATA for a stream that no longer accepts it. It was charged to the budget."""

    def _header_block(self, stream_id: int, block: bytes, end_stream: bool) -> None:
        raise NotImplementedError

    def _setting(self, name: int, value: int) -> None:
        """A setting with a different meaning for each side."""
        raise NotImplementedError

    def _ping(self, payload: bytes, ack: bool) -> None:
        raise NotImplementedError

    def _reset(self, stream_id: int, code: int) -> None:
        """RST_STREAM for a stream that is or was open."""
        raise NotImplementedError

    def _goaway(self, last_stream_id: int, code: int, words: bytes) -> None:
        """The peer opens or accepts no more streams."""

    # ---- sending

    def pump_stream(self, stream: Stream) -> None:
        """Called when a stream gets output, or its window opens."""
        if stream.outbox_bytes and stream.send_window > 0:
            self.ready[stream.id] = stream
            if self.send_window > 0 and self.out_bytes < self.out_bytes_max:
                self.pump()

    def pump(self) -> None:
        """Move waiting output into `out` as far as windows and `out_bytes_max` allow; streams take turns.

        Calls `on_drained`, which may write again; a nested call leaves the work to the outer one.
        """
        if self._pumping:
            return
        self._pumping = True
        try:
            while self._pump_round():
                pass
        finally:
            self._pumping = False

    def _pump_round(self) -> bool:
        """One turn for each stream. False if no data was moved."""
        ready = self.ready
        moved = False
        turn_bytes = TURN_BYTES if len(ready) > 1 else self.out_bytes_max - self.out_bytes
        for stream_id, stream in list(ready.items()):
            if self.send_window <= 0 or self.out_bytes >= self.out_bytes_max:
                break
            if ready.pop(stream_id, None) is None:  # a callback in this round has removed it
                continue
            stream.take_frames(min(stream.send_window, self.send_window, turn_bytes))
            moved = True
            if stream.outbox_bytes and stream.send_window > 0:
                ready[stream_id] = stream
            if stream.waiting and stream.outbox_bytes <= self.limits.outbox_low_bytes:
                stream.waiting = False
                stream.on_drained()
        return moved

    def write_data(self, stream_id: int, outbox: Outbox | None, size: int, end: bool) -> None:
        """Move `size` bytes of an outbox into `out`, as DATA frames of the size that every peer accepts.

        Larger frames would only delay the other streams. `end`: the last frame ends the stream; it may be empty.
        """
        self.send_window -= size
        self.progress += 1
        while True:
            left = min(size, FRAME_BYTES_DEFAULT)
            size -= left
            flags = END_STREAM if end and not size else 0
            self.write(FRAME_HEAD.pack(left << 8 | DATA, flags, stream_id))
            while left:
                assert outbox is not None
                piece = outbox[0]
                if len(piece) > left:
                    outbox[0] = piece[left:]
                    piece = piece[:left]
                else:
                    outbox.popleft()
                self.write(piece)
                left -= len(piece)
            if not size:
                return

    def _idle(self, stream_id: int) -> bool:
        """Whether it is stream 0, a server's id, or one that the client has not opened yet."""
        return stream_id > self._newest_id or not stream_id & 1

    # ---- receiving: unusual DATA and header blocks

    def _odd_data(self, flags: int, stream_id: int, payload: bytes) -> None:
        """DATA that is padded or empty, or for a stream that does not accept it."""
        if self._idle(stream_id):
            raise ConnectionViolation(ErrorCode.PROTOCOL_ERROR, f"DATA on stream {stream_id}, which is idle")
        size = len(payload)
        self._uncredited_bytes += size
        if self._uncredited_bytes * 2 > self.limits.connection_window_bytes:
            self._credit_connection()
        if flags & PADDED:
            payload = _unpad(payload)
        stream = self.streams.get(stream_id)
        if stream is None or stream.remote_closed:
            self._charge()
            self._late_data(stream_id)
            return
        if not payload:
            self._charge()
        self._data(stream, payload, size, flags & END_STREAM != 0)

    def _credit_connection(self) -> None:
        """Open the connection's window again."""
        if self._uncredited_bytes > self.limits.connection_window_bytes:
            raise ConnectionViolation(ErrorCode.FLOW_CONTROL_ERROR, "connection window exceeded")
        self.write(window_update_frame(0, self._uncredited_bytes))
        self._uncredited_bytes = 0

    @property
    def block_open(self) -> bool:
        """Whether a header block has started and not ended."""
        return self._block is not None

    def _odd_headers(self, flags: int, stream_id: int, payload: bytes) -> None:
        """HEADERS with padding or priority, or without the end of the block."""
        if flags & PADDED:
            payload = _unpad(payload)
        if flags & PRIORITY_FLAG:
            if len(payload) < 5:
                raise ConnectionViolation(ErrorCode.FRAME_SIZE_ERROR, "HEADERS too short for its priority")
            payload = payload[5:]
        if flags & END_HEADERS:
            self._header_block(stream_id, payload, flags & END_STREAM != 0)
            return
        if not stream_id & 1:  # other streams are checked when the block is complete
            raise ConnectionViolation(ErrorCode.PROTOCOL_ERROR, f"HEADERS on stream {stream_id}")
        self._block = bytearray(payload)
        self._block_stream_id = stream_id
        self._block_end_stream = flags & END_STREAM != 0
        self._block_frames = 1

    def _continuation(self, flags: int, payload: bytes) -> None:
        block = self._block
        if block is None:
            raise ConnectionViolation(ErrorCode.PROTOCOL_ERROR, "CONTINUATION without HEADERS")
        self._block_frames += 1
        limits = self.limits
        if len(block) + len(payload) > limits.header_block_bytes_max or self._block_frames > limits.header_frames_max:
            raise ConnectionViolation(ErrorCode.ENHANCE_YOUR_CALM, "header block too large")
        block += payload
        if flags & END_HEADERS:
            self._block = None
            self._header_block(self._block_stream_id, bytes(block), self._block_end_stream)

    # ---- receiving: everything else

    def _other_frame(self, kind: int, flags: int, stream_id: int, payload: bytes) -> None:
        self._charge()
        if kind == WINDOW_UPDATE:
            self._window_update(stream_id, payload)
        elif kind == PING:
            _require(stream_id == 0, ErrorCode.PROTOCOL_ERROR, "PING on a stream")
            _require(len(payload) == 8, ErrorCode.FRAME_SIZE_ERROR, "PING length")
            self._ping(payload, flags & ACK != 0)
        elif kind == RST_STREAM:
            _require(len(payload) == 4, ErrorCode.FRAME_SIZE_ERROR, "RST_STREAM length")
            _require(not self._idle(stream_id), ErrorCode.PROTOCOL_ERROR, "RST_STREAM on an idle stream")
            self._reset(stream_id, U32.unpack(payload)[0])
        elif kind == SETTINGS:
            self._settings(flags, stream_id, payload)
        elif kind == CONTINUATION:
            self._continuation(flags, payload)
        elif kind == PRIORITY:
            self._priority(stream_id, payload)
        elif kind == GOAWAY:
            _require(stream_id == 0, ErrorCode.PROTOCOL_ERROR, "GOAWAY on a stream")
            _require(len(payload) >= 8, ErrorCode.FRAME_SIZE_ERROR, "GOAWAY too short")
            self._goaway(U32.unpack_from(payload)[0] & STREAM_ID_MAX, U32.unpack_from(payload, 4)[0], payload[8:])
        elif kind == PUSH_PROMISE:  # the client does not accept pushes, and cannot send them
            raise ConnectionViolation(ErrorCode.PROTOCOL_ERROR, "PUSH_PROMISE")
        # Unknown types are ignored (4.1), but count against the budget.

    def _window_update(self, stream_id: int, payload: bytes) -> None:
        _require(len(payload) == 4, ErrorCode.FRAME_SIZE_ERROR, "WINDOW_UPDATE length")
        increment: int = U32.unpack(payload)[0] & WINDOW_BYTES_MAX
        if stream_id == 0:
            _require(increment > 0, ErrorCode.PROTOCOL_ERROR, "WINDOW_UPDATE of 0")
            in_range = self.send_window + increment <= WINDOW_BYTES_MAX
            _require(in_range, ErrorCode.FLOW_CONTROL_ERROR, "connection window overflow")
            self.send_window += increment
            if self.ready:
                self.pump()
            return
        stream = self.streams.get(stream_id)
        known = stream is not None or not self._idle(stream_id)
        _require(known, ErrorCode.PROTOCOL_ERROR, "WINDOW_UPDATE on an idle stream")
        if increment == 0:
            self._malformed(stream_id, "WINDOW_UPDATE of 0")
        elif stream is None:
            return  # it was sent before the peer knew that the stream had ended
        elif stream.send_window + increment > WINDOW_BYTES_MAX:
            self._malformed(stream_id, "window overflow", ErrorCode.FLOW_CONTROL_ERROR)
        else:
            stream.send_window += increment
            self.pump_stream(stream)

    def _settings(self, flags: int, stream_id: int, payload: bytes) -> None:
        _require(stream_id == 0, ErrorCode.PROTOCOL_ERROR, "SETTINGS on a stream")
        if flags & ACK:
            _require(not payload, ErrorCode.FRAME_SIZE_ERROR, "SETTINGS acknowledgement with a payload")
            return
        _require(len(payload) % 6 == 0, ErrorCode.FRAME_SIZE_ERROR, "SETTINGS length")
        for name, value in SETTING.iter_unpack(payload):
            if name == INITIAL_WINDOW_SIZE:
                _require(value <= WINDOW_BYTES_MAX, ErrorCode.FLOW_CONTROL_ERROR, "INITIAL_WINDOW_SIZE")
                self._shift_windows(value)
            elif name == MAX_FRAME_SIZE:  # not used: see `write_data`
                in_range = FRAME_BYTES_DEFAULT <= value <= FRAME_BYTES_MAX
                _require(in_range, ErrorCode.PROTOCOL_ERROR, "MAX_FRAME_SIZE")
            else:
                self._setting(name, value)
        self.established = True
        self.write(SETTINGS_ACK)

    def _shift_windows(self, value: int) -> None:
        """A new INITIAL_WINDOW_SIZE changes the window of every open stream by the difference (6.9.2)."""
        delta = value - self.peer_window_bytes
        self.peer_window_bytes = value
        if delta == 0:
            return
        self._charge(1 + len(self.streams) // 8)
        for stream in self.streams.values():
            stream.send_window += delta
            _require(stream.send_window <= WINDOW_BYTES_MAX, ErrorCode.FLOW_CONTROL_ERROR, "stream window overflow")
            if stream.outbox_bytes and stream.send_window > 0:
                self.ready[stream.id] = stream
            elif delta < 0:
                self.ready.pop(stream.id, None)
        self.pump()

    def _priority(self, stream_id: int, payload: bytes) -> None:
        _require(stream_id != 0, ErrorCode.PROTOCOL_ERROR, "PRIORITY on stream 0")
        if len(payload) != 5:
            _require(stream_id in self.streams, ErrorCode.FRAME_SIZE_ERROR, "PRIORITY length")
            self._malformed(stream_id, "PRIORITY length", ErrorCode.FRAME_SIZE_ERROR)

    def _charge(self, frames: int = 1) -> None:
        """Take control frames from the budget, after adding the progress."""
        refund = (self.progress - self._control_mark) * CONTROL_FRAMES_PER_PROGRESS - (frames - 1)
        self._control_mark = self.progress
        _require(self._control.take(self._now, refund), ErrorCode.ENHANCE_YOUR_CALM, "too many control frames")


def _require(kept: bool, code: ErrorCode, text: str) -> None:
    if not kept:
        raise ConnectionViolation(code, text)


def _unpad(payload: bytes) -> bytes:
    """Remove the padding (6.1). Its length must be smaller than the frame."""
    if not payload or payload[0] >= len(payload):
        raise ConnectionViolation(ErrorCode.PROTOCOL_ERROR, "padding as long as the frame")
    return payload[1 : len(payload) - payload[0]]
