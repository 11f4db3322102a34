"""A call received as JSON: an exchange for the HTTP connection below, a `Call` for the member above.

Owns the conversion of a body to messages, and of messages to JSON text, in order. Long texts are written in slices by
the `Queue` of all connections. All checks and errors are those of the member, as for gRPC, because the same methods are
called.
Invariants: responses are sent in the order in which the member produced them; after its end, a call does nothing.
Source: grpc-gateway runtime/handler.go (one object per message, {"result": ...}; behaviour).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping
from typing import Final

from google.protobuf.message import DecodeError, EncodeError

from trimaran.api.call import StreamHandler
from trimaran.api.errors import StatusCode, message_too_large
from trimaran.api.long_message import LongMessage
from trimaran_etcd.context import DEADLINE_PASSED, HANDLER_FAILED, RESPONSE_DROPPED, TOO_MANY, CallContext
from trimaran_etcd.gateway.documents import Documents
from trimaran_etcd.gateway.exchange import JSON, Exchange, Fields, Request, ResponseSink
from trimaran_etcd.gateway.mapping import MappingError, parse
from trimaran_etcd.gateway.routes import Route
from trimaran_etcd.gateway.slices import SLICE_BYTES, Slices, write_slices
from trimaran_etcd.gateway.statuses import error_body, http_status, stream_error
from trimaran_etcd.grpc import CONTENT_TYPE, MalformedTimeout, timeout_s
from trimaran_etcd.h2.shared_limits import LimitedConnection
from trimaran_etcd.reads import is_repeatable

#: Bytes of a stream's messages that may wait to be written. Above this, the member must wait.
QUEUED_BYTES_HIGH: Final = 256 * 1024
#: A message being written is in memory twice: as bytes, and as JSON text, which is a third longer.
WRITTEN_FACTOR: Final = 3
#: How many objects of one body are handled per turn of the loop.
DOCUMENTS_PER_TURN: Final = 64
#: Prefix of headers that become metadata, as in grpc-gateway.
_METADATA_PREFIX: Final = "grpc-metadata-"
#: The gateway's form of a gRPC response's metadata.
_RESPONSE_METADATA: Final = ("grpc-metadata-content-type", CONTENT_TYPE)


class JsonCall(Exchange):
    """One RPC. See the module."""

    __slots__ = (
        "_began",
        "_begun",
        "_behind",
        "_body",
        "_body_ended",
        "_context",
        "_documents",
        "_fields",
        "_handler",
        "_pieces",
        "_queued",
        "_queued_bytes",
        "_request",
        "_route",
        "_slices",
        "_span",
        "_waiting",
        "cancelled",
        "common_name",
        "metadata",
        "on_cancel",
        "on_writable",
        "path",
        "peer",
        "tick",
    )

    def __init__(
        self, context: CallContext, route: Route, request: Request, sink: ResponseSink, fields: Fields
    ) -> None:
        """`fields` are sent with every response."""
        super().__init__(sink)
        self._context = context
        self._route = route
        self._fields: Fields = (("content-type", JSON), *fields)
        self.path = route.method.path
        self.metadata: Mapping[str, str] = _metadata(request.headers)
        self.peer = request.peer
        self.common_name = request.common_name
        self.cancelled = False
        self.on_cancel: Callable[[], None] | None = None
        self.on_writable: Callable[[], None] | None = None
        self.tick = 0
        self.streaming = route.method.client_streaming
        # Base64 turns three bytes into four; names and braces are added.
        self.body_bytes_max = context.receive_bytes_max * 4 // 3 + 64 * 1024
        self._body = bytearray()
        # The request of a unary call that has started, in case it must be repeated.
        self._request = b""
        self._documents = Documents() if self.streaming else None
        self._handler: StreamHandler | None = None
        # More objects have arrived than one turn handles; and the end of the body, which waits for them.
        self._behind = False
        self._body_ended = False
        self._begun = False
        self._queued = False
        # Messages waiting to be written; None is the end of the stream.
        self._waiting: deque[bytes | None] = deque()
        self._queued_bytes = 0
        self._slices: Slices | None = None
        self._pieces: list[bytes] = []
        self._began = context.stopwatch()
        tracing = context.tracing
        self._span = None if tracing is None else tracing.begin(route.method, request.headers, self.peer)
        if route.counts is not None:
            route.counts.started += 1
        self._open(request.headers.get("grpc-timeout", ""))

    def _open(self, timeout: str) -> None:
        if timeout:
            try:
                seconds = timeout_s(timeout)
            except MalformedTimeout:
                self.fail(StatusCode.INVALID_ARGUMENT, f"invalid grpc-timeout: {timeout}")
                return
            if seconds != float("inf"):
                self._context.set_deadline(self, seconds)

    # ---- called for the client

    @property
    def connection(self) -> LimitedConnection:
        return self.sink.connection

    @property
    def held(self) -> int:
        return len(self._body) if self._documents is None else self._documents.held

    def on_body(self, data: bytes) -> None:
        if self.ended:
            return
        if self._documents is None:
            self._body += data
            return
        self._documents.add(data)
        if not self._behind:
            self._take_documents(self._documents)

    def _take_documents(self, documents: Documents) -> None:
        self._behind = False
        for _ in range(DOCUMENTS_PER_TURN):
            if self.ended:
                return
            try:
                document = documents.take()
            except MappingError as error:
                self._give_up(StatusCode.INVALID_ARGUMENT, str(error))
                return
            if document is None:
                if self._body_ended:
                    self._half_close(documents)
                return
            self._take_document(document)
        self._behind = True
        self._queue()

    def _take_document(self, document: bytes) -> None:
        if self.ended:
            return
        message = self._read(document)
        if message is None:
            return
        try:
            if self._handler is None:
                self._handler = self._route.method.start(self)
            if not self.ended and self._handler is not None:
                self._handler.on_message(message)
        except Exception as error:  # noqa: BLE001, RUF100 - the guard: one call's bug must not end the connection
            self._broken(error)

    def on_end(self) -> None:
        if self.ended:
            return
        if self._documents is not None:
            self._body_ended = True
            if not self._behind:
                self._half_close(self._documents)
            return
        body, self._body = self._body, bytearray()
        message = self._read(body)
        if message is not None:
            self._request = message
            self.on_turn()

    def on_turn(self) -> None:
        """Start a unary call, or repeat a read whose response did not fit."""
        try:
            if self._span is None:
                self._route.method.start(self, self._request)
            else:
                with self._span.current():
                    self._route.method.start(self, self._request)
        except Exception as error:  # noqa: BLE001, RUF100
            self._broken(error)

    def _half_close(self, documents: Documents) -> None:
        if documents.held:
            self._give_up(StatusCode.INVALID_ARGUMENT, "the body ended in the middle of a JSON object")
            return
        try:
            if self._handler is None:
                self._handler = self._route.method.start(self)
            if not self.ended and self._handler is not None:
                self._handler.on_half_close()
        except Exception as error:  # noqa: BLE001, RUF100
            self._broken(error)

    def _read(self, body: bytes | bytearray) -> bytes | None:
        """The message of a body, in wire form; None if this has ended the call."""
        form = self._route.request
        try:
            message = form.read(parse(bytes(body))).SerializeToString()
        except (MappingError, EncodeError) as error:  # the latter for a missing required field of proto2
            if self.streaming:
                self._give_up(StatusCode.INVALID_ARGUMENT, str(error))
            else:  # no response has started, even if the call is server-streaming
                code = StatusCode.INVALID_ARGUMENT
                self._respond(http_status(code), error_body(code, str(error)), code)
            return None
        limit = self._context.receive_bytes_max
        if len(message) > limit:
            refusal = message_too_large(len(message), limit)
            self._give_up(refusal.code, refusal.text)
            return None
        counts = self._route.counts
        if counts is not None:
            counts.received += 1
            counts.received_bytes += len(message)
        if self._span is not None:
            self._span.message("RECEIVED")
        return message

    def _broken(self, error: Exception) -> None:
        self._context.log_failure("call_handler_failed", self, error)
        self.fail(HANDLER_FAILED.code, HANDLER_FAILED.text)

    # ---- called by the member

    def reply(self, message: bytes) -> None:
        if self.ended:
            return
        if len(message) <= SLICE_BYTES:
            self._note_sent(message)
            if (text := self._encoded(message)) is not None:
                self._respond(200, text)
        elif self._admit(WRITTEN_FACTOR * len(message)):
            self._reply_in_slices(message)

    def reply_long(self, message: LongMessage) -> None:
        if not self.ended and self._admit(WRITTEN_FACTOR * message.size):
            self._reply_in_slices(message.joined())
        message.clear()

    def _admit(self, size: int) -> bool:
        """Whether a long response may be written now. If not, the call is either repeated later or ended now."""
        usage, unread = self.connection.usage, self.connection.unread_bytes
        if not usage.postpones(self, unread, size):
            return True
        if is_repeatable(self.path, self._request):
            self.on_cancel = self.on_writable = None
            if not usage.reads.enter(self, size, len(self._request)):
                self._give_up(TOO_MANY.code, TOO_MANY.text)
            return False
        if usage.refuses_unread(unread, size):
            self._give_up(RESPONSE_DROPPED.code, RESPONSE_DROPPED.text)
            return False
        return True

    def _reply_in_slices(self, message: bytes) -> None:
        self._note_sent(message)
        self.on_cancel = self.on_writable = None
        self._enqueue(message)

    def send(self, message: bytes) -> bool:
        if self.ended:
            return True
        if self.sink.refuses(len(message)):
            self._give_up(TOO_MANY.code, TOO_MANY.text)
            return True
        self._note_sent(message)
        if len(message) > SLICE_BYTES or self._slices is not None or self._waiting:
            return self._enqueue(message)
        text = self._encoded(message)
        return text is None or self._write_result(text)

    def _encoded(self, message: bytes) -> bytes | None:
        """None if this has ended the call: a plugin's response may be nested more deeply than protobuf decodes."""
        try:
            return self._route.response.encode(message)
        except DecodeError as error:
            self._context.log_failure("answer_not_written", self, error)
            self._give_up(HANDLER_FAILED.code, HANDLER_FAILED.text)
            return None

    def finish(self) -> None:
        if self.ended:
            return
        if self._slices is not None or self._waiting:
            self._waiting.append(None)
            return
        if not self._begun:
            self.sink.begin(200, (_RESPONSE_METADATA, *self._fields))
        self._end()
        self.sink.finish()

    def fail(self, code: int, text: str) -> None:
        """Messages that are not written yet are dropped: only the error is sent, unlike in gRPC."""
        if self.ended:
            return
        code = int(code)
        if self._begun:
            self._end(code)
            self.sink.write(stream_error(code, text))
            self.sink.finish()
        elif self._route.method.server_streaming:
            self._respond(http_status(code), stream_error(code, text), code)
        else:
            self._respond(http_status(code), error_body(code, text), code)

    def _note_sent(self, message: bytes) -> None:
        counts = self._route.counts
        if counts is not None:
            counts.sent += 1
            counts.sent_bytes += len(message)
        if self._span is not None:
            self._span.message("SENT")

    def _respond(self, status: int, body: bytes, code: int = 0) -> None:
        self._end(code)
        self.sink.respond(status, self._fields if code else (_RESPONSE_METADATA, *self._fields), body)

    def _write_result(self, text: bytes) -> bool:
        if not self._begun:
            self._begun = True
            self.sink.begin(200, (_RESPONSE_METADATA, *self._fields))
        return self.sink.write(b'{"result":' + text + b"}\n")

    def _end(self, code: int = 0) -> None:
        self.ended = True
        counts = self._route.counts
        if counts is not None:
            counts.ended(code)
            if counts.seconds is not None:
                counts.seconds.observe(self._context.stopwatch() - self._began)
        if self._span is not None:
            self._span.end(code)
        if self.tick:
            self._context.wheel.remove(self)
        self.on_cancel = self.on_writable = None
        self._handler = None
        self._body = bytearray()
        self._request = b""
        self.connection.usage.reads.leave(self)
        self._waiting.clear()
        self._pieces.clear()
        if self._queued_bytes:
            self._wait(-self._queued_bytes)
        if self._slices is not None:
            self._slices.close()
            self._slices = None

    # ---- long work

    def _enqueue(self, message: bytes) -> bool:
        self._waiting.append(message)
        self._wait(len(message))
        if self._slices is None:
            self._next_slices()
            self._queue()
        return self._queued_bytes <= QUEUED_BYTES_HIGH

    def _wait(self, delta: int) -> None:
        self._queued_bytes += delta
        self.sink.wait(WRITTEN_FACTOR * delta)

    def _next_slices(self) -> None:
        message = self._waiting[0]
        assert message is not None
        self._slices = write_slices(self._route.response, message, self._pieces.append)

    def _queue(self) -> None:
        if not self._queued:
            self._queued = True
            self._context.queue.add(self)

    def run_slice(self) -> bool:
        """Write one more slice, or handle some more received objects; returns whether there is more. Called by the
        queue.
        """
        if self._slices is not None:
            self._write_slice(self._slices)
        if self._behind and self._documents is not None:
            self._take_documents(self._documents)
            self.sink.held_changed()
        self._queued = not self.ended and (self._behind or self._slices is not None)
        return self._queued

    def _write_slice(self, slices: Slices) -> None:
        self.connection.usage.moved(self.connection)  # the client is waiting for the server, and has not stalled
        try:
            next(slices)
        except StopIteration:
            self._message_written()
        except Exception as error:  # noqa: BLE001, RUF100
            self._context.log_failure("answer_not_written", self, error)
            self._give_up(HANDLER_FAILED.code, HANDLER_FAILED.text)

    def _message_written(self) -> None:
        text = b"".join(self._pieces)
        self._pieces.clear()
        self._slices = None
        message = self._waiting.popleft()
        self._wait(-len(message or b""))
        if not self._route.method.server_streaming:
            self._respond(200, text)
            return
        writable = self._write_result(text)
        if self._waiting and self._waiting[0] is None:
            self._waiting.clear()
            self.finish()
        elif self._waiting:
            self._next_slices()
        elif writable:
            self.on_drained()

    # ---- called by others

    def on_drained(self) -> None:
        if self.on_writable is not None and self._slices is None:
            try:
                self.on_writable()
            except Exception as error:  # noqa: BLE001, RUF100
                self._broken(error)

    def on_lost(self) -> None:
        if self.ended:
            return
        on_cancel = self.on_cancel
        self.cancelled = True
        self._end(StatusCode.CANCELLED)
        self._context.notify_cancelled(self, on_cancel)

    def expire(self, now: float) -> None:
        """The deadline has passed."""
        del now
        self._give_up(DEADLINE_PASSED.code, DEADLINE_PASSED.text)

    def give_up(self, code: int, text: str) -> None:
        self._give_up(code, text)

    def _give_up(self, code: int, text: str) -> None:
        """End the call for a reason on this side. The member is notified as if the client has cancelled it."""
        if self.ended:
            return
        on_cancel, self.on_cancel = self.on_cancel, None
        self.cancelled = True
        self.fail(code, text)
        self._context.notify_cancelled(self, on_cancel)


def _metadata(headers: Mapping[str, str]) -> dict[str, str]:
    """The headers that the member gets as metadata: the token, and those named `Grpc-Metadata-...`."""
    metadata = {
        name[len(_METADATA_PREFIX) :]: value for name, value in headers.items() if name.startswith(_METADATA_PREFIX)
    }
    if "authorization" in headers:
        metadata["authorization"] = headers["authorization"]
    return metadata
