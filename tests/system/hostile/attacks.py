"""The attacks: what each sends, and the reaction it must get. A normal client runs at the same time (witness.py).

An attack is a generator: it sends up to its `yield`, waits there while the normal client is checked, and then checks
its own result. Numbers in comments are what an attack tries to send, not what the server accepts.
"""

from __future__ import annotations

import contextlib
import itertools
import resource
import time
from collections.abc import Callable, Iterator
from struct import pack

from tests.plugins.frontend.etcd.peer import HELLO, message, settings
from tests.servers import Server
from tests.system.hostile.raw import HANGS_AFTER_S, Raw, data, headers, many, raw, request
from trimaran.api.messages import (
    LeaseKeepAliveRequest,
    PutRequest,
    RangeRequest,
    TxnRequest,
    WatchCreateRequest,
    WatchRequest,
)
from trimaran.api.services import RPCS
from trimaran_h2 import frames as f
from trimaran_h2.frames import ErrorCode, frame

Attack = Callable[[Server], Iterator[None]]

PUT, RANGE, WATCH = "/etcdserverpb.KV/Put", "/etcdserverpb.KV/Range", "/etcdserverpb.Watch/Watch"
KEEP_ALIVE = "/etcdserverpb.Lease/LeaseKeepAlive"
CALM = ErrorCode.ENHANCE_YOUR_CALM
INT64_MAX = 2**63 - 1
#: More than any limit for control frames or resets.
FLOOD = 15_000
IDLE_CONNECTIONS = 2_000
#: The pause between two bytes of a slow writer.
PACE_S = 0.1
#: gRPC codes that are allowed in a response to invalid input; any other code would be a bug.
DECLARED = {0, 2, 3, 5, 6, 8, 9, 11, 12, 13, 14}

ATTACKS: dict[str, Attack] = {}


def attack(name: str) -> Callable[[Attack], Attack]:
    def register(make: Attack) -> Attack:
        assert name not in ATTACKS
        ATTACKS[name] = make
        return make

    return register


def ends_with(name: str, code: ErrorCode, make: Callable[[], Iterator[bytes]], hello: bytes = HELLO) -> None:
    """An attack over one connection that must end with GOAWAY, even before everything is sent."""

    @attack(name)
    def run(server: Server) -> Iterator[None]:
        with raw(server.port, hello) as client:
            for piece in make():
                if not client.send(piece):
                    break
            yield
            assert client.goaway() is code


def streams() -> Iterator[int]:
    return itertools.count(1, 2)


def batches(frames: Iterator[bytes], count: int) -> Iterator[bytes]:
    """`count` frames in writes of a hundred."""
    left = count
    while left > 0:
        yield b"".join(itertools.islice(frames, min(100, left)))
        left -= 100


# ---- floods

