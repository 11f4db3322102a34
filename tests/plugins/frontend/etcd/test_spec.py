"""The cases that conformance tests of HTTP/2 check at a server, taken from RFC 9113 and RFC 7541.


Cases for both clients and servers are in tests/lib/h2/test_both_sides.py. An id begins with its section.
There are cases for what is allowed and for what is forbidden.
"""

from __future__ import annotations

from collections.abc import Callable

import pytest

from tests.plugins.frontend.etcd.peer import HELLO, Bench, Frame, Peer, data_of, message
from tests.plugins.frontend.etcd.peer import settings as settings_frame
from trimaran_h2 import frames as f
from trimaran_h2.frames import ConnectionViolation, ErrorCode, frame
from trimaran_h2.headers import Fields, HeaderDecoder, literal

OPEN, CHAT = "/test.Echo/Later", "/test.Echo/Chat"
UNKNOWN = "/test.Echo/Unknown"  # gets its response before the request has ended
RESET = f.reset_frame(1, ErrorCode.CANCEL)
GET = b"\x82"  # an index of the static table: this block is always valid
Make = Callable[[Peer], bytes]


def half_closed(peer: Peer) -> bytes:
    """Stream 1 after the client's END_STREAM, but before its response."""
    return peer.request(1, path=OPEN)


def split(peer: Peer, *between: bytes) -> bytes:
    """A header block in two frames, with other frames between them."""
    block = peer.block()
    return frame(f.HEADERS, 0, 1, block[:5]) + b"".join(between) + frame(f.CONTINUATION, f.END_HEADERS, 1, block[5:])


PROTOCOL, CLOSED, SIZE = ErrorCode.PROTOCOL_ERROR, ErrorCode.STREAM_CLOSED, ErrorCode.FRAME_SIZE_ERROR

CONNECTION_ERRORS: dict[str, tuple[Make, ErrorCode]] = {
    "5.1 closed by its end: HEADERS": (lambda p: p.request(1) + p.headers(1, end=True), CLOSED),
    "5.1 closed by a reset: HEADERS": (lambda p: p.headers(1, OPEN) + RESET + p.headers(1, OPEN), CLOSED),
    "5.1 closed by both, the client's reset the later one: HEADERS": (
        lambda p: p.headers(1, UNKNOWN) + RESET + p.headers(1, UNKNOWN),
        CLOSED,
    ),
    "5.1.1 a number below the last": (lambda p: p.request(5) + p.request(3), PROTOCOL),
    "6.1 padding as long as the frame, after the answer": (
        lambda p: p.headers(1, UNKNOWN) + frame(f.DATA, f.PADDED, 1, b"\x06test"),
        PROTOCOL,
    ),
    "6.10 CONTINUATION after a block's end": (lambda p: split(p) + frame(f.CONTINUATION, 4, 1, GET), PROTOCOL),
    "10.5.1 a header list that is too large": (lambda p: big_list(p), ErrorCode.ENHANCE_YOUR_CALM),
}

EMPTY_PATH = [(":method", "POST"), (":scheme", "http"), (":path", ""), ("content-type", "application/grpc")]

