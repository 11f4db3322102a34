"""Flow control in both directions, and the limits on the memory that one connection can use."""

from __future__ import annotations

from typing import Any

import pytest

from tests.plugins.frontend.etcd.peer import HELLO, Bench, data_of, message
from tests.plugins.frontend.etcd.peer import settings as settings_frame
from trimaran.api.long_message import PART_BYTES
from trimaran_etcd.h2.connection import Limits
from trimaran_etcd.h2.shared_limits import SharedLimits, SharedUsage
from trimaran_h2 import frames as f
from trimaran_h2.frames import ErrorCode, frame

PREFACE = HELLO[: len(f.PREFACE)]


def small_windows(size: int, **limits: Any) -> Bench:
    return Bench(Limits(**limits), hello=PREFACE + settings_frame(initial_window_size=size))


def short_of_memory(**limits: Any) -> Bench:
    """Its windows are closed. It defers requests above 10,000 unread bytes, not counting the first response."""
    usage = SharedUsage(SharedLimits(unread_bytes_max=2500))
    return Bench(Limits(**limits), hello=PREFACE + settings_frame(initial_window_size=0), usage=usage)


def test_response_longer_than_the_stream_window_waits_for_its_updates() -> None:
    """RFC 9113 6.9.1: never a byte more than the window; 8.1: trailers only after the last byte."""
    bench = small_windows(10)
    sent = bench.send(bench.peer.request(1, b"100", "/test.Echo/Big"))
    assert [frame.kind for frame in sent] == [f.HEADERS, f.DATA]
    received = data_of(sent, 1)
    while len(received) < 105:
        assert len(received) % 10 == 0
        assert sent[-1].flags & f.END_STREAM == 0
        sent = bench.send(f.window_update_frame(1, 10))
        received += data_of(sent, 1)
    assert received == message(b"x" * 100)
    assert bench.status(sent) == (0, "")
    assert (bench.connection.pending_bytes, bench.connection.streams) == (0, {})


def test_long_response_is_joined_only_as_the_client_reads() -> None:
    bench = small_windows(65_535)
    received = data_of(bench.send(bench.peer.request(1, b"3000", "/test.Echo/Long")), 1)
    expected, unjoined = message(bench.member.long_bytes), bench.member.long_message
    while len(received) < len(expected):
        assert bench.connection.pending_bytes == len(expected) - len(received)
        assert unjoined.size >= len(expected) - len(received) - PART_BYTES - 2000
        sent = bench.send(f.window_update_frame(1, 50_001) + f.window_update_frame(0, 50_001))
        received += data_of(sent, 1)
    assert received == expected
    assert bench.status(sent) == (0, "")
    assert (bench.connection.pending_bytes, bench.connection.streams) == (0, {})


def test_cancelled_long_response_is_no_longer_counted() -> None:
    bench = small_windows(10)
    bench.send(bench.peer.request(1, b"3000", "/test.Echo/Long"))
    assert bench.connection.pending_bytes > 3_000_000
    bench.send(f.reset_frame(1, ErrorCode.CANCEL))
    assert (bench.connection.pending_bytes, bench.connection.streams) == (0, {})


def test_connection_window_is_shared_round_robin() -> None:
    """RFC 9113 5.2: two large responses are sent in turns, a few frames each."""
    bench = Bench(hello=PREFACE + settings_frame(initial_window_size=2**31 - 1))
    first = bench.send(bench.peer.request(1, b"300000", "/test.Echo/Big"))
    first += bench.send(bench.peer.request(3, b"300000", "/test.Echo/Big"))
    assert sum(len(frame.payload) for frame in first if frame.kind == f.DATA) == 65_535
    more = bench.send(f.window_update_frame(0, 16 * 16_384))
    assert [(frame.stream_id, len(frame.payload)) for frame in more] == ([(1, 16_384)] * 4 + [(3, 16_384)] * 4) * 2


def test_shrunk_windows_may_go_negative_and_recover() -> None:
    """RFC 9113 6.9.2."""
    bench = small_windows(50)
    received = data_of(bench.send(bench.peer.request(1, b"100", "/test.Echo/Big")), 1)
    assert len(received) == 50
    assert data_of(bench.send(settings_frame(initial_window_size=0)), 1) == b""
    assert data_of(bench.send(f.window_update_frame(1, 50)), 1) == b""
    received += data_of(bench.send(f.window_update_frame(1, 1)), 1)
    assert len(received) == 51
    received += data_of(bench.send(settings_frame(initial_window_size=1000)), 1)
    assert received == message(b"x" * 100)


def test_zero_window_blocks_one_stream_and_no_other() -> None:
    bench = small_windows(0)
    bench.send(bench.peer.request(1, b"a") + bench.peer.request(3, b"b"))
    assert data_of(bench.send(f.window_update_frame(3, 100)), 3) == message(b"b")
    assert list(bench.connection.streams) == [1]


