"""Flow control in both directions, the limit of open streams, and the order of sent frames."""

from __future__ import annotations

from tests.lib.h2.bench import TRAILERS, Bench, RecordingStream
from tests.plugins.frontend.etcd.peer import data_of, settings
from trimaran_h2 import frames as f
from trimaran_h2.client import ClientLimits
from trimaran_h2.frames import ErrorCode, frame

KIB = 1024


def test_a_small_request_is_sent_immediately_with_end_stream() -> None:
    bench = Bench()
    bench.open(b"request")
    headers, data = bench.said()
    assert (headers.kind, headers.flags, headers.stream_id) == (f.HEADERS, f.END_HEADERS, 1)
    assert (data.kind, data.flags, data.payload) == (f.DATA, f.END_STREAM, b"request")


def test_a_request_stays_within_its_streams_window() -> None:
    """RFC 9113 6.9.1, 6.9.2."""
    bench = Bench()
    bench.say(settings(initial_window_size=10))
    body = bytes(range(25))
    bench.open(body)
    first = bench.said()
    assert data_of(first, 1) == body[:10]
    bench.say(f.window_update_frame(1, 8))
    assert data_of(bench.said(), 1) == body[10:18]
    bench.say(settings(initial_window_size=17))
    (rest,) = [each for each in bench.said() if each.kind == f.DATA]
    assert rest.payload == body[18:]
    assert rest.flags == f.END_STREAM


def test_output_for_a_full_socket_is_queued_in_its_stream() -> None:
    bench = Bench(ClientLimits(out_bytes_max=32 * KIB, outbox_low_bytes=8 * KIB))
    bench.say(f.window_update_frame(0, 10**7) + settings(initial_window_size=10**7))
    bench.said()
    stream = bench.open(end=False)
    stream.queue(bytes(100 * KIB), end=False)
    stream.waiting = True
    assert bench.client.out_bytes < 32 * KIB + f.FRAME_BYTES_DEFAULT + 100
    total = len(data_of(bench.said(), 1))
    while bench.client.ready:
        assert stream.outbox_bytes > 8 * KIB or stream.drained
        bench.client.pump()
        total += len(data_of(bench.said(), 1))
    assert total == 100 * KIB
    assert stream.drained == 1
    stream.queue(b"", end=True)
    assert [(each.kind, each.flags) for each in bench.said()] == [(f.DATA, f.END_STREAM)]


def test_streams_beyond_the_servers_limit_wait_and_are_opened_in_order() -> None:
    """RFC 9113 5.1.2."""
    bench = Bench()
    bench.say(settings(max_concurrent_streams=2))
    bench.said()
    streams = [bench.open(b"%d" % number) for number in range(5)]
    assert [each.stream_id for each in bench.said() if each.kind == f.HEADERS] == [1, 3]
    bench.client.cancel(streams[3])
    bench.say(bench.response(3))
    assert [each.payload for each in bench.said() if each.kind == f.DATA] == [b"2"]
    bench.say(settings(max_concurrent_streams=3))
    assert [each.payload for each in bench.said() if each.kind == f.DATA] == [b"4"]
    assert streams[3].events == []
    assert not streams[3].id


def test_streams_run_sequentially_if_only_one_is_allowed() -> None:
    bench = Bench()
    bench.say(settings(max_concurrent_streams=1))
    bench.said()
    streams = [bench.open(b"x") for _ in range(50)]
    for number in range(50):
        bench.say(bench.response(2 * number + 1))
    assert all(each.events[-1] == ("trailers", TRAILERS) for each in streams)
    assert not bench.client.busy


def test_no_stream_is_opened_until_the_server_allows_one() -> None:
    bench = Bench()
    bench.say(settings(max_concurrent_streams=0))
    bench.said()
    stream = bench.open(end=False)
    stream.queue(b"before it is open", end=True)
    assert bench.client.out == []
    assert bench.client.busy
    bench.say(settings(max_concurrent_streams=1))
    assert data_of(bench.said(), 1) == b"before it is open"