STREAM_ERRORS: dict[str, tuple[Make, ErrorCode]] = {
    "5.1 closed by a reset: DATA": (lambda p: p.headers(1, OPEN) + RESET + frame(f.DATA, 0, 1, b"x"), CLOSED),
    "5.1 closed: DATA": (lambda p: p.request(1) + frame(f.DATA, 0, 1, b"x"), CLOSED),
    "5.1 half-closed: DATA": (lambda p: half_closed(p) + frame(f.DATA, 0, 1, b"x"), CLOSED),
    "5.1 half-closed: HEADERS": (lambda p: half_closed(p) + p.headers(1, end=True), CLOSED),
    "5.1 half-closed: empty DATA": (lambda p: half_closed(p) + frame(f.DATA, 0, 1), CLOSED),
    "5.1 half-closed: DATA that ends again": (lambda p: half_closed(p) + frame(f.DATA, 1, 1), CLOSED),
    "5.1 closed by both, the client's reset the later one: DATA": (
        lambda p: p.headers(1, UNKNOWN) + RESET + frame(f.DATA, 0, 1, b"x"),
        CLOSED,
    ),
    "6.9 a window update of 0 after the answer": (lambda p: p.request(1) + f.window_update_frame(1, 0), PROTOCOL),
    "8.1 HEADERS after the answer that do not end the stream": (
        lambda p: p.headers(1, UNKNOWN) + p.headers(1, UNKNOWN),
        PROTOCOL,
    ),
    "8.1 trailers that do not end the stream": (lambda p: p.headers(1, OPEN) + p.headers(1), PROTOCOL),
    "8.1.1 content-length too small": (lambda p: p.request(1, b"hi", content_length="6"), PROTOCOL),
    "8.1.1 content-length too large": (lambda p: p.request(1, b"hi", content_length="8"), PROTOCOL),
    "8.1.1 content-length that is not a number": (lambda p: p.headers(1, content_length="-1"), PROTOCOL),
    "8.1.1 content-length of several DATA frames too small": (
        lambda p: p.headers(1, content_length="8") + frame(f.DATA, 0, 1, bytes(5)) + frame(f.DATA, 1, 1, bytes(5)),
        PROTOCOL,
    ),
    "8.1.1 content-length with no DATA at all": (lambda p: p.headers(1, end=True, content_length="7"), PROTOCOL),
    "8.1.1 content-length with trailers": (
        lambda p: (
            p.headers(1, content_length="9")
            + frame(f.DATA, 0, 1, bytes(5))
            + frame(f.HEADERS, 5, 1, p.encoder.encode([("x", "y")]))
        ),
        PROTOCOL,
    ),
    "8.2.1 a name with a space": (lambda p: fields(p, ("a b", "c")), PROTOCOL),
    "8.2.1 a name with a colon inside": (lambda p: fields(p, ("a:b", "c")), PROTOCOL),
    "8.2.1 a name that is not ASCII": (lambda p: fields(p, ("\u00e9", "c")), PROTOCOL),
    "8.2.1 an empty name": (lambda p: fields(p, ("", "c")), PROTOCOL),
    "8.2.1 an upper-case name": (lambda p: fields(p, ("Upper", "x")), PROTOCOL),
    "8.2.1 a line feed in a value": (lambda p: fields(p, ("x", "a\nb")), PROTOCOL),
    "8.2.1 a space before a value": (lambda p: fields(p, ("x", " a")), PROTOCOL),
    "8.2.1 a carriage return in a value": (lambda p: fields(p, ("x", "a\rb")), PROTOCOL),
    "8.2.1 a zero in a value": (lambda p: fields(p, ("x", "a\0b")), PROTOCOL),
    "8.2.1 a tab after a value": (lambda p: fields(p, ("x", "a\t")), PROTOCOL),
    "8.2.2 connection": (lambda p: p.headers(1, connection="close"), PROTOCOL),
    "8.2.2 te without trailers": (lambda p: p.headers(1, te="gzip"), PROTOCOL),
    "8.2.2 keep-alive": (lambda p: p.headers(1, keep_alive="1"), PROTOCOL),
    "8.2.2 proxy-connection": (lambda p: p.headers(1, proxy_connection="close"), PROTOCOL),
    "8.2.2 transfer-encoding": (lambda p: p.headers(1, transfer_encoding="chunked"), PROTOCOL),
    "8.2.2 upgrade": (lambda p: p.headers(1, upgrade="h2c"), PROTOCOL),
    "8.2.2 te with more than trailers": (lambda p: p.headers(1, te="trailers, deflate"), PROTOCOL),
    "8.3 a pseudo-header after a field": (lambda p: fields(p, ("x", "y"), (":path", "/")), PROTOCOL),
    "8.3.1 no method": (lambda p: p.headers(1, __method=""), PROTOCOL),
    "8.3.1 no scheme": (lambda p: p.headers(1, __scheme=""), PROTOCOL),
    "8.3.1 no path": (lambda p: p.headers(1, __path=""), PROTOCOL),
    "8.3 :method twice": (lambda p: fields(p, before=((":method", "POST"),)), PROTOCOL),
    "8.3 :scheme twice": (lambda p: fields(p, before=((":scheme", "http"),)), PROTOCOL),
    "8.3 :path twice": (lambda p: fields(p, before=((":path", "/"),)), PROTOCOL),
    "8.3 a pseudo-header nobody knows": (lambda p: fields(p, before=((":test", "x"),)), PROTOCOL),
    "8.3 a pseudo-header of answers": (lambda p: fields(p, before=((":status", "200"),)), PROTOCOL),
    "8.3.1 an empty path": (lambda p: frame(f.HEADERS, 4, 1, p.encoder.encode(EMPTY_PATH)), PROTOCOL),
    "8.1 a connection field in trailers": (lambda p: p.headers(1, OPEN) + trailers(p, ("connection", "x")), PROTOCOL),
    "8.1 an upper-case name in trailers": (lambda p: p.headers(1, OPEN) + trailers(p, ("X", "y")), PROTOCOL),
    "8.1 a pseudo-header in trailers": (lambda p: p.headers(1, OPEN) + trailers(p, (":path", "/")), PROTOCOL),
}