ends_with(
    "CVE-2023-44487 rapid reset",
    CALM,
    lambda: batches((headers(n, WATCH) + f.reset_frame(n, ErrorCode.CANCEL) for n in streams()), FLOOD),
)
ends_with(
    "CVE-2025-8671 the server is made to reset, by window updates of 0",
    CALM,
    lambda: batches((headers(n, WATCH) + f.window_update_frame(n, 0) for n in streams()), FLOOD),
)
ends_with(
    "CVE-2025-8671 the server is made to reset, by data after the end",
    CALM,
    lambda: batches((headers(n, WATCH, 5) + frame(f.DATA, 0, n, b"x") for n in streams()), FLOOD),
)
ends_with(
    "CVE-2024-27316, CVE-2023-45288 continuations without an end",
    CALM,
    lambda: itertools.chain(
        [frame(f.HEADERS, 0, 1, b"\x83")], batches(itertools.repeat(frame(f.CONTINUATION, 0, 1, b"\x83" * 9)), FLOOD)
    ),
)
ends_with(
    "CVE-2023-45288 large continuations",
    CALM,
    lambda: itertools.chain(
        [frame(f.HEADERS, 0, 1, b"\x83")],
        itertools.repeat(frame(f.CONTINUATION, 0, 1, b"\x00\x7f\x80\x7f" + b"a" * 16_000), 1000),
    ),
)
ends_with(
    "CVE-2019-9518 empty continuations",
    CALM,
    lambda: itertools.chain([frame(f.HEADERS, 0, 1)], batches(itertools.repeat(frame(f.CONTINUATION, 0, 1)), FLOOD)),
)
ends_with(
    "CVE-2019-9518 empty headers",
    CALM,
    lambda: batches((frame(f.HEADERS, f.END_HEADERS, n) for n in streams()), FLOOD),
)
ends_with(
    "CVE-2019-9518 empty data",
    CALM,
    lambda: itertools.chain([headers(1, WATCH)], batches(itertools.repeat(frame(f.DATA, 0, 1)), FLOOD)),
)
ends_with(
    "CVE-2019-9518 data that is all padding",
    CALM,
    lambda: itertools.chain(
        [headers(1, WATCH)], batches(itertools.repeat(frame(f.DATA, f.PADDED, 1, b"\x05" + bytes(5))), FLOOD)
    ),
)
ends_with(
    "CVE-2019-9515 settings",
    CALM,
    lambda: batches(itertools.repeat(settings(initial_window_size=65_535)), FLOOD),
)
ends_with(
    "CVE-2019-9515 settings that move the windows of many streams",
    CALM,
    lambda: itertools.chain(
        batches((headers(n, WATCH) for n in streams()), 1000),
        batches(itertools.cycle([settings(initial_window_size=1), settings(initial_window_size=2)]), FLOOD),
    ),
)
ends_with("CVE-2019-9512 pings", CALM, lambda: batches(itertools.repeat(f.ping_frame(bytes(8), ack=False)), FLOOD))
ends_with(
    "CVE-2019-9512 answers to pings nobody sent",
    CALM,
    lambda: batches(itertools.repeat(f.ping_frame(bytes(8), ack=True)), FLOOD),
)
ends_with(
    "CVE-2019-9513 priorities",
    CALM,
    lambda: batches((frame(f.PRIORITY, 0, n, bytes(5)) for n in streams()), FLOOD),
)
ends_with("CVE-2019-9511 window updates", CALM, lambda: batches(itertools.repeat(f.window_update_frame(0, 1)), FLOOD))
ends_with("frames of an unknown type", CALM, lambda: batches(itertools.repeat(frame(0xFA, 0xFF, 7, b"?")), FLOOD))
ends_with(
    "goaways",
    CALM,
    lambda: batches(itertools.repeat(f.goaway_frame(0, ErrorCode.NO_ERROR)), FLOOD),
)

# ---- header compression

ends_with(
    "CVE-2016-6581 an HPACK bomb",
    CALM,
    lambda: iter([frame(f.HEADERS, f.END_HEADERS, 1, b"\x40\x01x\x7f\xc5\x1e" + b"v" * 4036 + b"\xbe" * 12_000)]),
)
ends_with(
    "headers without an end, each a little one",
    CALM,
    lambda: itertools.chain(
        [frame(f.HEADERS, 0, 1, b"\x83\x86")],
        (frame(f.CONTINUATION, 0, 1, b"".join(b"\x00\x04%04d\x01v" % n for n in range(700))) for _ in range(1000)),
    ),
)
ends_with(
    "an index beyond the table",
    ErrorCode.COMPRESSION_ERROR,
    lambda: iter([frame(f.HEADERS, f.END_HEADERS, 1, b"\xff\xff\xff\xff\x07")]),
)
ends_with(
    "an integer without an end",
    ErrorCode.COMPRESSION_ERROR,
    lambda: iter([frame(f.HEADERS, f.END_HEADERS, 1, b"\xff" + b"\x80" * 10_000)]),
)

# ---- frames and windows

ends_with(
    "a frame of 16 MiB announced",
    ErrorCode.FRAME_SIZE_ERROR,
    lambda: iter([b"\xff\xff\xff\0\0\0\0\0\x01" + bytes(1000)]),
)
ends_with(
    "the connection's window overflows",
    ErrorCode.FLOW_CONTROL_ERROR,
    lambda: itertools.repeat(f.window_update_frame(0, 2**30), 3),
)
ends_with(
    "the window of a stream overflows by settings",
    ErrorCode.FLOW_CONTROL_ERROR,
    lambda: iter(
        [
            settings(initial_window_size=9),
            headers(1, WATCH),
            f.window_update_frame(1, 1),
            settings(initial_window_size=2**31 - 1),
        ]
    ),
)
ends_with(
    "a window update of nothing",
    ErrorCode.PROTOCOL_ERROR,
    lambda: iter([f.window_update_frame(0, 0)]),
)


