"""Reads the requests of an HTTP/1.1 connection from its bytes, one at a time. Pure.

httptools parses whatever it is given, and cannot pause between requests. So it gets a request's head alone, and a
chunked body only up to the next place where that may end. This also keeps it from skipping the body of a request with
`Upgrade`, as `curl --http2` sends it.
Source: RFC 9112.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Callable
from typing import Final

from httptools import HttpParserError, HttpParserUpgrade, HttpRequestParser

#: The same as for a header block of HTTP/2, so that both accept the same long tokens.
HEAD_BYTES_MAX: Final = 32 * 1024
#: How much of a chunked body is parsed at a time. That limits the work for one part, however small the chunks are.
PARSED_BYTES_MAX: Final = 4 * 1024
_LENGTH_DIGITS_MAX: Final = 20

#: Scripts often end their lines without a carriage return. As in Go, that is allowed in the head, but not in chunks.
_HEAD_END: Final = re.compile(rb"\n\r?\n")
_CHUNKED_HEAD: Final = b"POST / HTTP/1.1\r\ntransfer-encoding: chunked\r\n\r\n"


class InvalidRequest(Exception):
    """Its only argument is the status to respond with. The connection cannot continue."""


class Head:
    """A request's line and headers. Names are in lower case, and values of the same name are joined."""

    def __init__(self) -> None:
        self.method = ""
        self.target = ""
        self.headers: dict[str, str] = {}
        #: False for HTTP/1.0.
        self.knows_chunks = False
        self.keeps_alive = False
        self.is_chunked = False
        #: The size of a body that is not chunked.
        self.length = 0
        self.is_complete = False

    # Called by httptools.

    def on_url(self, url: bytes) -> None:
        self.target += url.decode("latin-1")

    def on_header(self, raw_name: bytes, raw_value: bytes) -> None:
        name = raw_name.decode("latin-1").lower()
        value = raw_value.decode("latin-1").rstrip(" \t")
        earlier = self.headers.get(name)
        if earlier is not None and name == "host":
            raise InvalidRequest(400)
        self.headers[name] = value if earlier is None else f"{earlier}, {value}"

    def on_headers_complete(self) -> None:
        self.is_complete = True


def _parse_head(data: bytes) -> Head:
    head = Head()
    parser = HttpRequestParser(head)
    is_valid = True
    try:
        parser.feed_data(data.replace(b"\r\n", b"\n").replace(b"\n", b"\r\n"))
    except HttpParserUpgrade:
        pass  # a server may ignore the offer
    except HttpParserError:
        is_valid = False
    coding = head.headers.get("transfer-encoding")
    if head.is_complete and coding is not None and coding.lower() != "chunked":
        raise InvalidRequest(501)
    version = parser.get_http_version()
    head.knows_chunks = version == "1.1"
    is_known = "host" in head.headers if head.knows_chunks else version == "1.0"
    length = head.headers.get("content-length", "0")  # httptools allows any number of leading zeros
    if not (is_valid and head.is_complete and is_known) or len(length) > _LENGTH_DIGITS_MAX:
        raise InvalidRequest(400)
    head.method = parser.get_method().decode("latin-1")
    head.keeps_alive = head.knows_chunks and "close" not in head.headers.get("connection", "").lower()
    head.is_chunked = coding is not None
    head.length = int(length)
    return head


class _Chunks:
    """Receives a chunked body from httptools. Trailers are ignored."""

    def __init__(self) -> None:
        self.waiting: deque[bytes] = deque()
        self.waiting_bytes = 0
        self.has_ended = False
        self._parsed: list[bytes] = []
        # Called by httptools for each chunk. A method of this class would cost several times as much.
        self.on_body: Callable[[bytes], None] = self._parsed.append

    def join(self) -> None:
        """Make one part of the chunks that were parsed since the last call."""
        if data := b"".join(self._parsed):
            self.waiting.append(data)
            self.waiting_bytes += len(data)
        self._parsed.clear()

    def on_message_complete(self) -> None:
        self.has_ended = True


class RequestReader:
    """Pass received bytes to `add`. For each request, call `take_head`, and then `take_body` while `has_body`.

    Both raise InvalidRequest.
    """

    def __init__(self) -> None:
        self._buffer = bytearray()
        #: No head ends before this place in the buffer.
        self._searched = 0
        #: What is left of a body with a length.
        self._left = 0
        self._chunks = _Chunks()
        self._chunks.has_ended = True
        self._chunk_parser: HttpRequestParser | None = None
        #: Bytes of a chunked body that were parsed since its last data.
        self._framing_bytes = 0

    def add(self, data: bytes) -> None:
        self._buffer += data

    def clear(self) -> None:
        """Drop the waiting input, because no more of it will be taken."""
        self._buffer.clear()
        self._chunks.waiting.clear()
        self._chunks.waiting_bytes = 0

    @property
    def waiting_bytes(self) -> int:
        return len(self._buffer) + self._chunks.waiting_bytes

    @property
    def has_body(self) -> bool:
        """Whether some of the current request's body has not been taken, or has not arrived."""
        return self._left > 0 or not self._chunks.has_ended or self._chunks.waiting_bytes > 0

    def take_head(self) -> Head | None:
        """None if it is incomplete."""
        buffer = self._buffer
        found = _HEAD_END.search(buffer, self._searched, HEAD_BYTES_MAX)
        if found is None:
            if len(buffer) >= HEAD_BYTES_MAX:
                raise InvalidRequest(431)
            self._searched = max(0, len(buffer) - 2)
            return None
        self._searched = 0
        head = _parse_head(self._take(found.end()))
        self._left = head.length
        if head.is_chunked:
            self._chunks = _Chunks()
            self._chunk_parser = HttpRequestParser(self._chunks)
            self._chunk_parser.feed_data(_CHUNKED_HEAD)
        return head

    def take_body(self) -> bytes:
        """The next part of the body; empty if none has arrived."""
        if self._left:
            data = self._take(self._left)
            self._left -= len(data)
            return data
        chunks = self._chunks
        # Parse ahead of the last part too, so that `has_body` turns false with it.
        while self._buffer and not chunks.has_ended and len(chunks.waiting) < 2:
            self._parse_chunks()
        data = chunks.waiting.popleft() if chunks.waiting else b""
        chunks.waiting_bytes -= len(data)
        return data

    def _parse_chunks(self) -> None:
        assert self._chunk_parser is not None
        chunks = self._chunks
        before = chunks.waiting_bytes
        data = self._take(self._possible_end())
        try:
            self._chunk_parser.feed_data(data)
        except (HttpParserError, HttpParserUpgrade) as error:
            raise InvalidRequest(400) from error
        chunks.join()
        is_data = chunks.waiting_bytes > before or chunks.has_ended
        self._framing_bytes = 0 if is_data else self._framing_bytes + len(data)
        if self._framing_bytes > HEAD_BYTES_MAX:
            raise InvalidRequest(431)

    def _possible_end(self) -> int:
        """A chunked body ends with an empty line, which may have begun in bytes that are parsed already."""
        buffer = self._buffer
        if buffer.startswith((b"\n", b"\r\n")):
            return buffer.index(b"\n") + 1
        at = buffer.find(b"\n\r\n", 0, PARSED_BYTES_MAX)
        return PARSED_BYTES_MAX if at < 0 else at + 3

    def _take(self, size: int) -> bytes:
        size = min(size, len(self._buffer))
        data = bytes(self._buffer[:size])
        del self._buffer[:size]
        return data