def fields(peer: Peer, *more: tuple[str, str], before: tuple[tuple[str, str], ...] = ()) -> bytes:
    usual = [(":method", "POST"), (":scheme", "http"), (":path", OPEN), ("content-type", "application/grpc")]
    return frame(f.HEADERS, f.END_HEADERS, 1, peer.encoder.encode([*before, *usual, *more]))


def big_list(peer: Peer) -> bytes:
    """Many references to one long table entry: a few bytes that stand for a large header list (CVE-2016-6581)."""
    block = peer.encoder.encode([(":method", "POST"), (":scheme", "http"), (":path", "/x"), ("x", "y" * 3000)])
    return frame(f.HEADERS, f.END_HEADERS, 1, block + b"\xbe" * 1000)


def trailers(peer: Peer, *names: tuple[str, str]) -> bytes:
    return frame(f.HEADERS, f.END_HEADERS | f.END_STREAM, 1, peer.encoder.encode(list(names)))


#: Allowed frames; the server must serve the request after them.
LEGAL: dict[str, Make] = {
    "4.1 flags that a PING does not have": lambda p: frame(f.PING, 0xFE, 0, bytes(8)),
    "4.2 DATA of the largest size": lambda p: p.headers(1, CHAT) + frame(f.DATA, 0, 1, message(bytes(16_379))),
    "5.1 idle: PRIORITY": lambda p: frame(f.PRIORITY, 0, 1, b"\0\0\0\0\x10"),
    "5.1 half-closed: WINDOW_UPDATE": lambda p: half_closed(p) + f.window_update_frame(1, 1),
    "5.1 half-closed: PRIORITY": lambda p: half_closed(p) + frame(f.PRIORITY, 0, 1, bytes(5)),
    "5.1 half-closed: RST_STREAM": lambda p: half_closed(p) + RESET,
    "5.1 closed: PRIORITY": lambda p: p.request(1) + frame(f.PRIORITY, 0, 1, bytes(5)),
    "5.1 closed: WINDOW_UPDATE": lambda p: p.request(1) + f.window_update_frame(1, 1),
    "5.1 closed: RST_STREAM": lambda p: p.request(1) + RESET,
    "5.1 closed by a reset: WINDOW_UPDATE, RST_STREAM": lambda p: (
        p.headers(1, OPEN) + RESET + f.window_update_frame(1, 1) + RESET
    ),
    "5.1.1 numbers that are passed over": lambda p: p.request(1) + p.request(51),
    "5.3.2 PRIORITY of a stream that depends on itself": lambda p: frame(f.PRIORITY, 0, 1, b"\0\0\0\x01\x10"),
    "5.5 an unknown frame on a stream": lambda p: p.headers(1, OPEN) + frame(0x16, 0xFF, 1, bytes(8)),
    "6.1 DATA of padding alone": lambda p: p.headers(1, OPEN) + frame(f.DATA, f.PADDED, 1, b"\x04" + bytes(4)),
    "6.2 HEADERS with the most padding": lambda p: frame(f.HEADERS, 0x0C, 1, b"\xff" + p.block() + bytes(255)),
    "6.5 empty SETTINGS": lambda p: settings_frame(),
    "6.5 SETTINGS acknowledged": lambda p: f.SETTINGS_ACK,
    "6.5.2 a setting that is not known": lambda p: f.settings_frame({0xFFFF: 2**32 - 1}),
    "6.5.2 the largest frame size": lambda p: settings_frame(max_frame_size=2**24 - 1),
    "6.5.2 a header table of any size": lambda p: settings_frame(header_table_size=2**32 - 1),
    "6.5.2 no push": lambda p: settings_frame(enable_push=0),
    "6.7 the answer to a ping that nobody sent": lambda p: f.ping_frame(bytes(8), ack=True),
    "6.8 GOAWAY, and streams continue": lambda p: f.goaway_frame(0, ErrorCode.NO_ERROR, b"bye"),
    "6.9.1 the largest window": lambda p: f.window_update_frame(0, 2**31 - 1 - 65_535),
    "6.10 many CONTINUATIONs": lambda p: one_byte_each(p),
    "7 GOAWAY with a code nobody knows": lambda p: frame(f.GOAWAY, 0, 0, bytes(4) + b"\0\0\0\xff"),
    "7 RST_STREAM with a code nobody knows": lambda p: p.headers(1, OPEN) + frame(f.RST_STREAM, 0, 1, b"\0\0\0\xff"),
    "8.1 an empty DATA frame before the end": lambda p: p.headers(1, OPEN) + frame(f.DATA, 0, 1),
    "8.1 trailers": lambda p: p.headers(1, CHAT) + trailers(p, ("x", "y")),
    "8.1 HEADERS that end the stream": lambda p: p.headers(1, CHAT, end=True),
}