@attack("the window of a stream overflows")
def stream_window(server: Server) -> Iterator[None]:
    with raw(server.port) as client:
        client.send(headers(1, WATCH) + f.window_update_frame(1, 1))
        yield
        assert client.reset(1) is ErrorCode.FLOW_CONTROL_ERROR
        client.send(request(3, RANGE, RangeRequest(key=b"k").SerializeToString()))
        assert client.status(3) == (0, "")


@attack("an upload beyond its window")
def beyond_the_window(server: Server) -> Iterator[None]:
    """The server opens no window for more than it can keep; a client that sends more violates RFC 9113 6.9.1."""
    with raw(server.port) as client:
        client.send(headers(1, PUT) + data(1, b"\0" + pack(">I", 2**20) + bytes(2**19), end=False))
        client.send(b"".join(headers(n, PUT) + data(n, message(bytes(2**20))[:-9], end=False) for n in range(3, 81, 2)))
        yield
        client.until(
            lambda: (
                client.closed
                or any(
                    each.kind == f.RST_STREAM and each.code is ErrorCode.FLOW_CONTROL_ERROR for each in client.frames
                )
                or any(each.kind == f.GOAWAY and each.code is ErrorCode.FLOW_CONTROL_ERROR for each in client.frames)
            )
        )


# ---- prefaces, and input that is not HTTP/2

NO_HTTP = {
    "zeros": bytes(4096),
    "a TLS hello": b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" + bytes(500),
    "another protocol": b"SSH-2.0-OpenSSH_9.9\r\n\r\n",
    "a preface that goes wrong": b"PRI * HTTP/2.0\r\n\r\nXX\r\n\r\n" + settings(),
    "lines without an end": b"GET /" + b"a" * 200_000,
    "http/1.1 headers without an end": b"GET /version HTTP/1.1\r\n" + b"x: y\r\n" * 50_000,
    "http/1.1 that contradicts itself": b"POST /health HTTP/1.1\r\nhost: x\r\ncontent-length: 5\r\n"
    b"content-length: 6\r\n\r\n",
    "http/1.1 with a binary name": b"GET /version HTTP/1.1\r\nhost: x\r\n\x00\xff: 1\r\n\r\n",
}


def no_http(name: str, sent: bytes) -> None:
    @attack(f"no HTTP/2: {name}")
    def run(server: Server) -> Iterator[None]:
        with raw(server.port, b"") as client:
            client.send(sent)
            yield
            client.until_closed()


for _name, _sent in NO_HTTP.items():
    no_http(_name, _sent)


@attack("settings do not come first")
def no_settings(server: Server) -> Iterator[None]:
    with raw(server.port, f.PREFACE + f.ping_frame(bytes(8), ack=False)) as client:
        yield
        assert client.goaway() is ErrorCode.PROTOCOL_ERROR


# ---- slow clients, and clients that only keep connections open


@attack("slow writers: a preface, a header block, an HTTP/1.1 request, an octet at a time")
def slow_writers(server: Server) -> Iterator[None]:
    """The handshake's timeout ends them, however regularly they send a byte."""
    begun = [b"", f.PREFACE, HELLO + frame(f.HEADERS, 0, 1, b"\x83"), b"GET /version HTTP/1.1\r\n"]
    # The client never sends all that the server waits for.
    rest = [
        f.PREFACE,
        settings(initial_window_size=1)[:-1],
        frame(f.CONTINUATION, 0, 1, b"\x86") * 12,
        b"x-header: y\r\n" * 1000,
    ]
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(raw(server.port, first)) for first in begun]
        yield
        for number in range(round(HANGS_AFTER_S / PACE_S)):
            for client, more in zip(clients, rest, strict=True):
                client.send(more[number : number + 1])
                client.read_what_is_there()
            if all(client.closed for client in clients):
                break
            time.sleep(PACE_S)
        assert [client.closed for client in clients] == [True] * len(clients)


@attack("slow writers: a body, an octet at a time")
def slow_bodies(server: Server) -> Iterator[None]:
    body = message(PutRequest(key=b"slow", value=b"v").SerializeToString())
    with many(server.port, 20) as clients:
        for client in clients:
            client.send(headers(1, PUT))
        for at in range(len(body)):
            for client in clients:
                client.send(frame(f.DATA, f.END_STREAM if at == len(body) - 1 else 0, 1, body[at : at + 1]))
        yield
        for client in clients:
            assert client.status(1) == (0, "")


