"""The rules of RFC 9113 that only a server can break; rules for both sides are in test_both_sides.py."""

from __future__ import annotations

import pytest

from tests.lib.h2.bench import EMPTY_SETTINGS, OK, TRAILERS, Bench, Make, RecordingStream, goaway
from tests.plugins.frontend.etcd.peer import settings
from trimaran_h2 import frames as f
from trimaran_h2.client import ClientLimits
from trimaran_h2.frames import ErrorCode, frame


def gone(stream_id: int) -> bytes:
    return f.reset_frame(stream_id, ErrorCode.CANCEL)


#: These frames come while stream 1 is open, before its response.
CONNECTION_ERRORS: list[tuple[str, Make, ErrorCode]] = [
    ("4.3 undecodable block of a lost stream", lambda b: gone(1) + frame(f.HEADERS, 4, 1, b"\x80"), ErrorCode.COMPRESSION_ERROR),
    ("5.1 HEADERS on idle", lambda b: b.headers(3), ErrorCode.PROTOCOL_ERROR),
    ("6.5.2 ENABLE_PUSH", lambda b: settings(enable_push=1), ErrorCode.PROTOCOL_ERROR),
    ("6.8 GOAWAY takes back another", lambda b: goaway(1) + goaway(3), ErrorCode.PROTOCOL_ERROR),
    ("10.5.1 header list too large", lambda b: b.headers(1, ((b"x", b"y" * 3000),) * 100), ErrorCode.ENHANCE_YOUR_CALM),
]  # fmt: skip


@pytest.mark.parametrize(
    ("make", "code"), [each[1:] for each in CONNECTION_ERRORS], ids=[each[0] for each in CONNECTION_ERRORS]
)
def test_a_violation_ends_the_connection_with_the_rfcs_code(make: Make, code: ErrorCode) -> None:
    bench = Bench()
    stream = bench.open(b"request")
    bench.said()
    bench.say(make(bench))
    goaways = [frame for frame in bench.said() if frame.kind == f.GOAWAY]
    assert [frame.code for frame in goaways] == [code]
    assert bench.client.failed
    assert bench.client.finished
    assert stream.ends == 1
    bench.say(EMPTY_SETTINGS)
    assert bench.said() == []  # the client reads nothing after the error


#: Violations that end only stream 1.
STREAM_ERRORS: list[tuple[str, Make, ErrorCode]] = [
    ("8.1 DATA first", lambda b: frame(f.DATA, 0, 1, b"x"), ErrorCode.PROTOCOL_ERROR),
    ("8.1 no status", lambda b: b.headers(1, TRAILERS), ErrorCode.PROTOCOL_ERROR),
    ("8.1 the end with an interim status", lambda b: b.headers(1, ((b":status", b"103"),), end=True), ErrorCode.PROTOCOL_ERROR),
    ("8.1 trailers that do not end", lambda b: b.headers(1) + b.headers(1, TRAILERS), ErrorCode.PROTOCOL_ERROR),
    ("8.1 pseudo-header in trailers", lambda b: b.headers(1) + b.headers(1, OK, end=True), ErrorCode.PROTOCOL_ERROR),
    ("8.2.1 upper case", lambda b: b.headers(1, (*OK, (b"X-Up", b"1"))), ErrorCode.PROTOCOL_ERROR),
    ("8.2.1 line feed", lambda b: b.headers(1, (*OK, (b"x", b"a\nb"))), ErrorCode.PROTOCOL_ERROR),
    ("8.2.2 connection field", lambda b: b.headers(1, (*OK, (b"connection", b"close"))), ErrorCode.PROTOCOL_ERROR),
    ("8.3 status that is none", lambda b: b.headers(1, ((b":status", b"20"),)), ErrorCode.PROTOCOL_ERROR),
    ("8.3 status twice", lambda b: b.headers(1, (*OK, (b":status", b"200"))), ErrorCode.PROTOCOL_ERROR),
]  # fmt: skip


@pytest.mark.parametrize(
    ("make", "code"), [each[1:] for each in STREAM_ERRORS], ids=[each[0] for each in STREAM_ERRORS]
)
def test_a_malformed_response_ends_only_its_stream(make: Make, code: ErrorCode) -> None:
    """RFC 9113 8.1.1."""
    bench = Bench()
    stream, other = bench.open(b"request"), bench.open(b"request")
    bench.said()
    bench.say(make(bench))
    assert [(frame.kind, frame.stream_id, frame.code) for frame in bench.said()] == [(f.RST_STREAM, 1, code)]
    assert stream.lost.malformed
    assert not stream.lost.unprocessed
    bench.say(bench.response(3))
    assert other.events[-1] == ("trailers", TRAILERS)