def one_byte_each(peer: Peer) -> bytes:
    block = peer.block(OPEN)
    pieces = [block[at : at + len(block) // 14 + 1] for at in range(0, len(block), len(block) // 14 + 1)]
    rest = b"".join(frame(f.CONTINUATION, 0, 1, piece) for piece in pieces[1:])
    return frame(f.HEADERS, 0, 1, pieces[0]) + rest + frame(f.CONTINUATION, f.END_HEADERS, 1)


@pytest.mark.parametrize("name", CONNECTION_ERRORS)
def test_violation_ends_the_connection_with_its_code(name: str) -> None:
    """RFC 9113 5.4.1."""
    make, code = CONNECTION_ERRORS[name]
    bench = Bench()
    reported = bench.send(make(bench.peer))
    assert [each.code for each in reported if each.kind == f.GOAWAY] == [code]
    assert bench.connection.finished
    assert bench.send(f.ping_frame(bytes(8), ack=False)) == []


@pytest.mark.parametrize("name", STREAM_ERRORS)
def test_violation_ends_only_the_stream(name: str) -> None:
    """RFC 9113 5.4.2."""
    make, code = STREAM_ERRORS[name]
    bench = Bench()
    reported = bench.send(make(bench.peer))
    resets = [(each.stream_id, each.code) for each in reported if each.kind == f.RST_STREAM]
    assert [reset for reset in resets if reset[1] is not ErrorCode.NO_ERROR] == [(1, code)]
    assert bench.status(bench.send(bench.peer.request(101))) == (0, "")


@pytest.mark.parametrize("name", LEGAL)
def test_legal_frames_are_accepted(name: str) -> None:
    bench = Bench()
    reported = bench.send(LEGAL[name](bench.peer))
    assert not [each for each in reported if each.kind == f.GOAWAY]
    assert not [each for each in reported if each.kind == f.RST_STREAM and each.code is not ErrorCode.NO_ERROR]
    assert data_of(bench.send(bench.peer.request(101)), 101) == message(b"hi")


def test_goaway_names_the_last_stream_that_was_accepted() -> None:
    """RFC 9113 6.8."""
    bench = Bench()
    bench.send(bench.peer.request(7, path=OPEN))
    last = bench.send(frame(f.PING, 0, 1, bytes(8)))[-1]
    assert last.payload[:4] == b"\0\0\0\x07"


def test_a_ping_is_echoed_and_a_ping_ack_is_not() -> None:
    """RFC 9113 6.7."""
    bench = Bench()
    assert bench.send(f.ping_frame(b"contents", ack=False)) == [Frame(f.PING, f.ACK, 0, b"contents")]
    assert bench.send(f.ping_frame(b"contents", ack=True)) == []


def test_settings_are_applied_in_order() -> None:
    """RFC 9113 6.5.3: if a setting comes twice, the last value counts; the frame gets one acknowledgement."""
    bench = Bench()
    twice = frame(f.SETTINGS, 0, 0, f.SETTING.pack(4, 100) + f.SETTING.pack(4, 1))
    assert bench.send(twice) == [Frame(f.SETTINGS, f.ACK, 0, b"")]
    assert data_of(bench.send(bench.peer.request(1)), 1) == message(b"hi")[:1]


def test_a_window_of_one_byte_gets_frames_of_one_byte() -> None:
    """RFC 9113 6.9.1."""
    bench = Bench(hello=HELLO[: len(f.PREFACE)] + settings_frame(initial_window_size=1))
    reported = bench.send(bench.peer.request(1))
    for _ in range(6):
        reported += bench.send(f.window_update_frame(1, 1))
    assert [len(each.payload) for each in reported if each.kind == f.DATA] == [1] * 7


def test_only_open_streams_count_against_the_concurrency_limit() -> None:
    """RFC 9113 5.1.2: open and half-closed ones count, closed ones do not."""
    bench = Bench(hello=HELLO)
    bench.connection.limits = type(bench.connection.limits)(concurrent_streams_max=2)
    bench.send(bench.peer.headers(1, OPEN) + bench.peer.request(3, path=OPEN))
    assert bench.send(bench.peer.request(5))[0].code is ErrorCode.REFUSED_STREAM
    bench.send(RESET)
    assert bench.status(bench.send(bench.peer.request(7))) == (0, "")


# ---- RFC 7541

BAD_BLOCKS: dict[str, bytes] = {
    "2.3.3 an index beyond both tables": b"\xbe",
    "2.3.3 an index far beyond": b"\xff\xe1\xff\x03",
    "2.3.3 a name's index beyond both tables": b"\x7f\x00\x01a",
    "4.2 a size update after a field": b"\x82\x20",
    "4.2 a size update between two fields": b"\x82\x20\x84",
    "4.2 a size update larger than what was announced": b"\x3f\xe2\x1f",
    "4.2 a second size update larger than what was announced": b"\x20\x3f\xe2\x1f",
    "5.1 an integer that never ends": b"\xff" + b"\x80" * 20,
    "5.1 an integer that is too large": b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\x7f",
    "5.1 an integer cut off": b"\xff",
    "5.2 a name longer than the block": b"\x00\x0aabc",
    "5.2 a value longer than the block": b"\x00\x01a\x0abc",
    "5.2 a length cut off": b"\x00\x7f",
    "5.2 no value": b"\x00\x01a",
    "5.2 Huffman: more than seven bits of padding, of a name": b"\x00\x82\x1f\xff\x01a",
    "5.2 Huffman: more than seven bits of padding, of a value": b"\x00\x01a\x82\x1f\xff",
    "5.2 Huffman: padding of zeros": b"\x00\x01a\x81\x18",
    "5.2 Huffman: the end of string itself": b"\x00\x01a\x84\xff\xff\xff\xff",
    "6.1 index 0": b"\x80",
    "6.2.1 a literal cut off after its first byte": b"\x40",
}

GOOD_BLOCKS: dict[str, tuple[bytes, Fields]] = {
    "2.3.1 the last of the static table": (b"\xbd", ((b"www-authenticate", b""),)),
    "4.2 a size update before the first field": (b"\x20\x82", ((b":method", b"GET"),)),
    "4.2 two size updates, down and up": (b"\x20\x3f\xe1\x1f\x82", ((b":method", b"GET"),)),
    "5.1 an integer with bytes that add nothing": (b"\x00\x7f\x80\x00" + b"n" * 127 + b"\x00", ((b"n" * 127, b""),)),
    "5.2 empty strings": (b"\x00\x01a\x00", ((b"a", b""),)),
    "5.2 an empty string by Huffman": (b"\x00\x01a\x80", ((b"a", b""),)),
    "5.2 Huffman: three bits of padding": (b"\x00\x01a\x81\x1f", ((b"a", b"a"),)),
    "5.2 Huffman: no padding": (b"\x00\x01a\x85\x18\xc6\x31\x8c\x63", ((b"a", b"a" * 8),)),
    "6.2.1 an entry that is used immediately": (b"\x40\x01a\x01b\xbe", ((b"a", b"b"), (b"a", b"b"))),
    "6.2.2 without indexing, a name of the table": (b"\x04\x01/", ((b":path", b"/"),)),
    "6.2.3 never indexed": (b"\x10\x01a\x01b", ((b"a", b"b"),)),
    "4.4 an entry larger than the table empties it": (
        b"\x3f\x21\x40\x01a\x01b\x40\x01c\x40" + b"d" * 64,
        ((b"a", b"b"), (b"c", b"d" * 64)),
    ),
}


@pytest.mark.parametrize("name", BAD_BLOCKS)
def test_an_undecodable_block_is_a_compression_error(name: str) -> None:
    """RFC 9113 4.3; the section of RFC 7541 in the id."""
    bench = Bench()
    reported = bench.send(frame(f.HEADERS, f.END_HEADERS, 1, BAD_BLOCKS[name]))
    assert reported[-1].code is ErrorCode.COMPRESSION_ERROR


@pytest.mark.parametrize("name", GOOD_BLOCKS)
def test_a_valid_block_decodes_to_the_expected_fields(name: str) -> None:
    block, meant = GOOD_BLOCKS[name]
    decoder: HeaderDecoder[Fields] = HeaderDecoder(lambda fields: fields, 65_536)
    assert decoder.decode(block).head == meant


def test_an_evicted_entry_cannot_be_referenced() -> None:
    """RFC 7541 4.4: a size update to 0 empties the table, and so does an entry that is too large for it."""
    for emptying in (b"\x20\x3f\xe1\x1f", b"\x3f\x01\x40\x01c\x40" + b"d" * 64):
        decoder: HeaderDecoder[Fields] = HeaderDecoder(lambda fields: fields, 65_536)
        decoder.decode(b"\x40\x01a\x01b")
        decoder.decode(emptying)
        with pytest.raises(ConnectionViolation):
            decoder.decode(b"\xbe")


@pytest.mark.parametrize("table_bytes", [0, 100, 4095])
def test_a_smaller_table_size_is_acknowledged_once_with_an_empty_table(table_bytes: int) -> None:
    """RFC 9113 4.3.1, RFC 7541 4.2: the decoder requires a size update at the start of the next block."""
    bench = Bench(hello=f.PREFACE + settings_frame(header_table_size=table_bytes))
    blocks = [
        each.payload for number in (1, 3) for each in bench.send(bench.peer.request(number)) if each.kind == f.HEADERS
    ]
    assert [block[:1] == b"\x20" for block in blocks] == [True, False, False, False]
    bench.send(settings_frame(header_table_size=4096) + settings_frame(header_table_size=table_bytes))
    assert not bench.connection.table_size_pending


def test_a_table_size_update_is_added_to_pending_output() -> None:
    bench = Bench(hello=f.PREFACE + settings_frame(initial_window_size=1))
    bench.send(bench.peer.request(1))
    reported = bench.send(settings_frame(header_table_size=0) + f.window_update_frame(1, 100))
    assert [each.payload[:1] for each in reported if each.kind == f.HEADERS] == [b"\x20"]


def test_the_longest_header_frame_has_space_for_a_table_size_update() -> None:
    bench = Bench(hello=f.PREFACE + settings_frame(header_table_size=0))
    block = literal(b"a", bytes(20_000))
    bench.connection.write(f.headers_frames(1, block, True))
    reported = bench.take()
    assert len(reported[0].payload) == f.FRAME_BYTES_DEFAULT
    assert b"".join(each.payload for each in reported) == b"\x20" + block
