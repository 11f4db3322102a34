"""One HTTP/2 connection, the client's side: opens streams, and handles their responses and ends.

Pure. `connection.py` has the common part of both sides. The `ClientStream` subclasses that are passed to `open`
interpret the responses.

Invariants
* Every received header block is decoded, even for a stream that has ended, because all streams share HPACK's state.
* A stream passed to `open` ends exactly once: with its response, with one `on_lost`, or with its own `cancel`, which
  calls nothing. `Ending.unprocessed` is set only if it is certain.
* Streams above the peer's limit for concurrent streams wait, and are opened in order.
* The memory that a peer can use is limited: for a stream by its window, which the layer above opens by consuming; to
  one header block; and to one frame of input.
The connection's window is opened again as soon as data arrives, so that a stream that is not read does not block the
others.
Source: RFC 9113; grpc-go internal/transport/http2_client.go (behaviour).
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, Generic

from trimaran_h2.client_stream import NEVER, ClientStream, Ending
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
    headers_frames,
    ping_frame,
    reset_frame,
)
from trimaran_h2.headers import Fields, Head, HeaderDecoder
from trimaran_h2.requests import Metadata, RequestEncoder, check_request, timeout_field
from trimaran_h2.responses import Block, block_parser

_HEAD: Final = FRAME_HEAD.pack


@dataclass(frozen=True, slots=True)
class ClientLimits(BaseLimits):
    header_block_bytes_max: int = 256 * KIB
    header_frames_max: int = 32
    header_list_bytes_max: int = 256 * KIB
    stream_window_bytes: int = MIB
    connection_window_bytes: int = 16 * MIB


class ClientConnection(BaseConnection[ClientStream, ClientLimits], Generic[Head]):
    """The client's side of one connection.

    Attributes:
        accepting: whether `open` may be called; False after GOAWAY, a failure, or the last stream id.
        late: PING ACKs, which may wait a short time to be sent with other output (`take_output`). Servers that
            measure the bandwidth send a PING with each response, and a separate ACK would cost as much as a request.
    """

    __slots__ = (
        "_decoder",
        "_encoder",
        "_goaway_last",
        "_peer_streams_max",
        "_taken_bytes",
        "_waiting",
        "accepting",
        "goaway_text",
        "late",
    )

    def __init__(
        self,
        limits: ClientLimits,
        encoder: RequestEncoder,
        parse: Callable[[Fields], Head],
        on_output: Callable[[], None],
        now: float,
    ) -> None:
        super().__init__(limits, on_output, now)
        self.accepting = True
        self.goaway_text = ""
        self.late: list[bytes] = []
        self._taken_bytes = 0
        self._encoder = encoder
        self._decoder: HeaderDecoder[Block[Head]] = HeaderDecoder(block_parser(parse), limits.header_list_bytes_max)
        self._peer_streams_max = 2**32
        self._waiting: dict[ClientStream, None] = {}
        self._goaway_last = STREAM_ID_MAX
        self.write(PREFACE)
        self._greet({ENABLE_PUSH: 0})

    # ---- called by the owner

    @property
    def written(self) -> int:
        """The number of bytes of all output so far, taken or not."""
        return self._taken_bytes + self.out_bytes

    @property
    def busy(self) -> bool:
        """Whether a stream waits for the peer."""
        return bool(self.streams or self._waiting)

    @property
    def finished(self) -> bool:
        """Whether only sending `out` and closing is left to do."""
        return self.failed or not (self.accepting or self.streams)

    def lose_streams(self) -> None:
        self.accepting = False
        self._lose_all(f"the server violated the HTTP/2 protocol: {self.failure}", NEVER)

    def close(self, text: str) -> None:
        """End the connection from our side: send GOAWAY, and end every stream as lost."""
        if not self.failed:
            self.failed = True
            self.accepting = False
            self.failure = text
            self.write(goaway_frame(0, ErrorCode.NO_ERROR))
            self._lose_all(text, NEVER)

    def retire(self, text: str) -> None:
        """Open no more streams, as after the peer's GOAWAY. Open streams continue."""
        self.accepting = False
        self.goaway_text = self.goaway_text or text
        self._lose_waiting(text)

    def lose(self, text: str, sent: int) -> None:
        """The transport was lost after sending `sent` bytes of all that was `written`: every stream is lost."""
        self.failed = True
        self.accepting = False
        self.failure = self.failure or text
        self._lose_all(text, sent)

    def take_output(self) -> bytes:
        """All output as one piece, which then belongs to the caller."""
        out = self.out
        self._taken_bytes += self.out_bytes
        self.out_bytes = 0
        if self.late:
            self._taken_bytes += sum(map(len, self.late))
            out += self.late
            self.late.clear()
        data = b"".join(out)
        out.clear()
        return data

    # ---- called by the layer above

    def open(
        self, stream: ClientStream, path: str, metadata: Metadata, timeout_s: float | None, body: bytes, *, end: bool
    ) -> None:
        """Start a request with the first part of its body, now or when the peer allows it; `end` if that is all.

        Raises ValueError for a path or metadata that is not allowed in headers, and then does nothing.
        """
        stream.connection = self
        if not self.accepting:
            check_request(path, metadata)
            stream.on_lost(Ending(self.goaway_text or self.failure, unprocessed=True))
            return
        if len(self.streams) >= self._peer_streams_max or self._waiting:
            check_request(path, metadata)
            stream.request = (path, metadata, timeout_s)
            stream.queue(body, end=end)
            self._waiting[stream] = None
            return
        block = self._encoder.encode(path, metadata)
        if timeout_s is not None:
            block += timeout_field(timeout_s)
        size = len(body)
        if (
            not end
            or not 0 < size <= FRAME_BYTES_DEFAULT
            or size > self.peer_window_bytes
            or size > self.send_window
            or len(block) > FRAME_BYTES_DEFAULT
            or self.out_bytes >= self.out_bytes_max
        ):
            stream.queue(body, end=end)
            self._begin(stream, block)
            return
        self._newest_id = stream.id = stream_id = self._newest_id + 2
        stream.send_window = self.peer_window_bytes - size
        stream.last_queued = stream.local_closed = True
        self.send_window -= size
        self.streams[stream_id] = stream
        self.progress += 1
        head = _HEAD(len(block) << 8 | HEADERS, END_HEADERS, stream_id)
        request = b"".join((head, block, _HEAD(size << 8 | DATA, END_STREAM, stream_id), body))
        stream.begun_at = begun_at = self.written
        stream.ended_at = begun_at + len(request)
        self.write(request)
        if stream_id == STREAM_ID_MAX:
            self._exhaust()

    def cancel(self, stream: ClientStream, code: ErrorCode = ErrorCode.CANCEL) -> None:
        """End the stream, with RST_STREAM if it is open. None of its methods is called any more."""
        if self._waiting.pop(stream, self) is None:
            stream.forget_output()
        elif self.streams.get(stream.id) is stream:
            self.write(reset_frame(stream.id, code))
            self._remove(stream)

    # ---- sending

    def _begin(self, stream: ClientStream, block: bytes) -> None:
        """Open a stream whose body so far is in its outbox."""
        self._newest_id = stream.id = stream_id = self._newest_id + 2
        stream.send_window = self.peer_window_bytes
        stream.begun_at = self.written
        self.streams[stream_id] = stream
        self.progress += 1
        stream.local_closed = stream.last_queued and not stream.outbox_bytes
        self.write(headers_frames(stream_id, block, stream.local_closed))
        if stream.local_closed:
            stream.ended_at = self.written
        else:
            self.pump_stream(stream)
        if stream_id == STREAM_ID_MAX:
            self._exhaust()

    def _exhaust(self) -> None:
        self.retire("stream IDs are exhausted")

    def _begin_waiting(self) -> None:
        while self._waiting and self.accepting and len(self.streams) < self._peer_streams_max:
            stream = next(iter(self._waiting))
            del self._waiting[stream]
            assert stream.request is not None
            path, metadata, timeout_s = stream.request
            stream.request = None
            block = self._encoder.encode(path, metadata)
            self._begin(stream, block if timeout_s is None else block + timeout_field(timeout_s))

    # ---- receiving: the flat loop

    def _frames(self, data: bytes) -> int:
        """Handle all complete frames; returns the start of the first incomplete one."""
        unpack = FRAME_HEAD.unpack_from
        streams = self.streams
        window_bytes = self.limits.stream_window_bytes
        at, end = 0, len(data)
        while end - at >= 9:
            word, flags, stream_id = unpack(data, at)
            length = word >> 8
            kind = word & 0xFF
            if length > FRAME_BYTES_DEFAULT:  # we never announce more
                raise ConnectionViolation(ErrorCode.FRAME_SIZE_ERROR, self._not_http2(data, length))
            start = at + 9
            stop = start + length
            if stop > end:
                break
            at = stop
            if stream_id > STREAM_ID_MAX:
                stream_id &= STREAM_ID_MAX  # the reserved bit is ignored (4.1)
            if not self.established and (kind != SETTINGS or flags & ACK):
                raise ConnectionViolation(ErrorCode.PROTOCOL_ERROR, "first frame is not SETTINGS")
            if self._block is not None and (kind != CONTINUATION or stream_id != self._block_stream_id):
                raise ConnectionViolation(ErrorCode.PROTOCOL_ERROR, "header block interrupted")
            if kind == DATA:
                stream = streams.get(stream_id)
                if stream is None or not stream.headed or flags & PADDED or not (length or flags & END_STREAM):
                    self._odd_data(flags, stream_id, data[start:stop])
                    continue
                self._uncredited_bytes += length
                if self._uncredited_bytes * 2 > self.limits.connection_window_bytes:
                    self._credit_connection()
                stream.taken_bytes += length
                if stream.taken_bytes > window_bytes:
                    raise ConnectionViolation(ErrorCode.FLOW_CONTROL_ERROR, f"window of stream {stream_id} exceeded")
                self.progress += 1
                if flags & END_STREAM:
                    self._finish(stream)
                    stream.on_data(data[start:stop], True)
                else:
                    stream.on_data(data[start:stop], False)
            elif kind == HEADERS:
                if flags & (END_HEADERS | PADDED | PRIORITY_FLAG) == END_HEADERS:
                    self._header_block(stream_id, data[start:stop], flags & END_STREAM != 0)
                else:
                    self._odd_headers(flags, stream_id, data[start:stop])
            else:
                self._other_frame(kind, flags, stream_id, data[start:stop])
            if self.failed:  # set by a handler
                return end
        return at

    def _not_http2(self, data: bytes, length: int) -> str:
        """The error text for a frame that is too long.

        For the first frame, it names the protocol that the peer speaks.
        """
        if not self.established:
            if data.startswith(b"HTTP/"):
                return "it responded with HTTP/1: is it an etcd server?"
            if data.startswith(b"\x15\x03"):
                return "it responded with TLS: should the URL use https?"
        return f"frame of {length} bytes"

    def _data(self, stream: ClientStream, payload: bytes, size: int, end: bool) -> None:
        stream.taken_bytes += size
        if stream.taken_bytes > self.limits.stream_window_bytes:
            raise ConnectionViolation(ErrorCode.FLOW_CONTROL_ERROR, f"window of stream {stream.id} exceeded")
        if not stream.headed:
            self._malformed(stream.id, "DATA before the response's headers")
            return
        if size > len(payload):
            stream.consume(size - len(payload))
        if end:
            self._finish(stream)
        stream.on_data(payload, end)

    def _header_block(self, stream_id: int, block: bytes, end_stream: bool) -> None:
        stream = self.streams.get(stream_id)
        if stream is None and self._idle(stream_id):
            raise ConnectionViolation(ErrorCode.PROTOCOL_ERROR, f"HEADERS on stream {stream_id}, which is idle")
        meaning = self._decoder.decode(block).head
        if stream is None:
            self._charge()  # as for DATA
        elif stream.headed:
            if meaning.trailers_problem or not end_stream:
                self._malformed(stream.id, meaning.trailers_problem or "trailers that do not end the stream")
                return
            self._finish(stream)
            stream.on_trailers(meaning.head)
        elif meaning.response_problem:
            self._malformed(stream.id, meaning.response_problem)
        elif meaning.status >= 200:
            stream.headed = True
            self.progress += 1
            if end_stream:
                self._finish(stream)
            stream.on_headers(meaning.head, end_stream)
        elif end_stream:
            self._malformed(stream.id, f"stream ended with the interim status {meaning.status}")
        else:
            self._charge()  # an interim response (RFC 9110 15.2), which is ignored; there may be many

    # ---- receiving: everything else

    def _ping(self, payload: bytes, ack: bool) -> None:
        if not ack:
            self.late.append(ping_frame(payload, ack=True))

    def _reset(self, stream_id: int, code: int) -> None:
        stream = self.streams.get(stream_id)
        if stream is not None:
            self._remove(stream)
            text = f"stream terminated by RST_STREAM with error code: {code_name(code)}"
            stream.on_lost(Ending(text, unprocessed=code == ErrorCode.REFUSED_STREAM, reset_code=code))

    def _settings(self, flags: int, stream_id: int, payload: bytes) -> None:
        super()._settings(flags, stream_id, payload)
        self._begin_waiting()

    def _setting(self, name: int, value: int) -> None:
        if name == MAX_CONCURRENT_STREAMS:
            self._peer_streams_max = value
        elif name == HEADER_TABLE_SIZE:
            self._encoder.resize(value)
        elif name == ENABLE_PUSH and value != 0:
            raise ConnectionViolation(ErrorCode.PROTOCOL_ERROR, "ENABLE_PUSH from a server")

    def _goaway(self, last_stream_id: int, code: int, words: bytes) -> None:
        if last_stream_id > self._goaway_last:
            raise ConnectionViolation(ErrorCode.PROTOCOL_ERROR, "GOAWAY raised the last stream ID")
        self._goaway_last = last_stream_id
        self.accepting = False
        text = words[:200].decode("utf-8", "replace")
        self.goaway_text = f"the server sent GOAWAY {code_name(code)}{f': {text}' if text else ''}"
        self._lose_waiting(self.goaway_text)
        for stream in [stream for stream in self.streams.values() if stream.id > last_stream_id]:
            self._remove(stream)
            stream.on_lost(Ending(self.goaway_text, unprocessed=True))

    # ---- endings

    def _finish(self, stream: ClientStream) -> None:
        """The response is complete.

        An incomplete request is stopped, because the server would not read the rest (8.1).
        """
        stream.remote_closed = True
        if stream.local_closed:
            del self.streams[stream.id]
        else:
            self.write(reset_frame(stream.id, ErrorCode.NO_ERROR))
            self._remove(stream)
        if self._waiting:
            self._begin_waiting()

    def _remove(self, stream: ClientStream) -> None:
        stream.remote_closed = True
        del self.streams[stream.id]
        self.ready.pop(stream.id, None)
        stream.forget_output()
        if self._waiting:
            self._begin_waiting()

    def _malformed(self, stream_id: int, text: str, code: ErrorCode = ErrorCode.PROTOCOL_ERROR) -> None:
        stream = self.streams.get(stream_id)
        if stream is not None:
            self.write(reset_frame(stream_id, code))
            self._remove(stream)
            stream.on_lost(Ending(text, malformed=True))

    def _lose_waiting(self, text: str) -> None:
        waiting, self._waiting = self._waiting, {}
        for stream in waiting:
            stream.forget_output()
            stream.on_lost(Ending(text, unprocessed=True))

    def _lose_all(self, text: str, sent: int) -> None:
        self._buffered = b""
        self.ready.clear()
        self._lose_waiting(text)
        while self.streams:
            _, stream = self.streams.popitem()
            stream.remote_closed = True
            stream.forget_output()
            incomplete = stream.whole_request and (not stream.local_closed or stream.ended_at > sent)
            stream.on_lost(Ending(text, unprocessed=incomplete or stream.begun_at >= sent))


def code_name(code: int) -> str:
    """The name of an error code, or its number if it has no name."""
    try:
        return ErrorCode(code).name
    except ValueError:
        return str(code)
