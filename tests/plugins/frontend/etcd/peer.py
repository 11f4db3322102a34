"""An HTTP/2 client for tests that can also make invalid frames, and a member that echoes requests."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from struct import Struct
from typing import Any, NamedTuple

import hpack

from trimaran.api.call import Call, Method
from trimaran.api.long_message import LongMessage, reply_long
from trimaran.hooks.frontend import Condition
from trimaran.hooks.log import Logger
from trimaran.member.base.request_trace import RequestTraces
from trimaran.metrics.family import Family, gauge
from trimaran_etcd.call import CallSession
from trimaran_etcd.context import CallContext
from trimaran_etcd.deadlines import DeadlineWheel
from trimaran_etcd.gateway.queue import SliceQueue
from trimaran_etcd.grpc import RequestHead, head_parser
from trimaran_etcd.h2.connection import Connection, Limits
from trimaran_etcd.h2.shared_limits import SharedUsage
from trimaran_etcd.metrics.calls import CallMetrics
from trimaran_h2 import frames as f

_HEAD = Struct(">IBI")
_U32 = Struct(">I")


class Frame(NamedTuple):
    kind: int
    flags: int
    stream_id: int
    payload: bytes

    @property
    def code(self) -> f.ErrorCode:
        """The error code of a RST_STREAM or GOAWAY frame."""
        return f.ErrorCode(_U32.unpack(self.payload[:4] if self.kind == f.RST_STREAM else self.payload[4:8])[0])


def message(payload: bytes, compressed: int = 0) -> bytes:
    """A gRPC length-prefixed message."""
    return bytes((compressed,)) + _U32.pack(len(payload)) + payload


def settings(**values: int) -> bytes:
    return f.settings_frame({getattr(f, name.upper()): value for name, value in values.items()})


HELLO = f.PREFACE + settings()


class Peer:
    """Makes a client's frames, and parses the server's."""

    def __init__(self) -> None:
        self.encoder = hpack.Encoder()
        self.decoder = hpack.Decoder()
        self._buffer = b""

    def block(self, path: str = "/test.Echo/Unary", **extra: str) -> bytes:
        """A request's header block; an extra field with value "" removes the standard one."""
        fields = {
            ":method": "POST",
            ":scheme": "http",
            ":path": path,
            ":authority": "localhost",
            "content-type": "application/grpc",
            "te": "trailers",
        }
        for name, value in extra.items():
            real = name.replace("__", ":").replace("_", "-")
            if value:
                fields[real] = value
            else:
                del fields[real]
        return self.encoder.encode(list(fields.items()))

    def request(self, stream_id: int, payload: bytes = b"hi", path: str = "/test.Echo/Unary", **extra: str) -> bytes:
        body = message(payload)
        return self.headers(stream_id, path, False, **extra) + f.frame(f.DATA, f.END_STREAM, stream_id, body)

    def headers(self, stream_id: int, path: str = "/test.Echo/Unary", end: bool = False, **extra: str) -> bytes:
        flags = f.END_HEADERS | (f.END_STREAM if end else 0)
        return f.frame(f.HEADERS, flags, stream_id, self.block(path, **extra))

    def frames(self, data: bytes) -> list[Frame]:
        """The complete frames in the server's data; an incomplete one is kept for the next call."""
        data = self._buffer + data
        found = []
        while len(data) >= 9:
            word, flags, stream_id = _HEAD.unpack_from(data)
            if len(data) < 9 + (word >> 8):
                break
            found.append(Frame(word & 0xFF, flags, stream_id, data[9 : 9 + (word >> 8)]))
            data = data[9 + (word >> 8) :]
        self._buffer = data
        return found

    def fields(self, frame: Frame) -> dict[str, str]:
        return {str(name): str(value) for name, value in self.decoder.decode(frame.payload)}


class EchoStream:
    """Sends each message back, and ends when the client ends its side."""

    def __init__(self, call: Call) -> None:
        self.call = call

    def on_message(self, message: bytes) -> None:
        self.call.send(message)

    def on_half_close(self) -> None:
        self.call.finish()


class FakeLog:
    def __init__(self) -> None:
        self.events: list[tuple[str, dict[str, Any]]] = []

    def debug(self, event: str, **values: Any) -> None:
        self.events.append((event, values))

    def info(self, event: str, **values: Any) -> None:
        self.debug(event, **values)

    def warning(self, event: str, **values: Any) -> None:
        self.debug(event, **values)

    def error(self, event: str, **values: Any) -> None:
        self.debug(event, **values)