def test_window_credit_is_returned_as_data_is_consumed() -> None:
    """RFC 9113 6.9: after half a window, so that one WINDOW_UPDATE covers many DATA frames."""
    bench = Bench(ClientLimits(stream_window_bytes=64 * KIB))
    stream = RecordingStream(keeps=True)
    bench.open(b"request", stream=stream)
    bench.said()
    bench.say(bench.headers(1) + frame(f.DATA, 0, 1, bytes(16 * KIB)) * 4)
    assert bench.said() == []
    stream.consume(32 * KIB)
    assert bench.said() == []
    stream.consume(1 * KIB)
    (update,) = bench.said()
    assert (update.kind, update.stream_id, update.payload) == (f.WINDOW_UPDATE, 1, f.U32.pack(33 * KIB))
    bench.say(frame(f.DATA, 0, 1, bytes(16 * KIB)) * 2)
    assert not bench.client.failed
    bench.say(frame(f.DATA, 0, 1, bytes(16 * KIB)))
    assert bench.client.failure.startswith(ErrorCode.FLOW_CONTROL_ERROR.name)


def test_the_connection_window_is_replenished_even_if_streams_are_not_read() -> None:
    bench = Bench(ClientLimits(stream_window_bytes=64 * KIB, connection_window_bytes=128 * KIB))
    streams = [bench.open(b"request", stream=RecordingStream(keeps=True)) for _ in range(4)]
    bench.said()
    for stream in streams:
        bench.say(bench.headers(stream.id) + frame(f.DATA, 0, stream.id, bytes(16 * KIB)) * 4)
    updates = [each for each in bench.said() if each.kind == f.WINDOW_UPDATE]
    assert updates
    assert all(each.stream_id == 0 for each in updates)
    assert not bench.client.failed


def test_padding_and_data_for_closed_streams_count_against_the_window() -> None:
    """RFC 9113 6.9, 6.1."""
    bench = Bench(ClientLimits(stream_window_bytes=64 * KIB, connection_window_bytes=64 * KIB))
    gone = bench.open(b"request")
    stream = bench.open(b"request")
    bench.client.cancel(gone)
    bench.said()
    bench.say(bench.headers(1) + frame(f.DATA, 0, 1, bytes(16 * KIB)) * 3)
    (update,) = bench.said()
    assert (update.stream_id, update.payload) == (0, f.U32.pack(48 * KIB))
    padded = frame(f.DATA, f.PADDED, 3, b"\xff" + bytes(1000 + 255))
    bench.say(bench.headers(3) + padded * 30)
    credits = {each.stream_id: 0 for each in bench.said()}
    assert credits == {0: 0, 3: 0}
    assert not bench.client.failed
    assert stream.taken_bytes <= 32 * KIB + len(padded)


def test_a_large_header_block_is_split_into_continuations() -> None:
    """RFC 9113 6.10."""
    bench = Bench()
    bench.open(b"request", metadata=(("large", "v" * 50_000),))
    frames = bench.said()
    assert [each.kind for each in frames[:3]] == [f.HEADERS, f.CONTINUATION, f.CONTINUATION]
    block = b"".join(each.payload for each in frames if each.kind in (f.HEADERS, f.CONTINUATION))
    bench.decoder.max_header_list_size = 2**20
    assert dict(bench.decoder.decode(block, raw=True))[b"large"] == b"v" * 50_000


def test_the_end_of_the_response_stops_an_incomplete_request() -> None:
    """RFC 9113 8.1."""
    bench = Bench()
    stream = bench.open(b"begun", end=False)
    bench.said()
    bench.say(bench.response(1))
    assert [(each.kind, each.code) for each in bench.said()] == [(f.RST_STREAM, ErrorCode.NO_ERROR)]
    assert stream.ends == 1
    assert not bench.client.busy
