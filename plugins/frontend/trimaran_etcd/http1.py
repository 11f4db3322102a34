"""One HTTP/1.1 connection on the server's side, with h11: takes and returns bytes. Its requests go to the gateway.

Pure: the time is an argument. Output is collected in `out`; the owner sends it and calls `on_sent`. If `more` is set,
not all input was handled, and the owner must call `proceed` later.

Invariants
* One request at a time. Further input waits; above BACKLOG_BYTES_MAX nothing more is read (`full`).
* A turn handles EVENTS_PER_TURN events of h11, each about ten microseconds, however small a client makes them. Events
  with hardly any data have a limit, like HTTP/2's control frames.
* The headers of a request are limited to 32 KiB (by h11), its body by its exchange. Incomplete requests and unread
  output count in the limits for all connections (`h2/shared_limits.py`).
Source: RFC 9112; h11's docs; Go net/http server.go (a closed connection ends its call; 413 closes).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final
from urllib.parse import unquote

import h11

from trimaran.api.errors import RequestTooManyRequests
from trimaran_etcd.gateway.exchange import JSON, TEXT, Exchange, Fields, FixedResponse, Request, too_large
from trimaran_etcd.gateway.statuses import reason
from trimaran_h2.budget import Budget

if TYPE_CHECKING:
    from trimaran_etcd.gateway.site import Site
    from trimaran_etcd.h2.shared_limits import SharedUsage
    from trimaran_h2.frames import ErrorCode

EVENTS_PER_TURN: Final = 32
#: The same as for a header block of HTTP/2, so that both accept the same long tokens.
HEAD_BYTES_MAX: Final = 32 * 1024
BACKLOG_BYTES_MAX: Final = 64 * 1024
#: Output that may wait for a client that reads slowly. Above this, a stream must wait.
OUT_HIGH_BYTES: Final = 256 * 1024
#: Smaller chunks cost more than they carry, so a client may send only a limited number per burst and per second.
SMALL_CHUNK_BYTES: Final = 512
SMALL_CHUNKS_BURST: Final = 1000
SMALL_CHUNKS_PER_S: Final = 100.0
TOO_MANY: Final = RequestTooManyRequests()

#: h11 state for every connection that has sent its last response.
_OVER: Final = h11.Connection(h11.SERVER)
_OVER.send_failed()


class Http1Connection:
    """See the module. Also the `ResponseSink` of the current request."""

    __slots__ = (
        "_ahead",
        "_backlog",
        "_budget",
        "_common_name",
        "_connection",
        "_draining",
        "_exchange",
        "_head_only",
        "_held",
        "_now",
        "_on_output",
        "_open_counted",
        "_peer",
        "_received",
        "_site",
        "_starved",
        "_unread",
        "_unsent",
        "_usage",
        "_waiting",
        "_written",
        "failed",
        "finished",
        "more",
        "out",
        "out_bytes",
        "requests",
    )

    def __init__(
        self,
        site: Site,
        usage: SharedUsage,
        on_output: Callable[[], None],
        now: float,
        peer: str = "",
        common_name: str = "",
    ) -> None:
        """`on_output` is called when the owner must act: on output, at the end, or if `more` is set."""
        self._site = site
        self._usage = usage
        self._on_output = on_output
        self._now = now
        self._peer = peer
        self._common_name = common_name
        self._connection = h11.Connection(h11.SERVER, max_incomplete_event_size=HEAD_BYTES_MAX)
        self._ahead: h11.Event | None = None
        self._budget = Budget(SMALL_CHUNKS_BURST, SMALL_CHUNKS_PER_S, now)
        self._exchange: Exchange | None = None
        self._head_only = False
        self._received = 0  # bytes of the current body
        self._backlog = 0  # received bytes that are not handled yet
        self._held = 0
        self._open_counted = False
        self._starved = False
        self._draining = False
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
        self._backlog += len(data)
        self._connection.receive_data(data)
        self.proceed(now)

    def proceed(self, now: float) -> None:
        """Handle waiting input, for one turn."""
        self._now = self._usage.now = now
        self.more = False
        try:
            for _ in range(EVENTS_PER_TURN):
                if self.finished or self.failed:
                    break
                if not self._step():
                    self._backlog = len(self._connection.trailing_data[0])
                    break
            else:
                self.more = True
                self._on_output()
        except h11.RemoteProtocolError as error:
            self._refuse(error.error_status_hint)
        if self.finished or self.failed:
            self._forget_backlog()
        self._hold()

    def _forget_backlog(self) -> None:
        """Drop the input after the last request. It is useless, but h11 would keep it."""
        self._connection = _OVER
        self._backlog = 0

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
        body_open = self._connection.their_state is h11.SEND_BODY
        return "body" if body_open and not self._exchange.streaming else "call"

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
        self._draining = True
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
        self.out_bytes = self._backlog = 0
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
        if self._exchange is None or self._connection.our_state is not h11.SEND_RESPONSE:
            self.failed = True
            self._on_output()
        else:
            self._exchange.give_up(int(TOO_MANY.code), TOO_MANY.text)

    # ---- receiving

    def _step(self) -> bool:
        """Handle one event. False if there is none, or if it must wait for another turn."""
        event, self._ahead = self._ahead or self._connection.next_event(), None
        if isinstance(event, h11.Request):
            self._open(event)
        elif isinstance(event, h11.Data):
            # The response may begin with this data, and the connection can only be kept open if the request is
            # complete. After "connection: close", Python's http.client releases the socket. A client like Patroni,
            # which reads a watch in one thread and ends it from another, could then not do that.
            ahead = self._connection.next_event()
            self._ahead = ahead if isinstance(ahead, h11.Event) else None
            self._take(bytes(event.data))
        elif isinstance(event, h11.EndOfMessage):
            if self._exchange is not None:
                self._exchange.on_end()
        elif isinstance(event, h11.ConnectionClosed):
            self.finished = True
        else:
            return False
        return True

    def _open(self, event: h11.Request) -> None:
        self._received = 0
        self._head_only = event.method == b"HEAD"
        request = _request(event, self._peer, self._common_name)
        streams = self._usage.streams
        if streams.total >= streams.limit and streams.refuses(0, 1):
            self._exchange = FixedResponse(self, 503, (("content-type", TEXT),), b"too many open requests\n")
        else:
            self._count_open(True)
            exchange = self._site.open(request, self)
            if self._connection.our_state is not h11.SEND_RESPONSE:
                return  # the response was immediate
            self._exchange = exchange
        length = request.headers.get("content-length", "0")
        if not self._exchange.streaming and int(length) > self._exchange.body_bytes_max:
            self._too_large()
        elif self._connection.they_are_waiting_for_100_continue:
            self._put(self._connection.send(h11.InformationalResponse(status_code=100, headers=[])))

    def _take(self, data: bytes) -> None:
        if len(data) < SMALL_CHUNK_BYTES and not self._budget.take(self._now):
            self._refuse(429)
            return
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
        if self._connection.our_state in (h11.IDLE, h11.SEND_RESPONSE):
            self.respond(status, (("content-type", TEXT), ("connection", "close")), reason(status).encode() + b"\n")
            self.finished = True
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
        connection = self._connection
        if connection.our_state not in (h11.IDLE, h11.SEND_RESPONSE):
            return
        self._send_head(status, [*fields, ("content-length", str(len(body)))])
        if body and not self._head_only:
            self._put(connection.send(h11.Data(data=body)))
        self._finish()

    def begin(self, status: int, fields: Fields) -> None:
        if self._connection.our_state is h11.SEND_RESPONSE:
            self._send_head(status, list(fields))

    def _send_head(self, status: int, fields: list[tuple[str, str]]) -> None:
        connection = self._connection
        if (self._draining or connection.their_state in (h11.SEND_BODY, h11.ERROR)) and not any(
            name == "connection" for name, _ in fields
        ):
            fields.append(("connection", "close"))
        if date := self._site.date():
            fields.append(("date", date))
        self._put(connection.send(h11.Response(status_code=status, headers=fields, reason=reason(status).encode())))

    def write(self, data: bytes) -> bool:
        if self._connection.our_state is h11.SEND_BODY:
            self._put(self._connection.send(h11.Data(data=data)))
        if self.out_bytes + self._unsent <= OUT_HIGH_BYTES:
            return True
        self._waiting = True
        return False

    def finish(self) -> None:
        if self._connection.our_state is h11.SEND_BODY:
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
        connection = self._connection
        self._put(connection.send(h11.EndOfMessage()))
        self._exchange = None
        self._waiting = False
        self.requests += 1
        self._count_open(False)
        if connection.our_state is h11.DONE and connection.their_state is h11.DONE and not self._draining:
            connection.start_next_cycle()
            # Further input from the client is handled in a later turn.
            self.more = self._backlog > 0
        else:
            self.finished = True
            self._forget_backlog()
            self._hold()
        self._on_output()

    def _put(self, data: bytes | None) -> None:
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


def _request(event: h11.Request, peer: str, common_name: str) -> Request:
    target = event.target.decode("latin-1")
    if target.startswith(("http://", "https://")):  # the form for requests to a proxy
        target = "/" + target.partition("://")[2].partition("/")[2]
    path, _, query = target.partition("?")
    headers: dict[str, str] = {}
    for raw_name, raw_value in event.headers:
        name, value = raw_name.decode("latin-1"), raw_value.decode("latin-1")
        headers[name] = f"{headers[name]}, {value}" if name in headers else value
    return Request(event.method.decode("latin-1"), unquote(path), query, headers, peer, common_name)