@attack("half-open connections: nothing, half a preface, a preface and no settings")
def half_open(server: Server) -> Iterator[None]:
    with contextlib.ExitStack() as stack:
        begun = (b"", f.PREFACE[:7], f.PREFACE)
        clients = [client for first in begun for client in stack.enter_context(many(server.port, 20, first))]
        yield
        for client in clients:
            client.until_closed()


@attack("thousands of idle connections")
def idle(server: Server) -> Iterator[None]:
    with many_files(IDLE_CONNECTIONS), many(server.port, IDLE_CONNECTIONS) as clients:
        yield
        clients[0].send(request(1, RANGE, RangeRequest(key=b"k").SerializeToString()))
        assert clients[0].status(1) == (0, "")


@contextlib.contextmanager
def many_files(count: int) -> Iterator[None]:
    """Allow this process to open `count` more files."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = count + 500
    assert hard == resource.RLIM_INFINITY or hard >= wanted, f"ulimit -Hn is {hard}; this needs {wanted}"
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, wanted), hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


@attack("readers with a window of zero, of large ranges")
def zero_window_ranges(server: Server) -> Iterator[None]:
    """20 connections x 100 responses of 2 MiB: 4 GiB."""
    hello = f.PREFACE + settings(initial_window_size=0)
    asked = RangeRequest(key=b"large/", range_end=b"large0").SerializeToString()
    with many(server.port, 20, hello) as clients:
        for client in clients:
            client.send(b"".join(request(n, RANGE, asked) for n in range(1, 201, 2)))
        yield
        # A client that reads at last gets a response, or the error that there were too many requests.
        last = clients[-1]
        last.send(f.window_update_frame(0, 2**30) + f.window_update_frame(1, 2**30))
        last.until(lambda: last.closed or (1 in last._statuses and "grpc-status" in last._statuses[1]))
        assert last.closed or last.status(1)[0] in (0, 8)


@attack("readers whose windows are open and who do not read")
def full_sockets(server: Server) -> Iterator[None]:
    """CVE-2019-9517: 40 connections x 20 responses of 2 MiB, which wait because the socket is full."""
    hello = f.PREFACE + settings(initial_window_size=2**31 - 1) + f.window_update_frame(0, 2**30)
    asked = RangeRequest(key=b"large/", range_end=b"large0").SerializeToString()
    with many(server.port, 40, hello) as clients:
        for client in clients:
            client.stuff(b"".join(request(n, RANGE, asked) for n in range(1, 41, 2)))
        yield
        assert server.process is not None
        assert server.process.poll() is None


@attack("watches that nobody reads")
def zero_window_watches(server: Server) -> Iterator[None]:
    """50 streams x 100 watches of a key that changes all the time."""
    create = WatchRequest(create_request=WatchCreateRequest(key=b"witness", prev_kv=True)).SerializeToString()
    with many(server.port, 50, f.PREFACE + settings(initial_window_size=0)) as clients:
        for client in clients:
            client.send(headers(1, WATCH) + data(1, message(create) * 100, end=False))
        yield
        assert all(not client.data(1) for client in clients)


@attack("requests that never become complete")
def incomplete(server: Server) -> Iterator[None]:
    """20 connections x 60 messages of 1 MiB, each sent as far as the window allows."""
    with many(server.port, 20) as clients:
        for client in clients:
            for stream_id in range(1, 121, 2):
                client.stuff(headers(stream_id, PUT) + data(stream_id, message(bytes(2**20))[:65_000], end=False))
        yield
        assert server.process is not None
        assert server.process.poll() is None


@attack("streams that are opened and left, with long headers")
def heavy_streams(server: Server) -> Iterator[None]:
    """2,000 streams, each with a different header list of 30,000 bytes: 60 MB, of which the server accepts half."""
    around = b"\x83\x86\x44\x19" + WATCH.encode() + b"\x0f\x10\x10application/grpc\x00\x01x\x7f\xb1\xe9\x01"
    with many(server.port, 4) as clients:
        for number in range(500):
            payload = around + (b"%06d" % number) * 5000
            for client in clients:
                client.send(
                    frame(f.HEADERS, 0, 2 * number + 1, payload[:16_000])
                    + frame(f.CONTINUATION, f.END_HEADERS, 2 * number + 1, payload[16_000:])
                )
        yield
        for client in clients:
            client.until(lambda client=client: any(each.kind == f.RST_STREAM for each in client.frames))  # type: ignore[misc]
            refusals = {each.code for each in client.frames if each.kind == f.RST_STREAM}
            assert refusals == {ErrorCode.REFUSED_STREAM}


# ---- gRPC and protobuf

LYING = {
    "a length of 2^32-1": (b"\0\xff\xff\xff\xff" + bytes(100), 8, "larger than max"),
    "a length of 2^31": (b"\0\x80\0\0\0" + bytes(100), 8, "larger than max"),
    "a message cut off": (message(b"abc")[:-1], 13, "unexpected EOF"),
    "a prefix cut off": (b"\0\0\0", 13, "unexpected EOF"),
    "no message": (b"", 13, "received no request message"),
    "two messages": (message(b"") * 2, 13, "received multiple request messages"),
    "a compressed flag without an encoding": (message(b"abc", compressed=1), 13, "compressed flag"),
    "an unknown flag": (message(b"abc", compressed=0x80), 13, "unexpected payload format"),
}


def lying(name: str, body: bytes, code: int, text: str) -> None:
    @attack(f"gRPC: {name}")
    def run(server: Server) -> Iterator[None]:
        with raw(server.port) as client:
            for stream_id in range(1, 201, 2):
                client.send(headers(stream_id, PUT) + data(stream_id, body))
            yield
            for stream_id in range(1, 201, 2):
                found = client.status(stream_id)
                assert found[0] == code, found
                assert text in found[1]


for _name, (_body, _code, _text) in LYING.items():
    lying(_name, _body, _code, _text)

#: Invalid protobuf: an incomplete field, a length past the end, a varint of eleven bytes, a group, tag 0.
GARBAGE = [b"\x0a", b"\x0a\xff\xff\xff\xff\x0f", b"\x08" + b"\xff" * 11, b"\x0b\x0b\x0b", b"\x00", bytes(range(256))]


@attack("garbage to every method")
def garbage(server: Server) -> Iterator[None]:
    with raw(server.port) as client:
        numbers, ended = streams(), []
        for path in sorted(RPCS):
            for payload in GARBAGE:
                stream_id = next(numbers)
                client.send(request(stream_id, path, payload))
                ended.append((path, stream_id))
        yield
        for path, stream_id in ended:
            code, text = client.status(stream_id)
            assert code in DECLARED - {0}, f"{path} answered {code} {text}"


@attack("a transaction in a transaction, ten thousand deep")
def deep(server: Server) -> Iterator[None]:
    def field(number: int, payload: bytes) -> bytes:
        size, head = len(payload), bytearray([number << 3 | 2])
        while size > 0x7F:
            head.append(size & 0x7F | 0x80)
            size >>= 7
        return bytes([*head, size]) + payload

    body = b""
    for _ in range(10_000):
        body = field(2, field(4, body))
    with raw(server.port) as client:
        client.send(request(1, "/etcdserverpb.KV/Txn", body))
        yield
        assert client.status(1)[0] in (3, 13)


EXTREMES = [
    RangeRequest(key=b"a", limit=INT64_MAX),
    RangeRequest(key=b"a", limit=-(2**63)),
    RangeRequest(key=b"a", range_end=b"\0", limit=INT64_MAX, sort_order=1, sort_target=4),
    RangeRequest(key=b"a", revision=INT64_MAX),
    RangeRequest(key=b"a", revision=-(2**63)),
    RangeRequest(key=b"\0", range_end=b"\0", min_mod_revision=INT64_MAX, max_create_revision=-(2**63), limit=1),
    RangeRequest(key=b"a", range_end=b"b", sort_order=2**31 - 1, sort_target=-1),
]


@attack("numbers at their ends")
def extremes(server: Server) -> Iterator[None]:
    """The 10-byte request that crashes etcd 3.4: a Range whose limit is 2^63-1."""
    sent: list[tuple[str, bytes]] = [(RANGE, each.SerializeToString()) for each in EXTREMES]
    sent += [
        ("/etcdserverpb.KV/RangeStream", EXTREMES[0].SerializeToString()),
        ("/etcdserverpb.KV/Compact", b"\x08" + b"\xff" * 8 + b"\x7f"),
        ("/etcdserverpb.KV/Compact", b"\x08" + b"\xff" * 9 + b"\x01"),
        ("/etcdserverpb.Lease/LeaseGrant", b"\x08" + b"\xff" * 8 + b"\x7f"),
        ("/etcdserverpb.Lease/LeaseGrant", b"\x08" + b"\xff" * 9 + b"\x01"),
        ("/etcdserverpb.Maintenance/HashKV", b"\x08" + b"\xff" * 8 + b"\x7f"),
        (PUT, PutRequest(key=b"a", lease=INT64_MAX).SerializeToString()),
        ("/etcdserverpb.KV/Txn", TxnRequest(compare=[{"result": 77}]).SerializeToString()),  # type: ignore[list-item]
    ]
    with raw(server.port) as client:
        for stream_id, (path, body) in zip(streams(), sent, strict=False):
            client.send(request(stream_id, path, body))
        yield
        for stream_id, (path, _) in zip(streams(), sent, strict=False):
            assert client.status(stream_id)[0] in DECLARED, path


@attack("watches and keepalives at the ends of their numbers")
def extreme_streams(server: Server) -> Iterator[None]:
    watches = [
        WatchCreateRequest(key=b"a", start_revision=INT64_MAX),
        WatchCreateRequest(key=b"a", start_revision=-1),
        WatchCreateRequest(key=b"b", range_end=b"a"),
        WatchCreateRequest(key=b"a", watch_id=INT64_MAX),
        WatchCreateRequest(key=b"a", watch_id=-(2**63)),
    ]
    with raw(server.port) as client:
        body = b"".join(message(WatchRequest(create_request=each).SerializeToString()) for each in watches)
        client.send(headers(1, WATCH) + data(1, body, end=False))
        renewals = [0, -1, INT64_MAX, -(2**63)]
        body = b"".join(message(LeaseKeepAliveRequest(ID=each).SerializeToString()) for each in renewals)
        client.send(headers(3, KEEP_ALIVE) + data(3, body))
        yield
        assert client.status(3) == (0, "")


@attack("methods, paths and content types that are none")
def unknown(server: Server) -> Iterator[None]:
    with raw(server.port) as client:
        paths = [
            "/",
            "//",
            "/etcdserverpb.KV",
            "/etcdserverpb.KV/",
            "/etcdserverpb.KV/put",
            "/x/../etcdserverpb.KV/Put",
        ]
        for stream_id, path in zip(streams(), paths, strict=False):
            client.send(request(stream_id, path, b""))
        client.send(client.peer.headers(101, RANGE, content_type="application/json"))
        client.send(client.peer.headers(103, RANGE, __method="GET"))
        client.send(client.peer.headers(105, RANGE, grpc_encoding="br"))
        yield
        for stream_id, _ in zip(streams(), paths, strict=False):
            assert client.status(stream_id)[0] == 12
        assert [client.http_status(number) for number in (101, 103, 105)] == ["415", "405", "200"]


@attack("metadata as large as is allowed, another for each request")
def metadata(server: Server) -> Iterator[None]:
    """The server caches only a limited amount: 10 connections x 300 header lists of 15 KiB."""
    body = data(0, message(RangeRequest(key=b"k").SerializeToString()))
    with many(server.port, 10) as clients:
        for number in range(300):
            for client in clients:
                value = (b"%05d" % number) * 3000
                payload = b"\x83\x86\x44\x16" + RANGE.encode() + b"\x0f\x10\x10application/grpc"
                payload += b"\x00\x01x\x7f\x99\x74" + value
                stream_id = 2 * number + 1
                client.send(
                    frame(f.HEADERS, f.END_HEADERS, stream_id, payload) + body[:5] + pack(">I", stream_id) + body[9:]
                )
        yield
        for client in clients:
            assert client.status(599) == (0, "")


@attack("ten thousand concurrent requests on one connection")
def crowd(server: Server) -> Iterator[None]:
    with raw(server.port) as client:
        asked = RangeRequest(key=b"k").SerializeToString()
        client.send(b"".join(request(2 * number + 1, RANGE, asked) for number in range(10_000)))
        yield
        assert client.status(19_999) == (0, "")


__all__ = ["ATTACKS", "Raw"]