@pytest.mark.parametrize(
    ("first", "words"),
    [
        (frame(f.SETTINGS, f.ACK, 0), "first frame is not SETTINGS"),
        (frame(f.PING, 0, 0, b"x" * 8), "first frame is not SETTINGS"),
        (b"HTTP/1.1 400 Bad Request\r\n\r\n", "HTTP/1"),
        (b"\x15\x03\x01\x00\x02\x02\x16\x00\x00", "TLS"),
    ],
)
def test_a_connection_begins_with_settings(first: bytes, words: str) -> None:
    """RFC 9113 3.4; if a server of another protocol responds, the error names it."""
    bench = Bench(greet=False)
    bench.say(first)
    assert bench.client.failed
    assert words in bench.client.failure


def test_the_client_sends_its_preface_and_refuses_pushes() -> None:
    """RFC 9113 3.4, 6.5.2."""
    bench = Bench(greet=False)
    assert bench.greeting.startswith(f.PREFACE)
    assert f.SETTING.pack(f.ENABLE_PUSH, 0) in bench.greeting
    bench.say(EMPTY_SETTINGS)
    assert [(frame.kind, frame.flags) for frame in bench.said()] == [(f.SETTINGS, f.ACK)]
    assert bench.client.established


def test_a_ping_is_acknowledged_with_the_next_output() -> None:
    """RFC 9113 6.7."""
    bench = Bench()
    bench.say(frame(f.PING, 0, 0, b"12345678"))
    assert bench.calls == 2  # for the greeting and the acknowledgement of SETTINGS; the response to a PING may wait
    assert bench.client.late
    bench.open(b"request")
    assert [frame.kind for frame in bench.said()] == [f.HEADERS, f.DATA, f.PING]
    bench.say(frame(f.PING, 0, 0, b"12345678"))
    (response,) = bench.said()
    assert (response.flags, response.payload) == (f.ACK, b"12345678")


def test_unknown_frames_and_priorities_are_ignored() -> None:
    """RFC 9113 4.1, 5.3.2."""
    bench = Bench()
    stream = bench.open(b"request")
    bench.said()
    bench.say(frame(99, 255, 1, b"?") + frame(f.PRIORITY, 0, 1, b"\0" * 5) + bench.response(1))
    assert stream.events == [("headers", OK, False), ("data", b"answer", False), ("trailers", TRAILERS)]
    assert bench.said() == []


def test_interim_responses_are_ignored() -> None:
    """RFC 9110 15.2."""
    bench = Bench()
    stream = bench.open(b"request")
    bench.say(bench.headers(1, ((b":status", b"103"),)) * 2 + bench.response(1))
    assert stream.events[0] == ("headers", OK, False)


def test_frames_of_a_closed_stream_are_ignored_but_decoded() -> None:
    """RFC 9113 5.1: the server may not have read our RST_STREAM yet. HPACK state is the connection's."""
    bench = Bench()
    stream = bench.open(b"request")
    bench.client.cancel(stream)
    assert bench.said()[-1].code == ErrorCode.CANCEL
    bench.say(bench.response(1) + f.window_update_frame(1, 5) + f.reset_frame(1, ErrorCode.CANCEL))
    assert stream.events == []
    assert bench.said() == []
    other = bench.open(b"request")
    bench.say(bench.response(3))  # uses the table entries from stream 1's headers
    assert other.events[0] == ("headers", OK, False)


def test_time_and_responses_refill_the_control_frame_budget() -> None:
    bench = Bench(ClientLimits(control_frames_burst=100, control_frames_per_s=1.0))
    for _ in range(300):
        stream = bench.open(b"request")
        bench.say(settings() + frame(f.PING, 0, 0, b"x" * 8) + bench.response(stream.id))
        bench.said()
    for turn in range(300):
        bench.say(settings(), now=float(turn))
        bench.said()
    assert not bench.client.failed


def test_a_stream_gets_no_callbacks_after_its_end() -> None:
    bench = Bench()
    stream = bench.open(b"request")
    bench.say(bench.response(1) + f.reset_frame(1, ErrorCode.NO_ERROR) + goaway(1))
    bench.client.lose("gone", 0)
    assert stream.ends == 1
    assert isinstance(stream, RecordingStream)
