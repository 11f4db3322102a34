"""How streams and connections end, and for which requests it is certain that the server did not handle them."""

from __future__ import annotations

import pytest

from tests.lib.h2.bench import OK, TRAILERS, Bench, RecordingStream, UnaryStream, goaway
from tests.plugins.frontend.etcd.peer import settings
from trimaran_h2 import frames as f
from trimaran_h2.frames import ErrorCode

EVERYTHING = 2**63


def test_goaway_ends_the_streams_above_it_as_unprocessed_and_leaves_the_others() -> None:
    """RFC 9113 6.8."""
    bench = Bench()
    first, second = bench.open(b"request"), bench.open(b"request")
    bench.say(goaway(1, ErrorCode.ENHANCE_YOUR_CALM, b"too_many_pings"))
    assert second.lost.unprocessed
    assert "ENHANCE_YOUR_CALM: too_many_pings" in second.lost.text
    assert first.events == []
    assert not bench.client.accepting
    assert not bench.client.finished
    bench.say(bench.response(1))
    assert first.events[-1] == ("trailers", TRAILERS)
    assert bench.client.finished


def test_nothing_is_opened_after_goaway() -> None:
    bench = Bench()
    bench.say(settings(max_concurrent_streams=1))
    first, waiting = bench.open(b"request"), bench.open(b"request")
    bench.say(goaway(2**31 - 1))
    assert waiting.lost.unprocessed
    bench.said()
    late = bench.open(b"request")
    assert late.lost.unprocessed
    assert bench.client.out == []
    assert first.events == []


def test_a_graceful_goaway_is_followed_by_one_with_the_last_stream() -> None:
    """RFC 9113 6.8."""
    bench = Bench()
    first, second = bench.open(b"request"), bench.open(b"request")
    bench.say(goaway(2**31 - 1) + goaway(1))
    assert second.lost.unprocessed
    assert first.events == []


@pytest.mark.parametrize("code", [*ErrorCode, 4711])
def test_a_reset_reports_its_code_and_only_refused_stream_is_unprocessed(code: int) -> None:
    """RFC 9113 8.7."""
    bench = Bench()
    stream = bench.open(b"request")
    bench.say(f.frame(f.RST_STREAM, 0, 1, f.U32.pack(code)))
    assert stream.lost.reset_code == code
    assert stream.lost.unprocessed == (code == ErrorCode.REFUSED_STREAM)
    assert (ErrorCode(code).name if code != 4711 else "4711") in stream.lost.text


def test_a_lost_transport_leaves_sent_requests_unknown_and_unsent_ones_unprocessed() -> None:
    bench = Bench()
    taken = bench.open(b"request")
    bench.said()
    sent = bench.client.written
    not_taken = bench.open(b"request")
    bench.client.lose("connection reset", sent)
    assert not taken.lost.unprocessed
    assert not_taken.lost.unprocessed
    assert taken.lost.text == "connection reset"
    assert bench.client.finished


def test_a_unary_request_is_unprocessed_until_it_is_fully_sent() -> None:
    bench = Bench()
    bench.say(settings(initial_window_size=4))
    cut, streaming = bench.open(b"request", stream=UnaryStream()), bench.open(b"request", stream=RecordingStream())
    whole = bench.open(b"req", stream=UnaryStream())
    bench.client.lose("connection reset", EVERYTHING)
    assert cut.lost.unprocessed
    assert not streaming.lost.unprocessed
    assert not whole.lost.unprocessed


def test_a_partially_sent_request_is_unprocessed() -> None:
    bench = Bench()
    bench.said()
    before = bench.client.written
    whole, streaming = bench.open(b"request", stream=UnaryStream()), bench.open(b"request")
    bench.client.lose("connection reset", before + 5)
    assert whole.lost.unprocessed
    assert streaming.lost.unprocessed


def test_closing_sends_goaway_and_loses_the_streams() -> None:
    bench = Bench()
    stream = bench.open(b"request")
    bench.said()
    bench.client.close("closed by its owner")
    assert [(frame.kind, frame.code) for frame in bench.said()] == [(f.GOAWAY, ErrorCode.NO_ERROR)]
    assert stream.lost.text == "closed by its owner"
    bench.client.close("again")
    assert bench.client.out == []


def test_a_retired_connection_opens_nothing_and_ends_with_its_last_stream() -> None:
    bench = Bench()
    bench.say(settings(max_concurrent_streams=1))
    stream, waiting = bench.open(b"request"), bench.open(b"request")
    bench.client.retire("no more")
    assert waiting.lost.unprocessed
    assert not bench.client.finished
    bench.say(bench.response(1))
    assert stream.events[-1] == ("trailers", TRAILERS)
    assert bench.client.finished


def test_stream_ids_can_be_exhausted() -> None:
    """RFC 9113 5.1.1: after the last id, the client needs a new connection."""
    bench = Bench()
    bench.client._newest_id = f.STREAM_ID_MAX - 4
    bench.open(b"request")
    assert bench.client.accepting
    last = bench.open(b"request", end=False)
    assert last.id == f.STREAM_ID_MAX
    assert not bench.client.accepting
    late = bench.open(b"request")
    assert late.lost.unprocessed
    bench.say(bench.response(f.STREAM_ID_MAX - 2) + bench.response(f.STREAM_ID_MAX))
    assert last.events[-1] == ("trailers", TRAILERS)
    assert bench.client.finished


def test_the_response_may_end_with_its_headers_or_its_data() -> None:
    bench = Bench()
    first, second = bench.open(b"request"), bench.open(b"request")
    bench.say(bench.headers(1, end=True) + bench.headers(3) + f.frame(f.DATA, f.END_STREAM, 3, b"x"))
    assert first.events == [("headers", OK, True)]
    assert second.events == [("headers", OK, False), ("data", b"x", True)]
    assert not bench.client.busy


def test_a_handler_that_cancels_gets_no_more_callbacks() -> None:
    bench = Bench()

    class CancellingStream(RecordingStream):
        __slots__ = ()

        def on_headers(self, head: object, end: bool) -> None:
            assert self.connection is not None
            self.connection.cancel(self)

    stream = bench.open(b"request", stream=CancellingStream())
    other = bench.open(b"request")
    bench.say(bench.response(1) + bench.response(3))
    assert stream.events == []
    assert other.events[-1] == ("trailers", TRAILERS)
