"""The rules of RFC 9113 for both clients and servers: each violation and its result. An id begins with its section.

Rules for one side alone are in test_rules.py, here (client) and in tests/plugins/frontend/etcd (server).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import pytest

from tests.lib.h2.bench import EMPTY_SETTINGS, Bench
from tests.plugins.frontend.etcd.peer import Bench as ServerBench
from tests.plugins.frontend.etcd.peer import settings
from trimaran_etcd.h2.connection import Limits
from trimaran_h2 import frames as f
from trimaran_h2.client import ClientLimits
from trimaran_h2.connection import BaseConnection
from trimaran_h2.frames import ErrorCode, frame

#: A connection with stream 1 open, and a function that sends bytes to it from the peer and returns its response.
Side = tuple[BaseConnection[Any, Any], Callable[[bytes], Sequence[Any]]]


def client(**limits: Any) -> Side:
    bench = Bench(ClientLimits(**limits))
    bench.open(b"request")
    bench.said()

    def say(data: bytes) -> Sequence[Any]:
        bench.say(data)
        return bench.said()

    return bench.client, say


def server(**limits: Any) -> Side:
    bench = ServerBench(Limits(**limits))
    bench.send(bench.peer.headers(1, "/test.Echo/Later"))
    return bench.connection, bench.send


both_sides = pytest.mark.parametrize("side", [client, server])

PROTOCOL, SIZE, FLOW = ErrorCode.PROTOCOL_ERROR, ErrorCode.FRAME_SIZE_ERROR, ErrorCode.FLOW_CONTROL_ERROR
COMPRESSION, CALM = ErrorCode.COMPRESSION_ERROR, ErrorCode.ENHANCE_YOUR_CALM
RESET, PING = f.reset_frame(1, ErrorCode.CANCEL), f.ping_frame(bytes(8), ack=False)
OK = b"\x88"  # an index of the static table: this block is always valid
BEGUN = frame(f.HEADERS, 0, 1, OK)

CONNECTION_ERRORS: dict[str, tuple[bytes, ErrorCode]] = {
    "4.2 DATA longer than announced": (frame(f.DATA, 0, 1, bytes(16_385)), SIZE),
    "4.2 HEADERS longer than announced": (frame(f.HEADERS, 4, 1, bytes(16_385)), SIZE),
    "4.2 SETTINGS longer than announced": (frame(f.SETTINGS, 0, 0, bytes(16_386)), SIZE),
    "4.2 a frame of an unknown type, longer than announced": (frame(0x40, 0, 0, bytes(16_385)), SIZE),
    "4.3 a block that does not decode": (frame(f.HEADERS, 4, 1, b"\xff\xff"), COMPRESSION),
    "4.3 index 0": (frame(f.HEADERS, 4, 1, b"\x80"), COMPRESSION),
    "4.3 index past the table": (frame(f.HEADERS, 4, 1, b"\xff\x60"), COMPRESSION),
    "4.3 table size after a field": (frame(f.HEADERS, 4, 1, b"\x83\x20"), COMPRESSION),
    "4.3.1 table larger than agreed": (frame(f.HEADERS, 4, 1, b"\x3f\xe2\x1f"), COMPRESSION),
    "5.1 idle: DATA": (frame(f.DATA, 0, 3, b"x"), PROTOCOL),
    "5.1 idle: RST_STREAM": (f.reset_frame(3, ErrorCode.CANCEL), PROTOCOL),
    "5.1 idle: WINDOW_UPDATE": (f.window_update_frame(3, 1), PROTOCOL),
    "5.1 idle: DATA on a server's stream": (frame(f.DATA, 0, 2, b"x"), PROTOCOL),
    "5.1 idle: RST_STREAM on a server's stream": (f.reset_frame(2, ErrorCode.CANCEL), PROTOCOL),
    "5.1 idle: WINDOW_UPDATE on a server's stream": (f.window_update_frame(2, 1), PROTOCOL),
    "5.1.1 HEADERS on a server's stream": (frame(f.HEADERS, 4, 2, OK), PROTOCOL),
    "5.1.1 HEADERS begun on a server's stream": (frame(f.HEADERS, 0, 2, OK), PROTOCOL),
    "6.1 DATA on stream 0": (frame(f.DATA, 0, 0, b"x"), PROTOCOL),
    "6.1 padding as long as the frame": (frame(f.DATA, f.PADDED, 1, b"\x03xx"), PROTOCOL),
    "6.1 padded and empty": (frame(f.DATA, f.PADDED, 1), PROTOCOL),
    "6.2 HEADERS on stream 0": (frame(f.HEADERS, 4, 0, OK), PROTOCOL),
    "6.2 HEADERS begun on stream 0": (frame(f.HEADERS, 0, 0, OK), PROTOCOL),
    "6.2 padding as long as the frame": (frame(f.HEADERS, 4 | f.PADDED, 1, b"\x05x"), PROTOCOL),
    "6.2 padding of the whole frame": (frame(f.HEADERS, 4 | f.PADDED, 1, b"\x01"), PROTOCOL),
    "6.2 padded and empty": (frame(f.HEADERS, 4 | f.PADDED, 1), PROTOCOL),
    "6.2 priority cut off": (frame(f.HEADERS, 4 | f.PRIORITY_FLAG, 1, bytes(2)), SIZE),
    "6.2 padding that leaves no room for the priority": (frame(f.HEADERS, 0x2C, 1, b"\x03" + bytes(5)), SIZE),
    "6.3 PRIORITY on stream 0": (frame(f.PRIORITY, 0, 0, bytes(5)), PROTOCOL),
    "6.3 PRIORITY of another length, of no stream": (frame(f.PRIORITY, 0, 3, bytes(4)), SIZE),
    "6.4 RST_STREAM on stream 0": (frame(f.RST_STREAM, 0, 0, bytes(4)), PROTOCOL),
    "6.4 length": (frame(f.RST_STREAM, 0, 1, bytes(1)), SIZE),
    "6.5 SETTINGS on a stream": (frame(f.SETTINGS, 0, 1), PROTOCOL),
    "6.5 length": (frame(f.SETTINGS, 0, 0, bytes(5)), SIZE),
    "6.5 acknowledgement with a payload": (frame(f.SETTINGS, f.ACK, 0, bytes(6)), SIZE),
    "6.5.2 ENABLE_PUSH": (settings(enable_push=2), PROTOCOL),
    "6.5.2 a window of 2^31": (settings(initial_window_size=2**31), FLOW),
    "6.5.2 a window of 2^32-1": (settings(initial_window_size=2**32 - 1), FLOW),
    "6.5.2 a frame size of 0": (settings(max_frame_size=0), PROTOCOL),
    "6.5.2 a frame size that is too small": (settings(max_frame_size=16_383), PROTOCOL),
    "6.5.2 a frame size that is too large": (settings(max_frame_size=2**24), PROTOCOL),
    "6.6 PUSH_PROMISE": (frame(f.PUSH_PROMISE, 4, 1, b"\0\0\0\x02" + OK), PROTOCOL),
    "6.7 PING on a stream": (frame(f.PING, 0, 1, bytes(8)), PROTOCOL),
    "6.7 a ping of seven bytes": (frame(f.PING, 0, 0, bytes(7)), SIZE),
    "6.7 a ping of nine bytes": (frame(f.PING, 0, 0, bytes(9)), SIZE),
    "6.7 an answered ping of seven bytes": (frame(f.PING, f.ACK, 0, bytes(7)), SIZE),
    "6.8 GOAWAY on a stream": (frame(f.GOAWAY, 0, 1, bytes(8)), PROTOCOL),
    "6.8 length": (frame(f.GOAWAY, 0, 0, bytes(7)), SIZE),
    "6.9 a window update of 0": (f.window_update_frame(0, 0), PROTOCOL),
    "6.9 a window update of three bytes": (frame(f.WINDOW_UPDATE, 0, 0, bytes(3)), SIZE),
    "6.9 a window update of five bytes": (frame(f.WINDOW_UPDATE, 0, 0, bytes(5)), SIZE),
    "6.9 a stream's window update of three bytes": (frame(f.WINDOW_UPDATE, 0, 1, bytes(3)), SIZE),
    "6.9.1 overflow": (f.window_update_frame(0, 2**31 - 1), FLOW),
    "6.9.1 overflow by several updates": (f.window_update_frame(0, 2**30) * 2, FLOW),
    "6.9.2 overflow by SETTINGS": (f.window_update_frame(1, 2**30) + settings(initial_window_size=2**31 - 1), FLOW),
    "6.10 CONTINUATION without HEADERS": (frame(f.CONTINUATION, 4, 1, OK), PROTOCOL),
    "6.10 CONTINUATION on stream 0": (frame(f.CONTINUATION, 4, 0, OK), PROTOCOL),
    "6.10 CONTINUATION after a reset": (RESET + frame(f.CONTINUATION, 4, 1, OK), PROTOCOL),
    "6.10 CONTINUATION after DATA": (frame(f.DATA, 0, 1, b"x") + frame(f.CONTINUATION, 4, 1, OK), PROTOCOL),
    "10.5 too many CONTINUATIONs": (BEGUN + frame(f.CONTINUATION, 0, 1) * 40, CALM),
    "10.5.1 a header block that is too large": (BEGUN + frame(f.CONTINUATION, 0, 1, OK * 16_384) * 16, CALM),
}

#: Frames that are forbidden between the frames of a header block (4.3, 6.10).
BETWEEN: dict[str, bytes] = {
    "PRIORITY": frame(f.PRIORITY, 0, 1, bytes(5)),
    "DATA": frame(f.DATA, 0, 1, b"x"),
    "SETTINGS": EMPTY_SETTINGS,
    "WINDOW_UPDATE": f.window_update_frame(0, 1),
    "RST_STREAM": RESET,
    "PING": PING,
    "an unknown frame": frame(0x16, 0, 1, bytes(8)),
    "HEADERS again": BEGUN,
    "HEADERS of another stream": frame(f.HEADERS, 4, 3, OK),
    "CONTINUATION of another stream": frame(f.CONTINUATION, 4, 3, OK),
    "CONTINUATION on stream 0": frame(f.CONTINUATION, 0, 0, OK),
}
CONNECTION_ERRORS |= {f"6.10 {name} within a block": (BEGUN + said, PROTOCOL) for name, said in BETWEEN.items()}

STREAM_ERRORS: dict[str, tuple[bytes, ErrorCode]] = {
    "6.3 PRIORITY of another length": (frame(f.PRIORITY, 0, 1, bytes(4)), SIZE),
    "6.9 a window update of 0": (f.window_update_frame(1, 0), PROTOCOL),
    "6.9.1 overflow": (f.window_update_frame(1, 2**31 - 1), FLOW),
    "6.9.1 overflow by several updates": (f.window_update_frame(1, 2**30) * 2, FLOW),
}


@both_sides
@pytest.mark.parametrize("name", CONNECTION_ERRORS)
def test_a_violation_ends_the_connection_with_its_code(side: Callable[..., Side], name: str) -> None:
    """RFC 9113 5.4.1: GOAWAY, and nothing is read after it."""
    reported, code = CONNECTION_ERRORS[name]
    connection, say = side()
    assert [each.code for each in say(reported) if each.kind == f.GOAWAY] == [code]
    assert connection.failed
    assert not connection.streams
    assert say(EMPTY_SETTINGS) == []


@both_sides
@pytest.mark.parametrize("name", STREAM_ERRORS)
def test_a_violation_ends_only_the_stream(side: Callable[..., Side], name: str) -> None:
    """RFC 9113 5.4.2: RST_STREAM, and the connection stays open."""
    reported, code = STREAM_ERRORS[name]
    connection, say = side()
    assert [(each.kind, each.stream_id, each.code) for each in say(reported)] == [(f.RST_STREAM, 1, code)]
    assert not connection.streams
    assert [(each.kind, each.flags) for each in say(EMPTY_SETTINGS)] == [(f.SETTINGS, f.ACK)]


FLOODS: dict[str, bytes] = {
    "SETTINGS": EMPTY_SETTINGS,
    "answered pings": f.ping_frame(bytes(8), ack=True),
    "WINDOW_UPDATE": f.window_update_frame(0, 1),
    "PRIORITY": frame(f.PRIORITY, 0, 1, bytes(5)),
    "empty DATA": frame(f.DATA, 0, 1),
    "DATA of padding alone": frame(f.DATA, f.PADDED, 1, b"\0"),
    "unknown frames": frame(0x77, 0, 0),
    "RST_STREAM": RESET,
    "GOAWAY": f.goaway_frame(0, ErrorCode.NO_ERROR),
}


@both_sides
@pytest.mark.parametrize("name", FLOODS)
def test_a_flood_of_control_frames_ends_the_connection(side: Callable[..., Side], name: str) -> None:
    """CVE-2019-9512, -9513, -9515, -9518 and similar ones."""
    connection, say = side(control_frames_burst=100)
    say(FLOODS[name] * 99)
    assert not connection.failed
    say(FLOODS[name] * 3)
    assert connection.failure == "ENHANCE_YOUR_CALM: too many control frames"