class EchoMember:
    """A `Served` with unary and streaming echoes, a call that waits for the test, and one that raises an error."""

    def __init__(self, max_request_bytes: int = 1_572_864) -> None:
        self.max_request_bytes = max_request_bytes
        self.fake_log = FakeLog()
        self.log: Logger = self.fake_log
        self.waiting: list[Any] = []
        self.flushes: list[Callable[[], None]] = []
        self.healthy = True
        methods = [
            Method("/test.Echo/Unary", False, False, self.unary),
            Method("/test.Echo/Big", False, False, self.big),
            Method("/test.Echo/Long", False, False, self.long),
            Method("/test.Echo/Later", False, False, self.later),
            Method("/test.Echo/Count", False, True, self.count),
            Method("/test.Echo/Open", False, True, self.later),
            Method("/test.Echo/Chat", True, True, EchoStream),
            Method("/test.Echo/Broken", False, False, self.broken),
            Method("/test.Echo/Name", False, False, self.name),
            # The method that health probes call.
            Method("/etcdserverpb.KV/Range", False, False, self.unary),
        ]
        self.methods: Mapping[str, Method] = {method.path: method for method in methods}

    def at_turn_end(self, flush: Callable[[], None]) -> None:
        self.flushes.append(flush)

    def with_turn(self, work: Callable[[], None]) -> None:
        work()

    def turn_end(self) -> None:
        for flush in self.flushes:
            flush()

    def version(self) -> Mapping[str, str]:
        return {"etcdserver": "3.6.0", "etcdcluster": "3.6.0"}

    def raft_status(self) -> Mapping[str, Any]:
        return {"raftState": "StateLeader"}

    def health(self) -> tuple[bool, str]:
        return self.healthy, "" if self.healthy else "RAFT NO LEADER"

    def condition(self) -> Condition:
        return Condition(has_leader=self.healthy)

    def figures(self) -> Sequence[Family]:
        return [gauge("test_answer", "What is asked for.", 42)]

    def follow(self) -> RequestTraces:
        return RequestTraces(lambda: 0)

    @staticmethod
    def unary(call: Call, message: bytes) -> None:
        call.reply(message)

    @staticmethod
    def big(call: Call, message: bytes) -> None:
        call.reply(b"x" * int(message))

    def long(self, call: Any, request: bytes) -> None:
        self.long_message = LongMessage(b"head")
        self.long_message.add_kvs([bytes([n % 256]) * 1000 for n in range(int(request))])
        self.long_bytes = self.long_message.joined()
        reply_long(call, self.long_message)

    def later(self, call: Call, message: bytes) -> None:
        del message
        self.waiting.append(call)

    @staticmethod
    def count(call: Call, message: bytes) -> None:
        for number in range(int(message)):
            call.send(b"%d" % number)
        call.finish()

    @staticmethod
    def broken(call: Call, message: bytes) -> None:
        raise RuntimeError(f"a bug in a handler, for {len(message)} bytes")

    @staticmethod
    def name(call: Call, message: bytes) -> None:
        del message
        call.reply(f"{call.common_name}|{call.peer}|{call.metadata.get('token', '')}".encode())


@dataclass
class Clock:
    now: float = 1000.0

    def __call__(self) -> float:
        return self.now


class Bench:
    """One connection without a socket: a peer, the frame layer, calls and a member."""

    def __init__(
        self,
        limits: Limits | None = None,
        member: EchoMember | None = None,
        hello: bytes = HELLO,
        usage: SharedUsage | None = None,
    ) -> None:
        self.member = member or EchoMember()
        self.clock = Clock()
        self.wheel = DeadlineWheel()
        self.peer = Peer()
        self.metrics = CallMetrics()
        parse = head_parser(self.member.methods, metrics=self.metrics)
        member = self.member
        context = CallContext(
            member.log,
            member.max_request_bytes,
            self.wheel,
            self.clock,
            lambda: None,
            SliceQueue(),
            stopwatch=lambda: 0.0,
        )
        session = CallSession(context, "peer:1", "")
        self.woken = 0
        self.connection: Connection[RequestHead] = Connection(
            limits or Limits(), parse, session.accept, self._wake, self.clock.now, usage
        )
        if hello:
            self.take()
            self.send(hello)

    def _wake(self) -> None:
        self.woken += 1

    def send(self, data: bytes) -> list[Frame]:
        """Give bytes to the server; return the frames that it sends."""
        self.connection.receive(data, self.clock.now)
        return self.take()

    def take(self) -> list[Frame]:
        """All frames that the server sends to a socket that accepts everything."""
        connection = self.connection
        data = b""
        while connection.out:
            if connection.table_size_pending:
                connection.announce_table_size()
            data += b"".join(connection.out)
            connection.out.clear()
            connection.out_bytes = 0
            connection.pump()
        return self.peer.frames(data)

    def take_rest(self, stream_id: int) -> list[Frame]:
        """Open the windows of one stream, and return the frames that waited for them."""
        return self.send(f.window_update_frame(stream_id, 2**20) + f.window_update_frame(0, 2**20))

    def take_once(self) -> list[Frame]:
        """Only the frames that are ready for the socket now, without later ones."""
        data = b"".join(self.connection.out)
        self.connection.out.clear()
        self.connection.out_bytes = 0
        return self.peer.frames(data)

    def status(self, frames: list[Frame]) -> tuple[int, str]:
        """grpc-status and grpc-message of the last HEADERS."""
        fields = [self.peer.fields(frame) for frame in frames if frame.kind == f.HEADERS][-1]
        return int(fields["grpc-status"]), fields.get("grpc-message", "")


def data_of(frames: list[Frame], stream_id: int) -> bytes:
    return b"".join(frame.payload for frame in frames if frame.kind == f.DATA and frame.stream_id == stream_id)