def test_upload_is_credited_on_the_stream_and_on_the_connection() -> None:
    """RFC 9113 6.9: a message much larger than the window arrives complete."""
    bench = Bench(Limits(stream_window_bytes=1000, connection_window_bytes=100_000))
    body = message(b"z" * 500_000)
    stream_room, connection_room = 1000, 100_000
    bench.send(bench.peer.headers(1))
    at = 0
    responses = []
    while at < len(body):
        size = min(stream_room, connection_room, 16_384, len(body) - at)
        assert size > 0, "the server gave no credit"
        at += size
        stream_room -= size
        connection_room -= size
        responses = bench.send(frame(f.DATA, f.END_STREAM if at == len(body) else 0, 1, body[at - size : at]))
        for response in responses:
            if response.kind == f.WINDOW_UPDATE and response.stream_id == 1:
                stream_room += int.from_bytes(response.payload, "big")
            elif response.kind == f.WINDOW_UPDATE:
                connection_room += int.from_bytes(response.payload, "big")
    assert stream_room <= 1000
    assert connection_room <= 100_000
    responses += bench.send(f.window_update_frame(0, 2**30) + f.window_update_frame(1, 2**30))
    assert data_of(responses, 1) == body
    assert bench.connection.held_bytes == 0


def test_upload_beyond_the_stream_window_is_a_stream_error() -> None:
    """RFC 9113 6.9.1."""
    bench = Bench(Limits(stream_window_bytes=100))
    bench.send(bench.peer.headers(1))
    reset = bench.send(frame(f.DATA, 0, 1, b"x" * 101))[0]
    assert (reset.kind, reset.code) == (f.RST_STREAM, ErrorCode.FLOW_CONTROL_ERROR)


def test_upload_beyond_the_connection_window_is_a_connection_error() -> None:
    """RFC 9113 6.9.1."""
    bench = Bench(Limits(connection_window_bytes=70_000, stream_window_bytes=2**20))
    bench.send(bench.peer.headers(1))
    bench.connection._uncredited_bytes = 69_999
    assert bench.send(frame(f.DATA, 0, 1, b"xx"))[-1].code == ErrorCode.FLOW_CONTROL_ERROR


def test_padding_counts_against_the_windows() -> None:
    """RFC 9113 6.1."""
    bench = Bench(Limits(stream_window_bytes=100))
    bench.send(bench.peer.headers(1))
    padded = frame(f.DATA, f.PADDED, 1, b"\x63" + b"\0" * 99)
    assert [response.kind for response in bench.send(padded)] == [f.WINDOW_UPDATE]


def test_many_incomplete_messages_get_credit_one_at_a_time() -> None:
    """Above the soft limit only the oldest incomplete message gets more window, so that all can finish in turn."""
    bench = Bench(Limits(stream_window_bytes=1000, held_soft_bytes=1500))
    for stream_id in (1, 3, 5):
        bench.send(bench.peer.headers(stream_id))
    half = message(b"m" * 1195)[:600]
    credited = [
        response.stream_id
        for stream_id in (1, 3, 5)
        for response in bench.send(frame(f.DATA, 0, stream_id, half))
        if response.kind == f.WINDOW_UPDATE
    ]
    assert credited == [1, 3]
    assert [response.kind for response in bench.send(frame(f.DATA, f.END_STREAM, 1, b"m" * 600))][:1] == [
        f.WINDOW_UPDATE
    ]
    assert not bench.connection._starved
    assert bench.status(bench.send(frame(f.DATA, f.END_STREAM, 5, b"m" * 600))) == (0, "")


def test_incomplete_messages_past_the_hard_limit_fail() -> None:
    bench = Bench(Limits(held_soft_bytes=500, held_hard_bytes=1000))
    bench.send(bench.peer.headers(1) + bench.peer.headers(3))
    bench.send(frame(f.DATA, 0, 1, message(b"m" * 5000)[:900]))
    responses = bench.send(frame(f.DATA, 0, 3, message(b"m" * 5000)[:200]))
    assert bench.status(responses)[0] == 8
    assert bench.connection.held_bytes == 900


def test_requests_are_deferred_while_too_many_responses_are_pending() -> None:
    """For a client that sends requests and never opens its windows, the server keeps only a limited amount."""
    bench = short_of_memory()
    for number in range(100):
        bench.send(bench.peer.request(2 * number + 1, b"4000", "/test.Echo/Big"))
    assert bench.connection.pending_bytes == 4 * 4005
    for number in range(100):
        responses = bench.send(f.window_update_frame(2 * number + 1, 5000) + f.window_update_frame(0, 5000))
        assert data_of(responses, 2 * number + 1) == message(b"x" * 4000)
        assert bench.connection.pending_bytes <= 10_000 + 2 * 4005
    assert not bench.connection.streams


