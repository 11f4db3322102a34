"""Exchanges: a request and its response, in a form for both HTTP versions.

Owns the interface between connections and gateway. `http1.py` and `h2web.py` create a `Request`, implement a
`ResponseSink` for it, and feed the `Exchange` returned by `Site.open`. Knows neither frames nor chunks.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, Protocol

from trimaran.api.errors import StatusCode, Stopped
from trimaran_etcd.gateway.statuses import error_body
from trimaran_etcd.h2.shared_limits import LimitedConnection

Fields = Sequence[tuple[str, str]]

JSON: Final = "application/json"
TEXT: Final = "text/plain; charset=utf-8"
#: Sent with every text, as by Go's `http.Error`.
NOSNIFF: Final = ("x-content-type-options", "nosniff")
#: Limit for the body of a request that does not need one.
PAGE_BODY_BYTES_MAX: Final = 64 * 1024


class Request:
    """`path` is percent-decoded, `query` is not.

    Names in `headers` are in lower case; values of the same name are joined.
    """

    def __init__(
        self, method: str, path: str, query: str, headers: Mapping[str, str], peer: str, common_name: str
    ) -> None:
        self.method = method
        self.path = path
        self.query = query
        self.headers = headers
        self.peer = peer
        self.common_name = common_name


class ResponseSink(Protocol):
    """Receives one response: `respond` once, or `begin`, `write`s and `finish`. Later calls do nothing."""

    @property
    def connection(self) -> LimitedConnection: ...

    def respond(self, status: int, fields: Fields, body: bytes) -> None: ...

    def begin(self, status: int, fields: Fields) -> None: ...

    def write(self, data: bytes) -> bool:
        """False if too much output is waiting; `Exchange.on_drained` is called once it has drained."""
        ...

    def finish(self) -> None: ...

    def held_changed(self) -> None:
        """`Exchange.held` has changed since the last `on_body`."""
        ...

    def wait(self, delta: int) -> None:
        """Count `delta` more bytes of a response that is being written as unread output."""
        ...

    def refuses(self, size: int) -> bool:
        """Whether a stream's message of this size is refused, because too much output is unread."""
        ...


class Exchange:
    """The handling of one request.

    This base class sends no response; `ended`: the response is complete, or the client has gone.
    """

    __slots__ = ("body_bytes_max", "ended", "sink", "streaming")

    def __init__(self, sink: ResponseSink) -> None:
        self.sink = sink
        self.ended = False
        #: The body is a stream of messages: the response does not wait for its end; `held` is at most one message.
        self.streaming = False
        self.body_bytes_max = PAGE_BODY_BYTES_MAX

    @property
    def held(self) -> int:
        """The number of bytes of the body that are kept until the rest arrives."""
        return 0

    def on_body(self, data: bytes) -> None:
        """More bytes of the body have arrived."""

    def on_end(self) -> None:
        """The body is complete."""

    def on_drained(self) -> None:
        """The output has drained after `write` returned False."""

    def on_stopping(self) -> None:
        """The server is stopping: a stream of messages would otherwise continue indefinitely."""
        if self.streaming and not self.ended:
            self.give_up(Stopped.code, Stopped.text)

    def on_lost(self) -> None:
        """The client has disconnected."""
        self.ended = True

    def give_up(self, code: int, text: str) -> None:
        """End the exchange because of a connection-level error."""


class FixedResponse(Exchange):
    """A response that depends only on the request's headers. It waits for the end of the body, and ignores it."""

    __slots__ = ("_response",)

    def __init__(self, sink: ResponseSink, status: int, fields: Fields, body: bytes) -> None:
        super().__init__(sink)
        self._response = (status, fields, body)

    def on_end(self) -> None:
        if not self.ended:
            self.ended = True
            self.sink.respond(*self._response)

    def give_up(self, code: int, text: str) -> None:
        del code, text
        self.on_end()


def too_large(exchange: Exchange) -> bytes:
    """The error text for a body that is longer than `exchange` accepts."""
    text = f"the body is longer than {exchange.body_bytes_max} bytes; --max-request-bytes sets this limit"
    return error_body(StatusCode.RESOURCE_EXHAUSTED, text)
