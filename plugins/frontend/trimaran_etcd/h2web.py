"""A request of the gateway over HTTP/2: a stream as the `ResponseSink` of an exchange.

Knows no socket. Flow control, and limits for incomplete requests and unread responses, are the same as for gRPC calls
(`call.py`).
Source: RFC 9113 section 8.1.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any
from urllib.parse import unquote

from trimaran_etcd.context import TOO_MANY
from trimaran_etcd.gateway.exchange import JSON, Fields, Request, too_large
from trimaran_etcd.h2.stream import Stream
from trimaran_h2.frames import DATA, END_STREAM, ErrorCode, frame, headers_frames
from trimaran_h2.headers import literal

if TYPE_CHECKING:
    from trimaran_etcd.gateway.site import Site
    from trimaran_etcd.grpc import RequestHead
    from trimaran_etcd.h2.connection import Connection


class WebStream(Stream):
    """One request, and its response."""

    __slots__ = ("_begun", "_complete", "_exchange", "_head_only", "_length", "_received", "_site")

    def __init__(
        self,
        site: Site,
        connection: Connection[Any],
        stream_id: int,
        head: RequestHead,
        remote_closed: bool,
        peer: str,
        common_name: str,
    ) -> None:
        super().__init__(connection, stream_id, remote_closed)
        assert head.web is not None
        self._site = site
        self._begun = False
        self._head_only = head.web.method == "HEAD"
        self._complete = False
        self._received = 0
        self._length = head.content_length
        path, _, query = head.path.partition("?")
        request = Request(head.web.method, unquote(path), query, head.metadata, peer, common_name)
        connection.streams[stream_id] = self
        self._exchange = site.open(request, self)
        if not self.ended and not self._exchange.streaming and self._length > self._exchange.body_bytes_max:
            self._too_large()

    # ---- called for the client

    def on_data(self, payload: bytes, end: bool) -> None:
        if self.ended:
            return
        self._received += len(payload)
        if self._length >= 0 and (self._received > self._length or (end and self._received != self._length)):
            self.connection.reset_stream(self.id, ErrorCode.PROTOCOL_ERROR)  # RFC 9113 8.1.1
            return
        exchange = self._exchange
        if not exchange.streaming and self._received > exchange.body_bytes_max:
            self._too_large()
            return
        if payload:
            exchange.on_body(payload)
            if exchange.held > exchange.body_bytes_max:
                exchange.give_up(TOO_MANY.code, f"the message is larger than {exchange.body_bytes_max} bytes")
        if self.ended:
            return
        if end:
            self._complete = True
            if not self.connection.defer(self):
                self.on_turn()
                return
        if not self.ended:
            self.held_changed()

    def on_turn(self) -> None:
        if not self.ended:
            self._exchange.on_end()
        if not self.ended:
            self.held_changed()

    def _too_large(self) -> None:
        self._exchange.on_lost()
        self.respond(413, (("content-type", JSON),), too_large(self._exchange))

    # ---- called by the connection

    def on_lost(self) -> None:
        self.ended = True
        self._exchange.on_lost()

    def on_stopping(self) -> None:
        self._exchange.on_stopping()

    def on_drained(self) -> None:
        self._exchange.on_drained()

    def on_starved(self) -> None:
        self._exchange.give_up(TOO_MANY.code, TOO_MANY.text)

    # ---- the sink

    def respond(self, status: int, fields: Fields, body: bytes) -> None:
        if self.ended:
            return
        self.begin(status, (*fields, ("content-length", str(len(body)))))
        if body and not self._head_only:
            self.queue(body)
        self.finish()

    def begin(self, status: int, fields: Fields) -> None:
        if self.ended or self._begun:
            return
        self._begun = True
        if date := self._site.date():
            fields = (*fields, ("date", date))
        # Name index 8 of the static table is ":status". The literals are not added to a table.
        block = b"\x08\x03%d" % status + b"".join(literal(name.encode(), value.encode()) for name, value in fields)
        connection = self.connection
        connection.write(headers_frames(self.id, block, False))

    def write(self, data: bytes) -> bool:
        return True if self.ended else self.queue(data)

    def finish(self) -> None:
        if self.ended:
            return
        if self.held_bytes:
            self.connection.hold(self, -self.held_bytes)
        self.connection.progress += 1
        self.end(frame(DATA, END_STREAM, self.id))

    def held_changed(self) -> None:
        connection, held = self.connection, self._exchange.held
        if self.ended or held == self.held_bytes:
            return
        connection.hold(self, held - self.held_bytes)
        if connection.held_bytes > connection.limits.held_hard_bytes or (
            held and connection.usage.refuses_held(connection.held_bytes)
        ):
            self._exchange.give_up(TOO_MANY.code, TOO_MANY.text)

    def wait(self, delta: int) -> None:
        self.connection.wait(delta)

    def refuses(self, size: int) -> bool:
        connection = self.connection
        waits = (
            self.outbox_bytes or size > self.send_window or size > connection.send_window or not connection.can_write
        )
        return bool(
            waits and connection.usage.unread.total and connection.usage.refuses_unread(connection.unread_bytes, size)
        )