def test_deferred_requests_start_when_the_others_are_reset() -> None:
    bench = short_of_memory()
    for stream_id in (1, 3):
        bench.send(bench.peer.request(stream_id, b"11000", "/test.Echo/Big"))
    bench.send(bench.peer.request(5, b"1", "/test.Echo/Later"))
    assert bench.member.waiting == []
    bench.send(f.reset_frame(1, ErrorCode.CANCEL))
    assert len(bench.member.waiting) == 1


def test_long_responses_are_built_one_at_a_time_as_the_socket_drains() -> None:
    """If one packet has many requests, their responses are not all built together: most would only fill the memory."""
    bench = Bench(Limits(out_bytes_max=50_000), hello=PREFACE + settings_frame(initial_window_size=2**31 - 1))
    bench.send(f.window_update_frame(0, 2**30))
    streams = range(1, 21, 2)
    requests = b"".join(bench.peer.request(stream_id, b"40000", "/test.Echo/Big") for stream_id in streams)
    bench.connection.receive(requests, bench.clock.now)
    responses = bench.peer.frames(b"")
    while bench.connection.out:
        assert bench.connection.out_bytes + bench.connection.pending_bytes < 3 * 40_000
        responses += bench.take_once()
        bench.connection.pump()
    for stream_id in streams:
        assert data_of(responses, stream_id) == message(b"x" * 40_000)


def test_deferred_requests_are_bounded() -> None:
    bench = short_of_memory(deferred_requests_max=2)
    responses = []
    for stream_id in (1, 3, 5, 7, 9):
        responses += bench.send(bench.peer.request(stream_id, b"11000", "/test.Echo/Big"))
    refused = [response for response in responses if response.kind == f.RST_STREAM]
    assert [(reset.stream_id, reset.code) for reset in refused] == [(9, ErrorCode.REFUSED_STREAM)]


def test_output_for_the_socket_is_bounded_whatever_the_windows_allow() -> None:
    """A client may open windows of 2 GiB and then not read."""
    bench = Bench(Limits(out_bytes_max=50_000), hello=PREFACE + settings_frame(initial_window_size=2**31 - 1))
    bench.send(f.window_update_frame(0, 2**30))
    bench.connection.receive(bench.peer.request(1, b"1000000", "/test.Echo/Big"), bench.clock.now)
    assert bench.connection.out_bytes < 50_000 + 16_384 + 100
    received = data_of(bench.take_once(), 1)
    received += data_of(bench.take(), 1)
    bench.connection.pump()
    received += data_of(bench.take(), 1)
    assert received == message(b"x" * 1_000_000)


def test_streaming_sender_is_paused_and_resumed() -> None:
    """`send` returns False above the high-water mark; `on_writable` is called once below the low one."""
    bench = small_windows(1000, outbox_high_bytes=5000, outbox_low_bytes=1000)
    bench.send(bench.peer.request(1, path="/test.Echo/Open"))
    call = bench.member.waiting[0]
    woken: list[int] = []
    call.on_writable = lambda: woken.append(bench.connection.pending_bytes)
    sends = 0
    while call.send(b"e" * 495):
        sends += 1
    assert sends == 12  # two fit into the window, ten into the outbox
    bench.take()
    bench.send(f.window_update_frame(1, 4000))
    assert woken == []
    bench.send(f.window_update_frame(1, 1000))
    assert woken == [500]
    bench.send(f.window_update_frame(1, 1000))
    assert woken == [500]


def test_sender_that_writes_when_resumed_keeps_order() -> None:
    """`on_writable` may call `send` directly, while `pump` is running."""
    bench = small_windows(100, outbox_high_bytes=200, outbox_low_bytes=100)
    bench.send(bench.peer.request(1, path="/test.Echo/Open"))
    call = bench.member.waiting[0]
    left = [b"%05d" % number for number in range(500)]

    def run_slice() -> None:
        while left and call.send(left.pop(0)):
            pass
        if not left:
            call.finish()

    call.on_writable = run_slice
    run_slice()
    received = data_of(bench.take(), 1)
    while bench.connection.streams:
        received += data_of(bench.send(f.window_update_frame(1, 77) + f.window_update_frame(0, 77)), 1)
    assert received == b"".join(message(b"%05d" % number) for number in range(500))


@pytest.mark.parametrize("end", ["reset", "fail"])
def test_closed_stream_releases_its_pending_output(end: str) -> None:
    bench = small_windows(0)
    bench.send(bench.peer.request(1, path="/test.Echo/Open"))
    bench.member.waiting[0].send(b"x" * 1000)
    if end == "reset":
        bench.send(f.reset_frame(1, ErrorCode.CANCEL))
    else:
        bench.connection.fail(ErrorCode.PROTOCOL_ERROR, "test")
    connection = bench.connection
    assert (connection.pending_bytes, connection.ready, connection.streams) == (0, {}, {})
    assert bench.member.waiting[0].cancelled
