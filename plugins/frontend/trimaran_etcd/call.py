"""A gRPC call: an HTTP/2 stream in the form of a `Call` for the member; and the session that creates a connection's
calls.

Owns message framing (5-byte prefix, gzip), the order of response headers, messages and trailers, deadlines of calls,
and the handling of exceptions in handlers, which end only their own call. Knows no socket and no trio: the frame layer
is below, and the wire above sends the connection's output.

A unary request takes one `accept`, one `on_data` and one `reply`: three appends to the connection's output, without a
task, event or queue. Everything else takes the general path.
Source: grpc/grpc doc/PROTOCOL-HTTP2.md; docs/decisions.md, "Choices".
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from struct import Struct
from typing import TYPE_CHECKING, Final

from trimaran.api.call import StreamHandler
from trimaran.api.errors import (
    ApiError,
    StatusCode,
    Stopped,
    bad_timeout,
    message_too_large,
    undeclared_compression,
    unexpected_format,
)
from trimaran.api.long_message import LongMessage
from trimaran_etcd.context import DEADLINE_PASSED, HANDLER_FAILED, RESPONSE_DROPPED, TOO_MANY, CallContext
from trimaran_etcd.grpc import (
    OK_BLOCK,
    RESPONSE_BLOCK,
    MalformedTimeout,
    Refusal,
    RequestHead,
    status_block,
    timeout_s,
    trailers_only_block,
)
from trimaran_etcd.h2.connection import Connection
from trimaran_etcd.h2.stream import Stream
from trimaran_etcd.h2.turns import Turns
from trimaran_etcd.h2web import WebStream
from trimaran_etcd.program import CREDENTIAL_FIELDS, ProgramAddress, ProgramCall
from trimaran_etcd.reads import RANGE_STREAM, is_repeatable
from trimaran_h2.frames import (
    DATA,
    END_HEADERS,
    END_STREAM,
    FRAME_BYTES_DEFAULT,
    HEADERS,
    ErrorCode,
    headers_frames,
)
from trimaran_h2.gunzip import gunzip
from trimaran_h2.headers import Decoded

if TYPE_CHECKING:
    from trimaran_etcd.gateway.site import Site
    from trimaran_etcd.tracing import CallSpan

PREFIX: Final = Struct(">BI")
_LENGTH: Final = Struct(">I")

#: The calls that may carry large values. They end within the request timeout unless the member's queue moves.
_WRITES: Final = ("/etcdserverpb.KV/Put", "/etcdserverpb.KV/Txn", "/trimaran.Expiring/Put")

#: HEADERS with the constant block of every response, then the header of a DATA frame and the message prefix.
_REPLY_START: Final = Struct(f">IBI{len(RESPONSE_BLOCK)}sIBIBI")
_REPLY_END: Final = Struct(f">IBI{len(OK_BLOCK)}s")
_START_WORD: Final = len(RESPONSE_BLOCK) << 8 | HEADERS
_END_WORD: Final = len(OK_BLOCK) << 8 | HEADERS
_END_FLAGS: Final = END_HEADERS | END_STREAM
_REPLY_OVERHEAD_BYTES: Final = _REPLY_START.size + _REPLY_END.size


class CallSession:
    """The data shared by the calls of one connection. All connections of a frontend share `parse`."""

    __slots__ = ("common_name", "context", "is_program", "peer", "site")

    def __init__(self, context: CallContext, peer: str, common_name: str, site: Site | None = None) -> None:
        """Without a `site`, HTTP requests that are not gRPC are reset."""
        self.context = context
        self.peer = peer
        self.is_program = isinstance(peer, ProgramAddress)
        self.common_name = common_name
        self.site = site

    def accept(
        self, connection: Connection[RequestHead], stream_id: int, decoded: Decoded[RequestHead], remote_closed: bool
    ) -> None:
        """Handle a new request: create its call, or refuse it."""
        head, timeout = decoded
        method = head.method
        if method is None and head.web is not None:
            self._accept_web(connection, stream_id, head, remote_closed)
            return
        call = GrpcCall(self, connection, stream_id, head, remote_closed)
        connection.streams[stream_id] = call
        counts = head.counts
        if counts is not None:
            counts.started += 1
            if counts.seconds is not None:
                call.began = self.context.stopwatch()
            if self.context.tracing is not None:
                call.span = self.context.tracing.begin(counts.method, head.metadata, self.peer)
        if head.units:
            connection.note_heavy(stream_id, head.units)
        if method is None or timeout:
            self._unusual(call, timeout)
            if call.ended:
                return
            assert head.method is not None
            method = head.method
        if method.client_streaming:
            call.start_stream()
        if remote_closed and not call.ended:
            call.on_data(b"", True)

    def _accept_web(
        self, connection: Connection[RequestHead], stream_id: int, head: RequestHead, remote_closed: bool
    ) -> None:
        if self.site is None:
            connection.reset_stream(stream_id, ErrorCode.REFUSED_STREAM)
            return
        if head.units:
            connection.note_heavy(stream_id, head.units)
        stream = WebStream(self.site, connection, stream_id, head, remote_closed, self.peer, self.common_name)
        if remote_closed:
            stream.on_data(b"", True)

    def _unusual(self, call: GrpcCall, timeout: str) -> None:
        head = call.head
        if head.malformed:
            call.connection.reset_stream(call.id, ErrorCode.PROTOCOL_ERROR)
            return
        if head.refusal is not None and head.refusal.http_status in (400, 415):
            call.refuse(head.refusal)
            return
        try:
            seconds = timeout_s(timeout) if timeout else float("inf")
        except MalformedTimeout as error:
            call.refuse(Refusal(400, bad_timeout(str(error))))
            return
        if head.refusal is not None:
            call.refuse(head.refusal)
        elif seconds <= 0:
            call.fail(DEADLINE_PASSED.code, DEADLINE_PASSED.text)
        elif seconds != float("inf"):
            self.context.set_deadline(call, seconds)


class GrpcCall(Stream):
    """One RPC: a `Stream` for the frame layer below, a `Call` for the member above."""

    __slots__ = (
        "began",
        "body",
        "cancelled",
        "common_name",
        "context",
        "dropped_bytes",
        "handler",
        "head",
        "headers_sent",
        "is_program",
        "message",
        "metadata",
        "on_cancel",
        "on_writable",
        "path",
        "peer",
        "received_bytes",
        "request",
        "span",
        "takes_turns",
        "tick",
        "writing_bytes",
    )

    def __init__(
        self,
        session: CallSession,
        connection: Connection[RequestHead],
        stream_id: int,
        head: RequestHead,
        remote_closed: bool,
    ) -> None:
        Stream.__init__(self, connection, stream_id, remote_closed)
        self.context: CallContext = session.context
        self.head = head
        self.path: str = head.path
        self.metadata: Mapping[str, str] = head.metadata
        self.peer: str = session.peer
        self.is_program: bool = session.is_program
        self.common_name: str = session.common_name
        self.cancelled = False
        self.on_cancel: Callable[[], None] | None = None
        self.on_writable: Callable[[], None] | None = None
        self.headers_sent = False
        self.handler: StreamHandler | None = None
        self.body: bytearray | None = None
        self.message: bytes | None = None
        #: The request of a unary call that has started, in case it must be repeated.
        self.request: bytes | None = None
        #: The size of a response that did not fit. The member's further messages are dropped too.
        self.dropped_bytes = 0
        self.takes_turns = False
        self.writing_bytes = 0
        self.received_bytes = 0
        self.tick = 0
        self.began = 0.0
        self.span: CallSpan | None = None

    # ---- called for the client

    def on_data(self, payload: bytes, end: bool) -> None:
        size = len(payload)
        if end and self.body is None and size >= 5 and payload[0] == 0 and self.handler is None and not self.ended:
            # A complete unary request in one frame, which is the usual case.
            head = self.head
            counts = head.counts
            length: int = _LENGTH.unpack_from(payload, 1)[0]
            if (
                length == size - 5
                and self.message is None
                and (head.content_length < 0 or head.content_length == size)
                and not self.connection.pending_bytes
            ):
                if counts is not None:
                    counts.received += 1
                    counts.received_bytes += length
                self._start_unary(payload[5:])
                return
        self._on_data_slow(payload, end)

    def _on_data_slow(self, payload: bytes, end: bool) -> None:
        if self.ended:
            return  # the response is complete: further data is ignored
        self.received_bytes += len(payload)
        length = self.head.content_length
        if length >= 0 and (self.received_bytes > length or (end and self.received_bytes != length)):
            self.connection.reset_stream(self.id, ErrorCode.PROTOCOL_ERROR)  # RFC 9113 8.1.1
            return
        if self.body is None:
            self.body = bytearray()
        self.body += payload
        self._take_messages(self.body)
        if self.ended:
            return
        held = len(self.body) + len(self.message or b"")
        if end:
            self._on_half_close()
        elif held != self.held_bytes:
            self._hold(held)

    def _hold(self, held: int) -> None:
        connection = self.connection
        connection.hold(self, held - self.held_bytes)
        if connection.held_bytes > connection.limits.held_hard_bytes or (
            held and connection.usage.refuses_held(connection.held_bytes)
        ):
            self.fail(TOO_MANY.code, TOO_MANY.text)

    def _take_messages(self, body: bytearray) -> None:
        """Remove every complete message from the front of `body`, and handle it."""
        at, size = 0, len(body)
        limit = self.context.receive_bytes_max
        while size - at >= 5 and not self.ended:
            flag, length = PREFIX.unpack_from(body, at)
            if flag > 1:
                self._refuse_message(unexpected_format(flag))
            elif length > limit:
                self._refuse_message(message_too_large(length, limit))
            elif size - at - 5 < length:
                break
            else:
                start = at + 5
                at = start + length
                self._take_message(bytes(body[start:at]), flag)
        del body[:at]

    def _refuse_message(self, error: ApiError) -> None:
        self.fail(error.code, error.text)

    def _take_message(self, message: bytes, compressed: int) -> None:
        if compressed:
            if not self.head.gzip:
                self._refuse_message(undeclared_compression())
                return
            try:
                message = gunzip(message, self.context.receive_bytes_max)
            except ApiError as malformed:
                self._refuse_message(malformed)
                return
        counts = self.head.counts
        if counts is not None:
            counts.received += 1
            counts.received_bytes += len(message)
        if self.handler is not None:
            if self.span is not None:
                self.span.message("RECEIVED")
            try:
                self.handler.on_message(message)
            except Exception as error:  # noqa: BLE001, RUF100 - the guard: one call's bug must not end the connection
                self._broken(error)
        elif self.message is None:
            self.message = message
        else:
            text = "cardinality violation: received multiple request messages for non-client-streaming RPC"
            self.fail(StatusCode.INTERNAL, text)

    def _on_half_close(self) -> None:
        if self.held_bytes:
            self.connection.hold(self, -self.held_bytes)
        if self.body:
            self.fail(StatusCode.INTERNAL, "unexpected EOF")
        elif self.handler is not None:
            try:
                self.handler.on_half_close()
            except Exception as error:  # noqa: BLE001, RUF100
                self._broken(error)
        elif self.message is None:
            text = "cardinality violation: received no request message from non-client-streaming RPC"
            self.fail(StatusCode.INTERNAL, text)
        else:
            self.body = None
            message, self.message = self.message, None
            if self.connection.defer(self):
                if not self.ended:
                    self.message = message
                    self._hold(len(message))
            else:
                self._start_unary(message)

    def on_turn(self) -> None:
        message, self.message = self.message, None
        if self.held_bytes:
            self.connection.hold(self, -self.held_bytes)
        if message is not None:
            self._start_unary(message)

    def _for_member(self) -> object:
        """Credentials count even on the program's own connections."""
        if self.is_program and CREDENTIAL_FIELDS.isdisjoint(self.metadata):
            return ProgramCall(self)
        return self

    def start_stream(self) -> None:
        method = self.head.method
        assert method is not None
        try:
            self.handler = method.start(self._for_member())
        except Exception as error:  # noqa: BLE001, RUF100
            self._broken(error)

    def _start_unary(self, message: bytes) -> None:
        self.request = message
        if self.path == RANGE_STREAM and not self.takes_turns:
            turns = self.connection.usage.range_streams
            if not turns.free:
                self._wait_for_turn(turns, 1)
                return
            self.takes_turns = True
            turns.reserve(self, 1)
        if len(message) > FRAME_BYTES_DEFAULT and self.path in _WRITES and not self.writing_bytes:
            self.writing_bytes = len(message)
            self.connection.usage.writing(len(message))
        try:
            if self.span is not None:
                self.span.message("RECEIVED")
                with self.span.current():
                    self.head.method.start(self._for_member(), message)  # type: ignore[union-attr]
                return
            # A call without a method was refused.
            self.head.method.start(self._for_member(), message)  # type: ignore[union-attr]
        except Exception as error:  # noqa: BLE001, RUF100
            self._broken(error)

    def _wait_for_turn(self, turns: Turns, amount: int) -> None:
        """`on_turn` will start the call, as if it had just arrived."""
        assert self.request is not None
        self.on_cancel = self.on_writable = None
        self.message = self.request
        self.dropped_bytes = 0
        self.takes_turns = True
        if not turns.enter(self, amount, len(self.request)):
            self.fail(TOO_MANY.code, TOO_MANY.text)

    def _release(self) -> None:
        """Drop what a call holds until it ends."""
        self.handler = None
        self.body = self.message = self.request = None
        if self.writing_bytes:
            size, self.writing_bytes = self.writing_bytes, 0
            self.connection.usage.writing(-size)
        if self.takes_turns:
            self.connection.usage.reads.leave(self)
            self.connection.usage.range_streams.leave(self)

    def _broken(self, error: Exception) -> None:
        self.context.log_failure("call_handler_failed", self, error)
        self.fail(HANDLER_FAILED.code, HANDLER_FAILED.text)

    # ---- called by the member

    def reply(self, message: bytes) -> None:
        if self.ended:
            return
        connection = self.connection
        size = len(message) + 5
        if (
            size > self.send_window
            or size > connection.send_window
            or size > FRAME_BYTES_DEFAULT
            or connection.out_bytes >= connection.out_bytes_max
            or not self.remote_closed
            or self.headers_sent
            or self.takes_turns
            or self.writing_bytes
        ):
            self.send(message)
            self.finish()
            return
        self.ended = True
        counts = self.head.counts
        if counts is not None:
            counts.replied += 1
            counts.sent_bytes += size - 5
            if counts.seconds is not None:
                counts.seconds.observe(self.context.stopwatch() - self.began)
            if self.span is not None:
                self.span.end(StatusCode.OK)
        if self.tick:
            self.context.wheel.remove(self)
        out = connection.out
        if not out:
            connection.on_output()
        stream_id = self.id
        out += (
            _REPLY_START.pack(
                _START_WORD, END_HEADERS, stream_id, RESPONSE_BLOCK, size << 8 | DATA, 0, stream_id, 0, size - 5
            ),
            message,
            _REPLY_END.pack(_END_WORD, _END_FLAGS, stream_id, OK_BLOCK),
        )
        connection.out_bytes += size - 5 + _REPLY_OVERHEAD_BYTES
        connection.send_window -= size
        connection.progress += 1
        self.on_cancel = self.on_writable = self.request = None
        del connection.streams[stream_id]

    def reply_long(self, message: LongMessage) -> None:
        if self._begin_message(message.size):
            self.queue_last(message, PREFIX.pack(0, message.size))
        else:
            message.clear()
        self.finish()

    def send(self, message: bytes) -> bool:
        return self.queue(message, PREFIX.pack(0, len(message))) if self._begin_message(len(message)) else True

    def _begin_message(self, length: int) -> bool:
        """Count a message, and send the headers before the first one. False if the message must be dropped."""
        if self.ended or self.dropped_bytes:
            return False
        connection, size = self.connection, length + PREFIX.size
        if (
            self.outbox_bytes
            or size > self.send_window
            or size > connection.send_window
            or not connection.can_write
            or (size > connection.out_bytes_max and self.request is not None)
        ) and not self._admit(size):
            return False
        if not self.headers_sent:
            self.headers_sent = True
            if self.takes_turns:
                connection.usage.reads.leave(self)
            connection.write(headers_frames(self.id, RESPONSE_BLOCK, False))
        counts = self.head.counts
        if counts is not None:
            counts.sent += 1
            counts.sent_bytes += length
            if self.span is not None:
                self.span.message("SENT")
        return True

    def _admit(self, size: int) -> bool:
        """Whether a message may wait for the client. If not, the call is either repeated later or ended now."""
        usage, unread = self.connection.usage, self.connection.unread_bytes
        if self.request is not None and not self.headers_sent:
            if not usage.postpones(self, unread, size):
                return True
            if is_repeatable(self.path, self.request):
                self.dropped_bytes = size
                return False
        if usage.refuses_unread(unread, size):
            method = self.head.method
            if method is not None and method.server_streaming:
                self._give_up(TOO_MANY.code, TOO_MANY.text)
            else:
                self._give_up(RESPONSE_DROPPED.code, RESPONSE_DROPPED.text)
            return False
        return True

    def finish(self) -> None:
        if self.ended:
            return
        if self.dropped_bytes:
            self._wait_for_turn(self.connection.usage.reads, self.dropped_bytes)
        else:
            self._count(StatusCode.OK)
            self._end(OK_BLOCK if self.headers_sent else RESPONSE_BLOCK + OK_BLOCK)

    def fail(self, code: int, text: str) -> None:
        if not self.ended:
            self._count(code)
            self._end(status_block(code, text) if self.headers_sent else trailers_only_block(code, text))

    def refuse(self, refusal: Refusal) -> None:
        error = refusal.error
        self._count(error.code)
        self._end(trailers_only_block(error.code, error.text, refusal.http_status))

    def _count(self, code: int) -> None:
        counts = self.head.counts
        if counts is not None:
            counts.ended(code)
            if counts.seconds is not None:
                counts.seconds.observe(self.context.stopwatch() - self.began)
            if self.span is not None:
                self.span.end(code)

    def _end(self, block: bytes) -> None:
        self.on_cancel = self.on_writable = None
        self._release()
        if self.held_bytes:
            self.connection.hold(self, -self.held_bytes)
        # If output is waiting, the deadline stays: it then limits how long the output is kept.
        if self.tick and not self.outbox_bytes:
            self.context.wheel.remove(self)
        connection = self.connection
        connection.progress += 1
        self.end(headers_frames(self.id, block, True))

    # ---- called by others

    def on_drained(self) -> None:
        if self.on_writable is not None:
            try:
                self.on_writable()
            except Exception as error:  # noqa: BLE001, RUF100
                self._broken(error)

    def on_stopping(self) -> None:
        method = self.head.method
        if method is not None and method.client_streaming and not self.ended:
            self._give_up(Stopped.code, Stopped.text)

    def on_lost(self) -> None:
        if self.tick:
            self.context.wheel.remove(self)
        if not self.ended:
            self._cancel()

    def expire(self, now: float) -> None:  # noqa: ARG002 - the wheel's protocol
        """The deadline has passed."""
        if self.ended:
            self.connection.abandon(self, ErrorCode.CANCEL)
            return
        self._give_up(DEADLINE_PASSED.code, DEADLINE_PASSED.text)

    def on_starved(self) -> None:
        if not self.ended:
            self._give_up(TOO_MANY.code, TOO_MANY.text)

    def on_stalled(self) -> None:
        self.context.log.info("call_stalled", peer=self.peer, method=self.path, unread_bytes=self.outbox_bytes)
        Stream.on_stalled(self)

    def _give_up(self, code: int, text: str) -> None:
        """End the call for a reason on this side. The member is notified as if the client has cancelled it."""
        on_cancel, self.on_cancel = self.on_cancel, None
        self.cancelled = True
        self.forget_output()
        self.fail(code, text)
        self.context.notify_cancelled(self, on_cancel)

    def _cancel(self) -> None:
        on_cancel, self.on_cancel = self.on_cancel, None
        self._count(StatusCode.CANCELLED)
        self.cancelled = self.ended = True
        self.on_writable = None
        self._release()
        self.context.notify_cancelled(self, on_cancel)
