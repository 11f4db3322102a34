"""A client's connection without a socket, and a server that makes frames for it and reads its frames."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from hpack import Decoder, Encoder

from tests.plugins.frontend.etcd.peer import Frame, Peer
from trimaran_h2 import frames as f
from trimaran_h2.client import ClientConnection, ClientLimits
from trimaran_h2.client_stream import ClientStream, Ending
from trimaran_h2.frames import ErrorCode, frame
from trimaran_h2.headers import Fields
from trimaran_h2.requests import Metadata, RequestEncoder

PATH = "/test.Echo/Once"
OK = ((b":status", b"200"), (b"content-type", b"application/grpc"))
TRAILERS = ((b"grpc-status", b"0"),)
#: The header fields of a request without metadata.
FIELDS = ((b"te", b"trailers"), (b"content-type", b"application/grpc"))
EMPTY_SETTINGS = frame(f.SETTINGS, 0, 0)


def goaway(last: int, code: ErrorCode = ErrorCode.NO_ERROR, words: bytes = b"") -> bytes:
    return f.goaway_frame(last, code, words)


class RecordingStream(ClientStream):
    """A stream that records everything it receives."""

    __slots__ = ("drained", "events", "keeps")

    def __init__(self, *, keeps: bool = False) -> None:
        super().__init__()
        self.events: list[tuple[Any, ...]] = []
        self.keeps = keeps
        self.drained = 0

    def on_headers(self, head: Fields, end: bool) -> None:
        self.events.append(("headers", head, end))

    def on_data(self, payload: bytes, end: bool) -> None:
        self.events.append(("data", payload, end))
        if not self.keeps:
            self.consume(len(payload))

    def on_trailers(self, head: Fields) -> None:
        self.events.append(("trailers", head))

    def on_lost(self, ending: Ending) -> None:
        self.events.append(("lost", ending))

    def on_drained(self) -> None:
        self.drained += 1

    @property
    def lost(self) -> Ending:
        assert [each[0] for each in self.events].count("lost") == 1, self.events
        ending = self.events[-1][1]
        assert isinstance(ending, Ending)
        return ending

    @property
    def ends(self) -> int:
        """How often the stream was notified that it has ended."""
        return sum(each[0] in ("lost", "trailers") or each[-1] is True for each in self.events)


class UnaryStream(RecordingStream):
    """The same for a request that the server handles only when it is complete."""

    __slots__ = ()
    whole_request = True


def parse(fields: Fields) -> Fields:
    return fields


class Bench:
    """Tests `client`: `say` sends it bytes from the server, `said` returns the frames that it has sent since."""

    def __init__(self, limits: ClientLimits | None = None, *, greet: bool = True) -> None:
        encoder = RequestEncoder("http", "host:2379", FIELDS)
        self.calls = 0
        self.client: ClientConnection[Fields] = ClientConnection(
            limits or ClientLimits(), encoder, parse, self._on_output, 0.0
        )
        self.hpack = Encoder()
        self.decoder = Decoder()
        self.greeting = self.client.take_output()
        if greet:
            self.say(EMPTY_SETTINGS)
            self.said()

    def _on_output(self) -> None:
        self.calls += 1

    def say(self, data: bytes, now: float = 0.0) -> None:
        self.client.receive(data, now)

    def said(self) -> list[Frame]:
        """The client's new frames; it must never send an incomplete one."""
        reader = Peer()
        frames = reader.frames(self.client.take_output())
        assert not reader._buffer, "half a frame"
        return frames

    def open(
        self,
        body: bytes = b"",
        *,
        end: bool = True,
        metadata: Metadata = (),
        timeout_s: float | None = None,
        stream: RecordingStream | None = None,
    ) -> RecordingStream:
        stream = stream or RecordingStream()
        self.client.open(stream, PATH, metadata, timeout_s, body, end=end)
        return stream

    def headers(self, stream_id: int, fields: Fields = OK, *, end: bool = False, flags: int = f.END_HEADERS) -> bytes:
        block = self.hpack.encode(fields)
        return frame(f.HEADERS, flags | (f.END_STREAM if end else 0), stream_id, block)

    def response(self, stream_id: int, data: bytes = b"answer") -> bytes:
        return self.headers(stream_id) + frame(f.DATA, 0, stream_id, data) + self.headers(stream_id, TRAILERS, end=True)


Make = Callable[[Bench], bytes]
