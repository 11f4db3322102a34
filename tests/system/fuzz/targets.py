"""The fuzz targets: functions that take bytes and raise if a check fails. For both Hypothesis and atheris.

The bytes are read as a script, because changes to a script test more than changes to raw input: frames with
any type, flags, stream and content, complete requests of every kind, parts of them, and waiting times.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from tests.kernel.member.plain import PlainCall, PlainMember
from tests.plugins.frontend.etcd.peer import HELLO, Bench, message, settings
from trimaran.api.services import RPCS
from trimaran_etcd.grpc import RequestHead
from trimaran_etcd.h2.connection import Connection, Limits
from trimaran_etcd.h2.shared_limits import SharedLimits, SharedUsage
from trimaran_h2 import frames as f
from trimaran_h2.frames import ConnectionViolation, frame
from trimaran_h2.headers import Fields, HeaderDecoder

#: Small limits, so that a short script can reach each of them.
LIMITS = Limits(
    concurrent_streams_max=6,
    header_block_bytes_max=400,
    header_frames_max=4,
    header_list_bytes_max=600,
    stream_window_bytes=300,
    connection_window_bytes=70_000,
    held_soft_bytes=200,
    held_hard_bytes=400,
    out_bytes_max=4000,
    deferred_requests_max=2,
    outbox_high_bytes=300,
    outbox_low_bytes=100,
    control_frames_burst=60,
    resets_burst=10,
)
COMMON = SharedLimits(open_streams_max=5, held_bytes_max=300, unread_bytes_max=600)
PATHS = ["Unary", "Big", "Later", "Count", "Open", "Chat", "Broken", "None"]
_AROUND_PATH = (b"\x83\x86\x44", b"\x0f\x10\x10application/grpc")
CODES = set(range(17))


def block(number: int, timeout: bytes = b"") -> bytes:
    path = b"/test.Echo/" + PATHS[number % len(PATHS)].encode()
    extra = b"\x40\x0cgrpc-timeout" + bytes((len(timeout),)) + timeout if timeout else b""
    return _AROUND_PATH[0] + bytes((len(path),)) + path + _AROUND_PATH[1] + extra


def stream_of(script: bytes, connection: Connection[RequestHead]) -> Iterator[bytes | float]:
    """Bytes for the connection, or seconds to wait.

    Most frames are valid (the next stream's number, open streams); otherwise every connection would end soon.
    """
    at = 0
    opened = -1

    def take(count: int) -> bytes:
        nonlocal at
        at += count
        return script[at - count : at].ljust(count, b"\0")

    while at < len(script):
        op, which, argument = take(3)
        if not connection.streams:
            opened += 2
            yield frame(f.HEADERS, f.END_HEADERS, opened, block(4 + (op & 1)))
        streams = list(connection.streams) or [opened]
        stream_id = streams[which % len(streams)] if which < 0xFC else which & 0x0F
        if op < 4:  # any frame, also of unknown types
            yield frame(which & 0x0F, argument, stream_id if which & 0x10 else 0, take(which >> 5 << 2))
        elif op < 0x70:
            opened += 2
            head = frame(f.HEADERS, f.END_HEADERS, opened, block(op, take(3) if op & 8 else b""))
            yield head + (frame(f.DATA, 1, opened, message(b"%d" % (which * 8))) if argument & 3 else b"")
        elif op < 0x90:
            yield frame(f.DATA, argument & 9 == 9, stream_id, message(bytes(argument * 4))[: op * argument & 0xFF])
        elif op < 0xA0:
            yield frame(f.DATA, argument & 1 | f.PADDED, stream_id, bytes((op & 7,)) + message(b"7") + bytes(op & 7))
        elif op < 0xB0:
            yield f.window_update_frame(stream_id if op & 1 else 0, 1 + argument << (op & 14))
        elif op < 0xC0:
            yield settings(initial_window_size=argument << (op & 7))
        elif op < 0xC8:
            opened, part = opened + 2, block(op)
            yield frame(f.HEADERS, argument & 1, opened, part[:9]) + frame(f.CONTINUATION, 4, opened, part[9:])
        elif op < 0xD0:
            yield f.ping_frame(take(8), ack=bool(argument & 1))
        elif op < 0xE0:
            yield float(argument)
        elif op < 0xF0:
            yield f.reset_frame(stream_id, f.ErrorCode.CANCEL)
        elif op < 0xF8:
            yield frame(f.HEADERS, f.END_HEADERS | argument & 1, stream_id, b"\x00\x01x\x01y" * (argument >> 6))
        elif op < 0xFF:
            yield frame(f.PRIORITY, 0, stream_id, take(5))
        else:
            yield take(argument & 0x1F)


class Watched:
    """A bench that checks the server's counters after each step."""

    def __init__(self) -> None:
        self.usage = SharedUsage(COMMON)
        self.bench = Bench(LIMITS, hello=b"", usage=self.usage)
        self.said = b""
        self.goaways = 0
        self.send(HELLO)

    def send(self, data: bytes) -> None:
        connection = self.bench.connection
        was_failed = connection.failed
        connection.receive(data, self.bench.clock.now)
        if self.usage.needs_eviction:
            self.usage.evict_stalled(self.bench.clock.now)
        reported = self.take()
        if was_failed:
            assert not reported, "something was said after GOAWAY"
        self.said += reported
        self.look()

    def take(self) -> bytes:
        connection = self.bench.connection
        pieces = []
        while connection.out:
            pieces += connection.out
            connection.out.clear()
            connection.out_bytes = 0
            connection.pump()
        connection.count_streams()
        return b"".join(pieces)

    def pass_time(self, seconds: float) -> None:
        self.bench.clock.now += seconds
        self.bench.wheel.expire(self.bench.clock.now)
        self.said += self.take()
        self.look()

    def look(self) -> None:
        connection = self.bench.connection
        streams = connection.streams.values()
        assert connection.out_bytes == 0
        assert connection.pending_bytes == sum(stream.outbox_bytes for stream in streams) >= 0
        assert connection.held_bytes == sum(stream.held_bytes for stream in streams) >= 0
        assert self.usage.held.total == connection.held_bytes
        assert self.usage.unread.total == connection.unread_bytes
        assert set(self.usage._waiting_streams) == {stream for stream in streams if stream.outbox_bytes}
        if connection.failed:
            assert not connection.streams
        else:
            assert connection.send_window <= f.WINDOW_BYTES_MAX
            assert all(stream.send_window <= f.WINDOW_BYTES_MAX for stream in streams)

    def end(self) -> None:
        """Disconnect the client; the server must then keep nothing of it."""
        for call in self.bench.member.waiting:
            call.reply(b"late")
        self.said += self.take()
        connection, usage = self.bench.connection, self.usage
        connection.lose_streams()
        assert (connection.held_bytes, connection.pending_bytes, connection.ready) == (0, 0, {})
        assert (usage.held.total, usage.unread.total, usage.streams.total) == (0, 0, 0)
        assert (usage.held.users, usage.unread.users, usage.streams.users) == (0, 0, 0)
        assert not usage._begun
        assert not usage._waiting
        assert not usage.starving
        assert len(self.bench.wheel) == 0
        goaways = [each for each in self.bench.peer.frames(self.said) if each.kind == f.GOAWAY]
        assert len(goaways) == connection.failed


def frame_layer(script: bytes) -> None:
    """Any script leaves a working or an ended connection with correct counters, however its bytes are split."""
    whole, cut = Watched(), Watched()
    for part in stream_of(script, whole.bench.connection):
        if isinstance(part, float):
            whole.pass_time(part)
            cut.pass_time(part)
            continue
        whole.send(part)
        size = 1 + len(script) % 7
        for at in range(0, len(part), size):
            cut.send(part[at : at + size])
    whole.end()
    cut.end()
    assert whole.bench.connection.failure == cut.bench.connection.failure
    assert whole.said == cut.said


def raw_bytes(data: bytes) -> None:
    """The same for raw bytes instead of a script."""
    watched = Watched()
    watched.send(data)
    watched.end()


def header_blocks(data: bytes) -> None:
    """Header blocks, each after its length: the result is fields or a documented violation."""
    decoder: HeaderDecoder[Fields] = HeaderDecoder(lambda fields: fields, 500)
    at = 0
    while at < len(data):
        size = data[at]
        try:
            decoded = decoder.decode(data[at + 1 : at + 1 + size])
        except ConnectionViolation:
            return
        assert sum(32 + len(name) + len(value) for name, value in decoded.head) <= 500
        assert decoder._table._current_size <= 4096
        at += 1 + size


def requests(data: bytes) -> None:
    """Any bytes as messages to the RPCs: each call ends with a valid status code, or waits."""
    plain = PlainMember()
    paths = sorted(RPCS)
    calls: list[PlainCall] = []
    at = 0
    while at + 2 <= len(data):
        path, size = paths[data[at] % len(paths)], data[at + 1]
        body, at = data[at + 2 : at + 2 + size], at + 2 + size
        call = PlainCall(path)
        calls.append(call)
        if RPCS[path].client_streaming:
            handler = plain.methods[path].start(call)
            if call.status is None:
                handler.on_message(body)
            if call.status is None:
                handler.on_half_close()
        else:
            plain.methods[path].start(call, body)
    plain.settle()
    for call in calls:
        assert call.status is None or call.status[0] in CODES
    probe = PlainCall("/etcdserverpb.KV/Range")
    plain.methods[probe.path].start(probe, b"\x0a\x01k")
    plain.settle()
    assert probe.status is not None


TARGETS: dict[str, Callable[[bytes], None]] = {
    "frames": frame_layer,
    "bytes": raw_bytes,
    "headers": header_blocks,
    "requests": requests,
}
