"""How a server handles requests, floods, pings and the end of connections; violations are in test_spec.py."""

from __future__ import annotations

from hypothesis import given, settings
from hypothesis import strategies as st

from tests.plugins.frontend.etcd.peer import HELLO, Bench, Frame, message
from tests.plugins.frontend.etcd.peer import settings as settings_frame
from trimaran_etcd.h2.connection import Limits
from trimaran_h2 import frames as f
from trimaran_h2.frames import ErrorCode, frame

OPEN = "/test.Echo/Later"


def test_first_frame_must_be_settings() -> None:
    """RFC 9113 3.4."""
    bench = Bench(hello=b"")
    bench.take()
    assert bench.send(f.PREFACE + f.ping_frame(b"\0" * 8, ack=False))[-1].code == ErrorCode.PROTOCOL_ERROR


def test_bad_preface_is_a_protocol_error() -> None:
    """RFC 9113 3.4."""
    bench = Bench(hello=b"")
    bench.take()
    assert bench.send(b"PRI * HTTP/3.0\r\n")[-1].code == ErrorCode.PROTOCOL_ERROR


def test_server_sends_settings_before_it_has_read_anything() -> None:
    """RFC 9113 3.4."""
    bench = Bench(hello=b"")
    assert bench.take()[0].kind == f.SETTINGS


def test_settings_and_ping_are_acknowledged() -> None:
    """RFC 9113 6.5.3, 6.7."""
    bench = Bench()
    responses = bench.send(settings_frame(initial_window_size=100) + f.ping_frame(b"12345678", ack=False))
    assert responses == [Frame(f.SETTINGS, f.ACK, 0, b""), Frame(f.PING, f.ACK, 0, b"12345678")]


def test_unknown_frames_settings_and_the_reserved_bit_are_ignored() -> None:
    """RFC 9113 4.1, 5.5, 6.5.2."""
    bench = Bench()
    request = bytearray(bench.peer.request(1))
    request[5] |= 0x80
    responses = bench.send(frame(0x42, 0xFF, 7, b"?") + f.settings_frame({99: 1}) + bytes(request))
    assert bench.status(responses) == (0, "")


def test_frames_may_arrive_a_byte_at_a_time() -> None:
    """RFC 9113 4.1: the bytes of a frame may arrive in any pieces."""
    bench = Bench(hello=b"")
    stream = HELLO + bench.peer.request(1, b"slow")
    responses = [frame for octet in stream for frame in bench.send(bytes((octet,)))]
    assert responses[-2].payload == message(b"slow")
    assert bench.status(responses) == (0, "")


def test_padding_priority_and_continuations_carry_a_request() -> None:
    """RFC 9113 6.1, 6.2, 6.10."""
    bench = Bench()
    block = bench.peer.block()
    head = frame(f.HEADERS, f.PADDED | f.PRIORITY_FLAG, 1, b"\x02" + b"\0" * 5 + block[:3] + b"\0\0")
    rest = frame(f.CONTINUATION, 0, 1, block[3:9]) + frame(f.CONTINUATION, f.END_HEADERS, 1, block[9:])
    body = frame(f.DATA, f.PADDED | f.END_STREAM, 1, b"\x03" + message(b"padded") + b"\0\0\0")
    responses = bench.send(head + rest + body)
    assert responses[1].payload == message(b"padded")


def test_request_may_end_with_trailers() -> None:
    """RFC 9113 8.1."""
    bench = Bench()
    trailers = bench.peer.encoder.encode([("x-checksum", "1")])
    body = frame(f.DATA, 0, 1, message(b"hi"))
    end = frame(f.HEADERS, f.END_HEADERS | f.END_STREAM, 1, trailers)
    assert bench.status(bench.send(bench.peer.headers(1) + body + end)) == (0, "")


def test_streams_past_the_limit_are_refused_and_headers_still_decoded() -> None:
    """RFC 9113 5.1.2, 4.3: a refused stream's header block still changes the table."""
    bench = Bench(Limits(concurrent_streams_max=1))
    bench.send(bench.peer.request(1, path=OPEN))
    refused = bench.send(bench.peer.headers(3, token="abc"))
    assert [(frame.stream_id, frame.code) for frame in refused] == [(3, ErrorCode.REFUSED_STREAM)]
    bench.member.waiting[0].reply(b"")
    assert bench.status(bench.take()) == (0, "")
    assert bench.status(bench.send(bench.peer.request(5, token="abc"))) == (0, "")


def test_late_frames_of_a_stream_we_reset_are_ignored() -> None:
    """RFC 9113 5.1: frames may already be on their way when the server resets the stream."""
    bench = Bench()
    bench.send(bench.peer.headers(1, content_type="text/plain"))
    late = frame(f.DATA, 0, 1, b"late") + f.window_update_frame(1, 5)
    trailers = frame(f.HEADERS, f.END_HEADERS | f.END_STREAM, 1, bench.peer.encoder.encode([("x", "y")]))
    assert bench.send(late + trailers + f.reset_frame(1, ErrorCode.CANCEL)) == []


def test_rapid_reset_is_ended() -> None:
    """CVE-2023-44487: a client that resets each request immediately must be stopped."""
    bench = Bench(Limits(resets_burst=50))
    sent = 0
    while not bench.connection.failed and sent < 1000:
        stream_id = 2 * sent + 1
        bench.send(bench.peer.headers(stream_id, OPEN) + f.reset_frame(stream_id, ErrorCode.CANCEL))
        sent += 1
    assert sent == 51
    assert bench.connection.failure == "ENHANCE_YOUR_CALM: too many resets"


