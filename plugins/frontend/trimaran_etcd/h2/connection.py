"""One HTTP/2 connection on the server's side: incoming requests, and limits on the memory they use.

Pure. `trimaran_h2.connection` has the parts that are common to both sides. `out` holds frames; of a long message it has
views, not copies. `accept` decides what a request means, and creates the `Stream` objects.

Invariants
* Every header block is decoded, even for a refused or closed stream, because HPACK state belongs to the connection.
* The memory that all peers together can use is bounded (`shared_limits.py`), and that of one connection too:
  `out_bytes` (the owner stops reading above `out_bytes_max`), `held_bytes` (above the soft limit only the oldest
  incomplete message gets window credit, above the hard one requests fail), one header block, and one frame of input.
* Output that waits for windows (`pending_bytes`) has only the shared limit: a proxy's connection carries many clients.
* Besides control frames, resets have a limit: those from the peer, and those that the peer makes us send.
Source: RFC 9113; docs/decisions.md for the measurements; CVE-2023-44487, -2025-8671.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, Generic

from trimaran_etcd.h2.shared_limits import MOVED_BYTES, SharedUsage
from trimaran_etcd.h2.stream import Stream
from trimaran_h2.budget import Budget
from trimaran_h2.connection import KIB, MIB, BaseConnection, BaseLimits
from trimaran_h2.frames import (
    ACK,
    CONTINUATION,
    DATA,
    ENABLE_PUSH,
    END_HEADERS,
    END_STREAM,
    FRAME_BYTES_DEFAULT,
    FRAME_HEAD,
    HEADER_TABLE_SIZE,
    HEADERS,
    MAX_CONCURRENT_STREAMS,
    PADDED,
    PREFACE,
    PRIORITY_FLAG,
    SETTINGS,
    STREAM_ID_MAX,
    ConnectionViolation,
    ErrorCode,
    goaway_frame,
    ping_frame,
    reset_frame,
    window_update_frame,
)
from trimaran_h2.headers import Decoded, Fields, Head, HeaderDecoder, malformed

#: Number of recently reset streams that are remembered, because frames for them may still arrive.
REMEMBERED_RESETS_MAX: Final = 1000
REMEMBERED_GAPS_MAX: Final = 100
#: Closed streams with long header lists that may still be counted, if as many streams are open.
HEAVY_KEPT_MAX: Final = 64
#: As in grpc-go, a third ping that comes too early ends the connection. Without open streams, one ping in two hours is
#: allowed.
PING_STRIKES_MAX: Final = 2
IDLE_PING_INTERVAL_S: Final = 2 * 60 * 60.0
#: RFC 9113 6.5.2: initial size of both header tables; and the update that sets a table's size to 0 (RFC 7541 6.3).
TABLE_BYTES_DEFAULT: Final = 4096
TABLE_EMPTY: Final = b"\x20"
DRAIN_PING: Final = b"goingawa"


@dataclass(frozen=True, slots=True)
class Limits(BaseLimits):
    header_block_bytes_max: int = 32 * KIB
    header_frames_max: int = 16
    header_list_bytes_max: int = 64 * KIB
    #: How much a stream may send in advance; a request of 1.5 MiB takes 24 round trips. With a larger window, a few
    #: hundred clients that start to send at the same time would use the whole common limit.
    stream_window_bytes: int = 64 * KIB
    connection_window_bytes: int = 4 * MIB
    concurrent_streams_max: int = 2**32 - 1
    held_soft_bytes: int = 8 * MIB
    held_hard_bytes: int = 32 * MIB
    deferred_requests_max: int = 10_000
    outbox_high_bytes: int = 256 * KIB
    resets_burst: int = 1000
    resets_per_s: float = 100.0
    #: Pings at shorter intervals count as strikes; 0 allows any.
    ping_interval_min_s: float = 5.0


class Connection(BaseConnection[Stream, Limits], Generic[Head]):
    """The server's side of one connection.

    `accept(connection, stream_id, decoded, remote_closed)` is called for each new request. It adds a `Stream` to
    `streams`, or resets the stream.
    """

    __slots__ = (
        "_decoder",
        "_deferred",
        "_drain_final",
        "_gaps",
        "_heavy",
        "_heavy_units",
        "_last_ping_at",
        "_moved_bytes",
        "_partial",
        "_ping_mark",
        "_ping_strikes",
        "_preface_seen",
        "_reset_by_us",
        "_reset_mark",
        "_resets",
        "_starved",
        "_streams_counted",
        "_streams_share",
        "_table_size_announced",
        "_unsent_bytes",
        "accept",
        "draining",
        "held_bytes",
        "pending_bytes",
        "table_size_pending",
        "usage",
    )

    def __init__(
        self,
        limits: Limits,
        parse: Callable[[Fields], Head],
        accept: Callable[[Connection[Head], int, Decoded[Head], bool], None],
        on_output: Callable[[], None],
        now: float,
        usage: SharedUsage | None = None,
    ) -> None:
        super().__init__(limits, on_output, now)
        self.usage = usage or SharedUsage()
        self.accept = accept
        self.draining = False
        # Sending.
        self.pending_bytes = 0
        self._deferred: deque[Stream] = deque()
        self._unsent_bytes = 0
        self._moved_bytes = 0
        #: Whether the next header block must include the size of the dynamic table: see `announce_table_size`.
        self.table_size_pending = False
        self._table_size_announced = False
        # Receiving.
        self.held_bytes = 0
        self._preface_seen = False
        self._partial: dict[int, Stream] = {}
        self._starved: dict[int, Stream] = {}
        self._decoder: HeaderDecoder[Head] = HeaderDecoder(parse, limits.header_list_bytes_max)
        self._gaps: deque[tuple[int, int]] = deque(maxlen=REMEMBERED_GAPS_MAX)
        self._reset_by_us: dict[int, None] = {}
        # The values reported to `usage` for this connection's streams; those with long header lists count as several.
        self._streams_share = self.usage.streams
        self._streams_counted = 0
        self._heavy: dict[int, int] = {}
        self._heavy_units = 0
        # Limits on misuse.
        self._resets = Budget(limits.resets_burst, limits.resets_per_s, now)
        self._reset_mark = 0
        self._last_ping_at = float("-inf")
        self._ping_mark = 0
        self._ping_strikes = 0
        self._drain_final = False
        streams_max = limits.concurrent_streams_max
        self._greet({MAX_CONCURRENT_STREAMS: streams_max} if streams_max < 2**32 - 1 else {})

    # ---- called by the owner

    def receive(self, data: bytes, now: float) -> None:
        self.usage.now = now
        super().receive(data, now)
        self.count_streams()

    @property
    def finished(self) -> bool:
        """Whether only sending `out` and closing the socket remain."""
        return self.failed or (self._drain_final and not self.streams)

    def lose_streams(self) -> None:
        self._deferred.clear()
        self.ready.clear()
        while self.streams:
            _, stream = self.streams.popitem()
            self._drop(stream)
        self._streams_share.change(self._streams_counted, 0)
        self._streams_counted = 0
        self._heavy.clear()
        self.note_unsent(0)
        self.usage.starving.pop(self, None)
        self.usage.deferring.pop(self, None)

    def drain(self) -> None:
        """Start a graceful shutdown: send a GOAWAY that refuses nothing yet, and a PING to confirm receipt (6.8)."""
        if self.draining or self.failed:
            return
        self.draining = True
        self.write(goaway_frame(STREAM_ID_MAX, ErrorCode.NO_ERROR) + ping_frame(DRAIN_PING, ack=False))
        for stream in list(self.streams.values()):
            stream.on_stopping()

    def drain_final(self) -> None:
        """Send the second GOAWAY; later streams are ignored. The owner calls this if the PING ACK is late."""
        if self._drain_final or self.failed:
            return
        self.draining = self._drain_final = True
        self.write(goaway_frame(self.last_stream_id, ErrorCode.NO_ERROR))

    def count_streams(self) -> None:
        """Report the number of open streams. Called whenever it may have changed."""
        count = len(self.streams)
        if self._heavy:
            if len(self._heavy) > count + min(count, HEAVY_KEPT_MAX):
                self._heavy = {id: units for id, units in self._heavy.items() if id in self.streams}
                self._heavy_units = sum(self._heavy.values())
            count += self._heavy_units
        if count != self._streams_counted:
            self._streams_share.change(self._streams_counted, count)
            self._streams_counted = count

    def announce_table_size(self) -> None:
        """Add a table size update to the first header block in `out`. The owner calls this before taking `out`, if
        `table_size_pending` is set.

        Our header blocks use no dynamic table, and are made without knowing the connection. So a client that allows a
        smaller table than the default is notified once that ours is empty (RFC 9113 4.3.1).
        """
        data = b"".join(self.out)
        at = 0
        while at < len(data):
            word, flags, stream_id = FRAME_HEAD.unpack_from(data, at)
            if word & 0xFF == HEADERS:
                self.table_size_pending = False
                self._table_size_announced = True
                head = FRAME_HEAD.pack(word + (1 << 8), flags, stream_id)
                self.out[:] = (data[:at], head, TABLE_EMPTY, data[at + FRAME_HEAD.size :])
                self.out_bytes += len(TABLE_EMPTY)
                return
            at += FRAME_HEAD.size + (word >> 8)

    def note_unsent(self, size: int) -> None:
        """`size` bytes wait for the socket. They count as unread."""
        before = self.unread_bytes
        if size and not self._unsent_bytes:
            self.usage.moved(self)  # until now, the socket has accepted everything
        self._unsent_bytes = 0 if self.failed else size
        if self.unread_bytes != before:
            self.usage.unread_changed(self, before, self.unread_bytes)

    def note_moved(self, size: int) -> None:
        """The peer has read `size` bytes of its waiting output."""
        self._moved_bytes += size
        if self._moved_bytes >= MOVED_BYTES:
            self._moved_bytes = 0
            self.usage.moved(self)

    @property
    def can_write(self) -> bool:
        return self.out_bytes < self.out_bytes_max

    @property
    def unread_bytes(self) -> int:
        return self.pending_bytes + self._unsent_bytes

    @property
    def is_blocked(self) -> bool:
        """Whether output waits for the socket or for the connection's window."""
        return bool(self._unsent_bytes or self.ready)

    # ---- called by streams

    def wait(self, delta: int) -> None:
        """Count `delta` more bytes that wait for the peer's windows."""
        before = self.unread_bytes
        self.pending_bytes += delta
        self.usage.unread_changed(self, before, before + delta)

    def note_heavy(self, stream_id: int, units: int) -> None:
        """Count a stream with a long header list as `units` more streams. Closed ones are removed later."""
        self._heavy[stream_id] = units
        self._heavy_units += units

    def hold(self, stream: Stream, delta: int) -> None:
        """Count `delta` more bytes of an incomplete message.

        When a stream has none left, others get the withheld credit.
        """
        self.usage.held.change(self.held_bytes, self.held_bytes + delta)
        self.held_bytes += delta
        stream.held_bytes += delta
        if stream.held_bytes:
            self._partial[stream.id] = stream
            self.usage.begun(stream)
            return
        self._partial.pop(stream.id, None)
        self.usage.completed(stream)
        if self._starved:
            self.feed_all()

    def defer(self, stream: Stream) -> bool:
        """True if the request must wait for `on_turn` because too much output is waiting. Resets it above the limit."""
        if not self._backpressured and not self._deferred:
            return False
        if len(self._deferred) >= self.limits.deferred_requests_max:
            self._deferred = deque([each for each in self._deferred if not each.ended])
        if len(self._deferred) >= self.limits.deferred_requests_max:
            self.reset_stream(stream.id, ErrorCode.REFUSED_STREAM)
            return True
        self._deferred.append(stream)
        self.usage.note_deferred(self)
        return True

    @property
    def _backpressured(self) -> bool:
        """Whether requests must wait: the output buffer is full, or this connection adds to a shortage of memory."""
        return self.out_bytes >= self.out_bytes_max or (self.pending_bytes > 0 and self.usage.is_nearly_exhausted)

    @property
    def has_pending_work(self) -> bool:
        """Whether `pump` has work once `out` has drained."""
        return bool(self.ready or self._deferred)

    def note_reset(self, stream_id: int) -> None:
        """Remember that further frames of this stream must be ignored."""
        resets = self._reset_by_us
        resets[stream_id] = None
        if len(resets) > REMEMBERED_RESETS_MAX:
            del resets[next(iter(resets))]

    def reset_stream(self, stream_id: int, code: ErrorCode) -> None:
        """Send RST_STREAM because of an error by the peer. Raises ConnectionViolation if that happens too often."""
        stream = self.streams.pop(stream_id, None)
        self.write(reset_frame(stream_id, code))
        self.note_reset(stream_id)
        if stream is not None:
            self._drop(stream)
        self._count_reset()

    def abandon(self, stream: Stream, code: ErrorCode) -> None:
        """Send RST_STREAM for a reason on this side, such as a deadline."""
        if self.streams.pop(stream.id, None) is not None:
            self.write(reset_frame(stream.id, code))
            self.note_reset(stream.id)
            self._drop(stream)

    # ---- sending

    def _pump_round(self) -> bool:
        """Start deferred requests if no stream has output to move."""
        return super()._pump_round() or self._start_deferred()

    def _start_deferred(self) -> bool:
        deferred = self._deferred
        started = False
        while deferred and not self._backpressured:
            stream = deferred.popleft()
            if not stream.ended:
                stream.on_turn()
                started = True
                if self.ready and self.send_window > 0:
                    break  # its response goes first
        if deferred:
            self.usage.note_deferred(self)
        return started

    # ---- receiving: the flat loop

    def _frames(self, data: bytes) -> int:
        """Handle every complete frame. Returns the position of the first incomplete one."""
        at = 0
        if not self._preface_seen:
            if not data.startswith(PREFACE):
                if len(data) < len(PREFACE) and PREFACE.startswith(data):
                    return 0
                raise ConnectionViolation(ErrorCode.PROTOCOL_ERROR, "bad client preface")
            self._preface_seen = True
            at = len(PREFACE)
        streams = self.streams
        window_bytes = self.limits.stream_window_bytes
        end = len(data)
        while end - at >= 9:
            # Compiled, this is several times as fast as `struct`. The reserved bit of the stream is ignored (4.1).
            length = data[at] << 16 | data[at + 1] << 8 | data[at + 2]
            kind, flags = data[at + 3], data[at + 4]
            stream_id = (data[at + 5] & 0x7F) << 24 | data[at + 6] << 16 | data[at + 7] << 8 | data[at + 8]
            if length > FRAME_BYTES_DEFAULT:  # we never allow larger ones
                raise ConnectionViolation(ErrorCode.FRAME_SIZE_ERROR, f"frame of {length} bytes")
            start = at + 9
            stop = start + length
            if stop > end:
                break
            at = stop
            if not self.established and (kind != SETTINGS or flags & ACK):
                raise ConnectionViolation(ErrorCode.PROTOCOL_ERROR, "first frame is not SETTINGS")
            if self._block is not None and (kind != CONTINUATION or stream_id != self._block_stream_id):
                raise ConnectionViolation(ErrorCode.PROTOCOL_ERROR, "header block interrupted")
            if kind == DATA:
                stream = streams.get(stream_id)
                if stream is None or stream.remote_closed or flags & PADDED or not (length or flags & END_STREAM):
                    self._odd_data(flags, stream_id, data[start:stop])
                    continue
                self._uncredited_bytes += length
                if self._uncredited_bytes * 2 > self.limits.connection_window_bytes:
                    self._credit_connection()
                stream.uncredited_bytes += length
                if stream.uncredited_bytes > window_bytes:
                    self.reset_stream(stream_id, ErrorCode.FLOW_CONTROL_ERROR)
                elif flags & END_STREAM:
                    stream.remote_closed = True
                    stream.on_data(data[start:stop], True)
                else:
                    stream.on_data(data[start:stop], False)
                    if stream.uncredited_bytes * 2 > window_bytes:
                        self._credit_stream(stream)
            elif kind == HEADERS:
                if flags & (END_HEADERS | PADDED | PRIORITY_FLAG) == END_HEADERS:
                    self._header_block(stream_id, data[start:stop], flags & END_STREAM != 0)
                else:
                    self._odd_headers(flags, stream_id, data[start:stop])
            else:
                self._other_frame(kind, flags, stream_id, data[start:stop])
        return at

    def _data(self, stream: Stream, payload: bytes, size: int, end: bool) -> None:
        stream.uncredited_bytes += size
        if stream.uncredited_bytes > self.limits.stream_window_bytes:
            self.reset_stream(stream.id, ErrorCode.FLOW_CONTROL_ERROR)
            return
        stream.remote_closed = end
        stream.on_data(payload, end)
        if not stream.remote_closed and stream.uncredited_bytes * 2 > self.limits.stream_window_bytes:
            self._credit_stream(stream)

    def _late_data(self, stream_id: int) -> None:
        if stream_id <= self.last_stream_id and stream_id not in self._reset_by_us:
            self.reset_stream(stream_id, ErrorCode.STREAM_CLOSED)

    def _credit_stream(self, stream: Stream) -> None:
        """Extend the stream's window again, unless incomplete messages already use too much memory."""
        if stream.id not in self.streams or stream.remote_closed:
            return
        if stream.held_bytes:
            usage = self.usage
            if usage.is_congested or (usage.under_pressure and not usage.goes_first(stream)):
                self._starved[stream.id] = stream
                usage.starving[self] = None
                return
            if self.held_bytes > self.limits.held_soft_bytes and next(iter(self._partial)) != stream.id:
                self._starved[stream.id] = stream
                return
        self.write(window_update_frame(stream.id, stream.uncredited_bytes))
        stream.uncredited_bytes = 0

    def feed(self, stream: Stream) -> None:
        """Give window credit to this stream."""
        if self._starved.pop(stream.id, None) is not None:
            self._credit_stream(stream)

    def feed_all(self) -> None:
        starved, self._starved = self._starved, {}
        for stream in starved.values():
            self._credit_stream(stream)

    # ---- receiving: header blocks

    def _header_block(self, stream_id: int, block: bytes, end_stream: bool) -> None:
        last = self.last_stream_id
        if stream_id <= last or not stream_id & 1:
            self._later_header_block(stream_id, block, end_stream)
            return
        decoded = self._decoder.decode(block)
        if self._drain_final:
            self._newest_id = max(self._newest_id, stream_id)
            return  # it arrived after our final GOAWAY, so the client knows that it was not handled (6.8)
        if stream_id != last + 2 and last + 2 < stream_id:
            self._gaps.append((last + 2 if last else 1, stream_id))
        self.last_stream_id = self._newest_id = stream_id
        open_streams, share = len(self.streams), self._streams_share
        if open_streams >= self.limits.concurrent_streams_max or (
            share.total >= share.limit and share.refuses(open_streams + self._heavy_units, 1)
        ):
            self.reset_stream(stream_id, ErrorCode.REFUSED_STREAM)
            return
        self.accept(self, stream_id, decoded, end_stream)

    def _later_header_block(self, stream_id: int, block: bytes, end_stream: bool) -> None:
        """Trailers, or HEADERS where they are not allowed (5.1, 5.1.1)."""
        if not stream_id & 1:
            raise ConnectionViolation(ErrorCode.PROTOCOL_ERROR, f"HEADERS on stream {stream_id}")
        stream = self.streams.get(stream_id)
        if stream is None and stream_id not in self._reset_by_us:
            if any(low <= stream_id < high for low, high in self._gaps):
                raise ConnectionViolation(ErrorCode.PROTOCOL_ERROR, f"stream id {stream_id} was skipped")
            raise ConnectionViolation(ErrorCode.STREAM_CLOSED, f"HEADERS on stream {stream_id}, which is closed")
        problem = malformed(self._decoder.decode_trailers(block))
        if stream is not None and stream.remote_closed:
            self.reset_stream(stream_id, ErrorCode.STREAM_CLOSED)
        elif problem or not end_stream:
            self.reset_stream(stream_id, ErrorCode.PROTOCOL_ERROR)
        elif stream is not None:
            stream.remote_closed = True
            stream.on_data(b"", True)

    # ---- receiving: everything else

    def _ping(self, payload: bytes, ack: bool) -> None:
        if ack:
            if payload == DRAIN_PING and self.draining:
                self.drain_final()
            return
        self.write(ping_frame(payload, ack=True))
        self._police_ping()

    def _police_ping(self) -> None:
        """Check the interval of keepalive pings. Data that we have sent in between allows a ping (BDP probes)."""
        interval, self._last_ping_at = self._now - self._last_ping_at, self._now
        if self.progress != self._ping_mark:
            self._ping_mark = self.progress
            self._ping_strikes = 0
            return
        interval_min_s = self.limits.ping_interval_min_s
        if interval_min_s <= 0:
            return
        if interval < (interval_min_s if self.streams else max(interval_min_s, IDLE_PING_INTERVAL_S)):
            self._ping_strikes += 1
        if self._ping_strikes > PING_STRIKES_MAX:
            raise ConnectionViolation(ErrorCode.ENHANCE_YOUR_CALM, "too_many_pings")

    def _reset(self, stream_id: int, code: int) -> None:  # noqa: ARG002 - the call ends the same way for every code
        stream = self.streams.pop(stream_id, None)
        self._reset_by_us.pop(stream_id, None)  # no more frames of this stream will arrive
        if stream is not None:
            self._drop(stream)
            self._count_reset()

    def _setting(self, name: int, value: int) -> None:
        if name == ENABLE_PUSH and value > 1:
            raise ConnectionViolation(ErrorCode.PROTOCOL_ERROR, "ENABLE_PUSH")
        if name == HEADER_TABLE_SIZE and value < TABLE_BYTES_DEFAULT:
            self.table_size_pending = not self._table_size_announced

    # ---- limits and endings

    def _malformed(self, stream_id: int, text: str, code: ErrorCode = ErrorCode.PROTOCOL_ERROR) -> None:  # noqa: ARG002
        self.reset_stream(stream_id, code)

    def _count_reset(self) -> None:
        refund = self.progress - self._reset_mark
        self._reset_mark = self.progress
        # A client may cancel all its open streams at once, if responses or time have earned it that many resets.
        self._resets.burst = self.limits.resets_burst + len(self.streams)
        if not self._resets.take(self._now, refund):
            raise ConnectionViolation(ErrorCode.ENHANCE_YOUR_CALM, "too many resets")

    def _drop(self, stream: Stream) -> None:
        stream.forget_output()
        if stream.held_bytes:
            self.hold(stream, -stream.held_bytes)
        self._starved.pop(stream.id, None)
        stream.on_lost()
        if self._deferred:
            self.pump()
