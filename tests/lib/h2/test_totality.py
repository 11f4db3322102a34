"""Any bytes lead to a valid state or a documented error, and to the same one however the input is split."""

from __future__ import annotations

from typing import Any

from hypothesis import example, given, settings
from hypothesis import strategies as st

from tests.lib.h2.bench import EMPTY_SETTINGS, OK, TRAILERS, Bench, RecordingStream, goaway
from tests.plugins.frontend.etcd.peer import settings as settings_frame
from trimaran_h2 import frames as f
from trimaran_h2.client import ClientLimits
from trimaran_h2.frames import ErrorCode, frame

LIMITS = ClientLimits(
    stream_window_bytes=4096, connection_window_bytes=70_000, control_frames_burst=50, control_frames_per_s=1.0
)
IDS = st.sampled_from([0, 1, 1, 3, 3, 5, 7, 2, 9])
SMALL = st.binary(max_size=40)
FLAGS = st.sampled_from([0, 1, 4, 5, 8, 9, 12, 13, 0x20, 0x24, 0x2D, 255])

FRAMES = st.one_of(
    st.builds(frame, st.integers(0, 11), FLAGS, IDS, SMALL),
    st.builds(lambda id, end: ("headers", id, OK, end), IDS, st.booleans()),
    st.builds(lambda id: ("headers", id, TRAILERS, True), IDS),
    st.builds(lambda id, data, end: frame(f.DATA, int(end), id, data), IDS, st.binary(max_size=3000), st.booleans()),
    st.builds(f.window_update_frame, IDS, st.integers(0, 2**31 - 1)),
    st.builds(f.reset_frame, IDS, st.sampled_from(ErrorCode)),
    st.builds(goaway, st.integers(0, 9)),
    st.builds(lambda value: settings_frame(initial_window_size=value), st.integers(0, 100_000)),
    st.builds(lambda value: settings_frame(max_concurrent_streams=value), st.integers(0, 6)),
    st.builds(lambda value: settings_frame(header_table_size=value), st.integers(0, 8192)),
)
SCRIPTS = st.lists(FRAMES, max_size=25)


def script_bytes(bench: Bench, script: list[Any]) -> bytes:
    pieces = [each if isinstance(each, bytes) else bench.headers(each[1], each[2], end=each[3]) for each in script]
    return EMPTY_SETTINGS + b"".join(pieces)


def fresh() -> tuple[Bench, list[RecordingStream]]:
    bench = Bench(LIMITS, greet=False)
    streams = [
        bench.open(bytes(50)),
        bench.open(bytes(9000)),
        bench.open(bytes(5), end=False),
        bench.open(bytes(70_000)),
    ]
    return bench, streams


def state(bench: Bench, streams: list[RecordingStream]) -> list[Any]:
    """Everything visible from outside. Data is delivered per frame, so splitting the input must not change it."""
    client = bench.client
    seen: list[Any] = [client.failed, client.failure, client.accepting, sorted(client.streams), client.send_window]
    seen += [(each.events, each.send_window, each.outbox_bytes, each.local_closed) for each in streams]
    return seen


def check(bench: Bench, streams: list[RecordingStream]) -> None:
    client = bench.client
    open_ids = set(client.streams)
    for stream in streams:
        assert stream.ends <= 1
        assert (stream.id in open_ids) <= (stream.ends == 0)
        assert stream.ends == 1 or stream.id in open_ids or stream in client._waiting
        assert stream.outbox_bytes == sum(map(len, stream.outbox or ()))
        assert stream.taken_bytes <= LIMITS.stream_window_bytes or client.failed
    assert set(client.ready) <= open_ids
    assert client.send_window <= f.WINDOW_BYTES_MAX
    if client.failed:
        assert not open_ids
        assert not client._waiting
        assert all(stream.ends == 1 for stream in streams)
    bench.said()  # complete frames only


@settings(deadline=None, max_examples=300)
@given(SCRIPTS)
@example([f.window_update_frame(0, f.WINDOW_BYTES_MAX)])
def test_arbitrary_frames_leave_a_known_state(script: list[Any]) -> None:
    bench, streams = fresh()
    bench.say(script_bytes(bench, script))
    check(bench, streams)
    late = bench.open(b"late")
    bench.client.lose("gone", bench.client.written)
    assert all(stream.ends == 1 for stream in (*streams, late))


@settings(deadline=None, max_examples=300)
@given(st.binary(max_size=300), st.booleans())
def test_arbitrary_bytes_leave_a_known_state(data: bytes, greeted: bool) -> None:
    bench, streams = fresh()
    bench.say(EMPTY_SETTINGS + data if greeted else data)
    check(bench, streams)


@settings(deadline=None, max_examples=300)
@given(SCRIPTS, st.data())
def test_the_result_does_not_depend_on_how_the_input_is_split(script: list[Any], source: st.DataObject) -> None:
    whole, streams = fresh()
    data = script_bytes(whole, script)
    whole.say(data)
    pieces, others = fresh()
    cuts = sorted(source.draw(st.lists(st.integers(0, len(data)), max_size=12)))
    for start, stop in zip([0, *cuts], [*cuts, len(data)], strict=True):
        pieces.say(data[start:stop])
    assert state(pieces, others) == state(whole, streams)
    assert pieces.client.take_output() == whole.client.take_output()