def test_resets_that_the_peer_makes_us_send_count_against_the_limit() -> None:
    """CVE-2025-8671: a request followed by a violation that makes the server reset it."""
    bench = Bench(Limits(resets_burst=50))
    sent = 0
    while not bench.connection.failed and sent < 1000:
        stream_id = 2 * sent + 1
        bench.send(bench.peer.headers(stream_id, OPEN) + f.window_update_frame(stream_id, 0))
        sent += 1
    assert sent == 51


def test_all_long_lived_streams_may_be_cancelled_at_once() -> None:
    bench = Bench(Limits(resets_burst=50))
    streams = range(1, 401, 2)
    for stream_id in streams:
        bench.send(bench.peer.headers(stream_id, OPEN))
    bench.clock.now += 2
    bench.send(b"".join(f.reset_frame(stream_id, ErrorCode.CANCEL) for stream_id in streams))
    assert not bench.connection.failed
    assert not bench.connection.streams


def test_completed_requests_refill_the_reset_budget() -> None:
    """A client may cancel every second request."""
    bench = Bench(Limits(resets_burst=50))
    for number in range(200):
        cancelled = 4 * number + 1
        bench.send(bench.peer.headers(cancelled, OPEN) + f.reset_frame(cancelled, ErrorCode.CANCEL))
        bench.send(bench.peer.request(cancelled + 2))
    assert not bench.connection.failed


def test_responses_and_time_refill_the_control_frame_budget() -> None:
    """A normal client sends a WINDOW_UPDATE for each response, for years."""
    bench = Bench(Limits(control_frames_burst=20, control_frames_per_s=10))
    for number in range(200):
        bench.send(bench.peer.request(2 * number + 1) + f.window_update_frame(0, 7) * 2)
    for _ in range(50):
        bench.clock.now += 1
        bench.send(f.window_update_frame(0, 1) * 10)
    assert not bench.connection.failed


def test_third_early_ping_ends_the_connection() -> None:
    """grpc-go: keepalive enforcement, as etcd sets it."""
    bench = Bench()
    bench.send(bench.peer.request(1, path=OPEN))
    ping = f.ping_frame(b"\0" * 8, ack=False)
    bench.send(ping)
    for _ in range(2):
        bench.clock.now += 4.9
        bench.send(ping)
    assert not bench.connection.failed
    bench.clock.now += 4.9
    goaway = bench.send(ping)[-1]
    assert (goaway.code, goaway.payload[8:]) == (ErrorCode.ENHANCE_YOUR_CALM, b"too_many_pings")


def test_pings_at_the_allowed_interval_or_after_responses_are_accepted() -> None:
    """grpc-go: every five seconds while a stream is open, and at any time after the server has sent data."""
    bench = Bench()
    bench.send(bench.peer.request(1, path=OPEN))
    ping = f.ping_frame(b"\0" * 8, ack=False)
    for number in range(20):
        bench.clock.now += 5.0
        bench.send(ping)
        bench.send(bench.peer.request(2 * number + 3) + ping)
    assert not bench.connection.failed


def test_idle_connection_may_not_ping_every_minute() -> None:
    """grpc-go: without open streams, one ping in two hours is allowed."""
    bench = Bench()
    for _ in range(4):
        bench.clock.now += 60
        bench.send(f.ping_frame(b"\0" * 8, ack=False))
    assert bench.connection.failure == "ENHANCE_YOUR_CALM: too_many_pings"


def test_drain_accepts_streams_until_its_ping_is_acknowledged_and_ends_after_the_last() -> None:
    """RFC 9113 6.8."""
    bench = Bench()
    bench.send(bench.peer.request(1, path=OPEN))
    bench.connection.drain()
    goaway, ping = bench.take()
    assert goaway.payload[:4] == b"\x7f\xff\xff\xff"
    bench.send(bench.peer.request(3, path=OPEN))
    last = bench.send(f.ping_frame(ping.payload, ack=True))[0]
    assert (last.payload[:4], last.code) == (b"\0\0\0\x03", ErrorCode.NO_ERROR)
    assert bench.send(bench.peer.request(5)) == []
    for call in bench.member.waiting:
        assert not bench.connection.finished
        call.reply(b"")
    assert bench.connection.finished


@settings(max_examples=150, deadline=None)
@given(
    st.lists(st.tuples(st.integers(0, 10), st.integers(0, 255), st.integers(0, 7), st.binary(max_size=40)), max_size=12)
)
def test_arbitrary_frames_leave_the_connection_working_or_closed(frames: list[tuple[int, int, int, bytes]]) -> None:
    """After any frames the server either serves the next request or has sent GOAWAY."""
    bench = Bench()
    bench.send(bench.peer.headers(1, OPEN) + bench.peer.request(3, path=OPEN))
    for kind, flags, stream_id, payload in frames:
        bench.send(frame(kind, flags, stream_id, payload))
    if bench.connection.failed:
        assert not bench.connection.streams
        return
    if bench.connection.block_open:
        return
    # The frames may have changed the server's dynamic table, so this block uses only the static one.
    block = b"\x83\x86\x44\x10/test.Echo/Unary\x0f\x10\x10application/grpc"
    responses = bench.send(frame(f.HEADERS, f.END_HEADERS, 101, block) + frame(f.DATA, 1, 101, message(b"alive")))
    if bench.connection.peer_window_bytes >= 10 and bench.connection.send_window >= 10:
        assert Frame(f.DATA, 0, 101, message(b"alive")) in responses


@settings(max_examples=100, deadline=None)
@given(st.binary(max_size=300))
def test_arbitrary_bytes_after_the_preface_do_not_crash(data: bytes) -> None:
    """Any bytes leave a working or an ended connection."""
    bench = Bench()
    bench.send(data)
    assert bench.connection.failed or len(bench.connection._buffered) < 16_384 + 9
