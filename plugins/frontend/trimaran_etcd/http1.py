"""One HTTP/1.1 connection on the server's side: takes and returns bytes. Its requests go to the gateway.

Pure: the time is an argument. Output is collected in `out`; the owner sends it and calls `on_sent`. If `more` is set,
not all input was handled, and the owner must call `proceed` later.

Invariants
* One request at a time. Further input waits; above BACKLOG_BYTES_MAX nothing more is read (`full`).
* A turn handles EVENTS_PER_TURN events (a head, a part of a body, or its end), however small a client makes them.
  The reader joins small chunks into parts, and limits the work for each part.
* The body of a request is limited by its exchange. Incomplete requests and unread output count in the limits for all
  connections (`h2/shared_limits.py`).
Source: RFC 9112; Go net/http server.go (a closed connection ends its call; 413 closes).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final
from urllib.parse import unquote

from trimaran.api.errors import RequestTooManyRequests
from trimaran_etcd.gateway.exchange import JSON, TEXT, Exchange, Fields, FixedResponse, Request, too_large
from trimaran_etcd.gateway.statuses import reason
from trimaran_etcd.http1_reader import Head, InvalidRequest, RequestReader
from trimaran_etcd.http1_writer import CHUNKED, CLOSE, CONTINUE, LAST_CHUNK, chunk, response_head

if TYPE_CHECKING:
    from trimaran_etcd.gateway.site import Site
    from trimaran_etcd.h2.shared_limits import SharedUsage
    from trimaran_h2.frames import ErrorCode

EVENTS_PER_TURN: Final = 32
BACKLOG_BYTES_MAX: Final = 64 * 1024
#: Output that may wait for a client that reads slowly. Above this, a stream must wait.
OUT_HIGH_BYTES: Final = 256 * 1024
TOO_MANY: Final = RequestTooManyRequests()

#: The states of a connection: without a request, before the response to one, within that response, and after the last.
_IDLE: Final = 0
_ASKED: Final = 1
_RESPONDING: Final = 2
_OVER: Final = 3


class Http1Connection:
    """See the module. Also the `ResponseSink` of the current request."""

    def __init__(
        self,
        site: Site,
        usage: SharedUsage,
        on_output: Callable[[], None],
        peer: str = "",
        common_name: str = "",
    ) -> None:
        """`on_output` is called when the owner must act: on output, at the end, or if `more` is set."""
        self._site = site
        self._usage = usage
        self._on_output = on_output
        self._peer = peer
        self._common_name = common_name
        self._reader = RequestReader()
        self._state = _IDLE
        #: That of the current request; an empty one if there is none.
        self._head = Head()
        #: Whether the exchange has yet to learn that its body is complete.
        self._is_end_due = False
        self._is_last = False
        self._exchange: Exchange | None = None
        self._received = 0  # bytes of the current body
        self._held = 0
        self._open_counted = False
        self._starved = False
        self._waiting = False
        self._unread = 0
        self._unsent = 0
        self._written = 0
        self.out: list[bytes] = []
        self.out_bytes = 0
        self.more = False
        self.finished = False
        self.failed = False
        self.requests = 0

    # ---- called by the owner

    def receive(self, data: bytes, now: float) -> None:
        """Process received bytes. Never raises, whatever the client sends."""
        if self.finished or self.failed:
            return
        self._reader.add(data)
        self.proceed(now)

    def proceed(self, now: float) -> None:
        """Handle waiting input, for one turn."""
        self._usage.now = now
        self.more = False
        try:
            for _ in range(EVENTS_PER_TURN):
                if self.finished or self.failed or not self._step():
                    break
            else:
                self.more = True
                self._on_output()
        except InvalidRequest as error:
            self._refuse(error.args[0])
        if self.finished or self.failed:
            self._reader.clear()
        self._hold()

    @property
    def _backlog(self) -> int:
        """Received bytes that are not handled yet."""
        return self._reader.waiting_bytes

    @property
    def full(self) -> bool:
        """Whether to stop reading for now; `on_output` is called when that changes."""
        return self.more or self._starved or (self._backlog > BACKLOG_BYTES_MAX and self._exchange is not None)

    @property
    def phase(self) -> str:
        """What the connection is waiting for: the "head" of a request, its "body", the end of the "call"; or it is
        "idle".

        "behind": the call must end soon. So much input is waiting that the client's disconnect would not be noticed.
        """
        if self._exchange is None:
            return "head" if self._backlog or not self.requests else "idle"
        if self._backlog > BACKLOG_BYTES_MAX:
            return "behind"
        return "body" if self._reader.has_body and not self._exchange.streaming else "call"

    def on_sent(self) -> None:
        """Everything in `out` was sent."""
        if self._waiting:
            self._waiting = False
            if self._exchange is not None:
                self._exchange.on_drained()

    def note_unsent(self, size: int) -> None:
        """`size` bytes wait for the socket."""
        self._unsent = size
        self._note_unread()

    def note_moved(self, size: int) -> None:
        del size
        self._usage.moved(self)

    def drain(self) -> None:
        """Accept no more requests. The response to the current one says that it is the last."""
        self._is_last = True
        if self._exchange is None:
            self.finished = True
        else:
            self._exchange.on_stopping()
        self._on_output()

    def lose(self) -> None:
        """The connection was lost: drop the current request."""
        exchange, self._exchange = self._exchange, None
        self.finished = True
        self.out.clear()
        self.out_bytes = 0
        self._reader.clear()
        self._state = _OVER
        if exchange is not None:
            exchange.on_lost()
        self._count_open(False)
        self._starved = False
        self._usage.starving.pop(self, None)
        self._hold()
        self.note_unsent(0)

    # ---- called by the common limits

    @property
    def connection(self) -> Http1Connection:
        return self

    @property
    def usage(self) -> SharedUsage:
        return self._usage

    @property
    def is_blocked(self) -> bool:
        """Always: it has only one response at a time."""
        return True

    @property
    def unread_bytes(self) -> int:
        return self._unread

    def fail(self, code: ErrorCode, text: str) -> None:
        del code, text
        self.failed = True
        self._on_output()

    def feed(self, stream: object) -> None:
        del stream
        self.feed_all()

    def feed_all(self) -> None:
        if self._starved:
            self._starved = False
            self._on_output()

    def on_starved(self) -> None:
        if self._exchange is None or self._state != _ASKED:
            self.failed = True
            self._on_output()
        else:
            self._exchange.give_up(int(TOO_MANY.code), TOO_MANY.text)

    # ---- receiving

    def _step(self) -> bool:
        """Handle one event. False if there is none."""
        reader = self._reader
        if self._state == _IDLE:
            head = reader.take_head() if reader.waiting_bytes else None
            if head is not None:
                self._open(head)
            return head is not None
        if reader.has_body and (data := reader.take_body()):
            self._take(data)
            return True
        if reader.has_body or not self._is_end_due:
            return False
        self._is_end_due = False
        if self._exchange is not None:
            self._exchange.on_end()
        return True

    def _open(self, head: Head) -> None:
        self._head, self._state = head, _ASKED
        self._received = 0
        self._is_end_due = True
        self._is_last = self._is_last or not head.keeps_alive
        streams = self._usage.streams
        exchange: Exchange
        if streams.total >= streams.limit and streams.refuses(0, 1):
            exchange = FixedResponse(self, 503, (("content-type", TEXT),), b"too many open requests\n")
        else:
            self._count_open(True)
            exchange = self._site.open(_request(head, self._peer, self._common_name), self)
            if self._state != _ASKED:
                return  # the response was immediate
        self._exchange = exchange
        if not exchange.streaming and head.length > exchange.body_bytes_max:
            self._too_large()
        elif head.knows_chunks and head.headers.get("expect", "").lower() == "100-continue":
            self._put(CONTINUE)

    def _take(self, data: bytes) -> None:
        exchange = self._exchange
        if exchange is None:
            return
        self._received += len(data)
        if not exchange.streaming and self._received > exchange.body_bytes_max:
            self._too_large()
            return
        exchange.on_body(data)
        if exchange.held > exchange.body_bytes_max:
            exchange.give_up(int(TOO_MANY.code), f"the message is larger than {exchange.body_bytes_max} bytes")

    def _too_large(self) -> None:
        exchange = self._exchange
        assert exchange is not None
        exchange.on_lost()
        self.respond(413, (("content-type", JSON),), too_large(exchange))

    def _refuse(self, status: int) -> None:
        """Respond to an invalid request with an error, if that is still possible, and end the connection."""
        if self._exchange is not None:
            self._exchange.on_lost()
        if self._state in (_IDLE, _ASKED):
            self._state, self._is_last = _ASKED, True
            self.respond(status, (("content-type", TEXT),), reason(status).encode() + b"\n")
        else:
            self.failed = True
            self._on_output()

    def _hold(self) -> None:
        """Report the bytes held for incomplete requests."""
        held = self._backlog + (0 if self._exchange is None else self._exchange.held)
        if held == self._held:
            return
        usage = self._usage
        usage.held.change(self._held, held)
        self._held = held
        if not held:
            usage.completed(self)
            return
        usage.begun(self)
        if usage.refuses_held(held):
            self.on_starved()
        elif usage.under_pressure and not usage.goes_first(self):
            self._starved = True
            usage.starving[self] = None

    def _count_open(self, is_open: bool) -> None:
        if is_open != self._open_counted:
            self._open_counted = is_open
            self._usage.streams.change(int(not is_open), int(is_open))

    # ---- the sink

    def respond(self, status: int, fields: Fields, body: bytes) -> None:
        if self._state != _ASKED:
            return
        self._send_head(status, [*fields, ("content-length", str(len(body)))])
        if self._head.method != "HEAD":
            self._put(body)
        self._finish()

    def begin(self, status: int, fields: Fields) -> None:
        if self._state == _ASKED:
            self._send_head(status, [*fields, CHUNKED] if self._head.knows_chunks else list(fields))

    def _send_head(self, status: int, fields: list[tuple[str, str]]) -> None:
        self._state = _RESPONDING
        # The rest of the body may never be read. Say "close" only then: Python's http.client releases its socket at
        # that word, so a client like Patroni could not end a watch from another thread.
        self._is_last = self._is_last or self._reader.has_body
        if self._is_last:
            fields.append(CLOSE)
        if date := self._site.date():
            fields.append(("date", date))
        self._put(response_head(status, fields))

    def write(self, data: bytes) -> bool:
        if self._state == _RESPONDING:
            self._put(chunk(data) if self._head.knows_chunks else data)
        if self.out_bytes + self._unsent <= OUT_HIGH_BYTES:
            return True
        self._waiting = True
        return False

    def finish(self) -> None:
        if self._state != _RESPONDING:
            return
        if self._head.knows_chunks:
            self._put(LAST_CHUNK)
        self._finish()

    def held_changed(self) -> None:
        self._hold()

    def wait(self, delta: int) -> None:
        self._written += delta
        self._note_unread()

    def refuses(self, size: int) -> bool:
        usage = self._usage
        large = self._unsent or self._written or size > BACKLOG_BYTES_MAX
        return bool(large and usage.unread.total and usage.refuses_unread(self._unread, size))

    def _finish(self) -> None:
        self._exchange = None
        self._head = Head()
        self._waiting = False
        self.requests += 1
        self._count_open(False)
        if self._is_last:
            self._state, self.finished = _OVER, True
            self._reader.clear()
            self._hold()
        else:
            self._state = _IDLE
            # Further input from the client is handled in a later turn.
            self.more = self._backlog > 0
        self._on_output()

    def _put(self, data: bytes) -> None:
        if not data:
            return
        if not self.out:
            self._on_output()
        self.out.append(data)
        self.out_bytes += len(data)
        if self._unsent:
            self._note_unread()

    def _note_unread(self) -> None:
        unread = self._written + (self._unsent + self.out_bytes if self._unsent else 0)
        if unread != self._unread:
            self._usage.unread_changed(self, self._unread, unread)
            self._unread = unread


def _request(head: Head, peer: str, common_name: str) -> Request:
    target = head.target
    if target.startswith(("http://", "https://")):  # the form for requests to a proxy
        target = "/" + target.partition("://")[2].partition("/")[2]
    path, _, query = target.partition("?")
    return Request(head.method, unquote(path) if "%" in path else path, query, head.headers, peer, common_name)
