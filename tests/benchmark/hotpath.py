"""The path of a request through a member, from bytes in to bytes out, in a plain loop: `counts.py` counts this.

The frame layer, the calls, the services, Raft, the segment log (with its real file), apply, the response: everything
that runs in Python for a request, except trio's scheduler and the socket, whose cost depends on timing.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, TypeVar

from google.protobuf.message import Message

from tests.kernel.member.auth_fakes import Guarded
from tests.kernel.member.plain import PlainMember
from tests.lib.server.pipeline.gated import install
from tests.plugins.frontend.etcd.peer import HELLO, FakeLog, Peer, message
from trimaran.api import messages as pb
from trimaran.raft import HardState, SnapshotMeta
from trimaran.runtime.base.jobs import StoreJobs
from trimaran.runtime.cluster.offers import Received
from trimaran.runtime.storage.persistence import Persistence
from trimaran_etcd.call import CallSession
from trimaran_etcd.context import CallContext
from trimaran_etcd.deadlines import DeadlineWheel
from trimaran_etcd.gateway.queue import SliceQueue
from trimaran_etcd.grpc import RequestHead, head_parser
from trimaran_etcd.h2.connection import Connection, Limits
from trimaran_h2 import frames as f
from trimaran_policy.policy import Policy
from trimaran_policy.roles import parse
from trimaran_segments.log import SegmentLog

T = TypeVar("T")


class _InPlace:
    """Runs each job immediately, in the same thread."""

    def submit(self, job: Callable[[], T], done: Callable[[T | Exception], None], *, short: bool = False) -> None:
        done(job())


class _Later:
    """Stands for the state's thread, which no request waits for: it never runs its jobs."""

    def submit(self, job: Callable[[], T], done: Callable[[T | Exception], None], *, short: bool = False) -> None:
        pass


class _Owner:
    """What persistence needs of a node, and a session of a frontend's `Served`. Time stands still."""

    def __init__(self) -> None:
        self.log = FakeLog()
        self.max_request_bytes = 1 << 20

    def now(self) -> float:
        return 100.0

    def wake(self) -> None:
        pass

    def send(self) -> None:
        raise AssertionError("a member alone has nobody to write to")

    def claim(self, meta: SnapshotMeta) -> Received:
        raise AssertionError(f"nobody sends {meta}")

    def log_written(self, took_s: float, entries: int, at: float) -> None:
        pass

    def log_cut(self, index: int) -> None:
        pass

    def installed(self, index: int) -> None:
        raise AssertionError(f"a snapshot at {index}")

    def store_failed(self, which: str, error: Exception) -> None:
        raise error


class Lane:
    """A client's connection to the member: sends bytes, and collects the responses."""

    def __init__(self, path: HotPath) -> None:
        self._path = path
        self._peer = Peer()
        self._stream_id = -1
        member: Any = path.owner
        context = CallContext(
            member.log, member.max_request_bytes, DeadlineWheel(), path.owner.now, lambda: None, SliceQueue()
        )
        session = CallSession(context, "peer:1", "")
        limits = Limits(concurrent_streams_max=10_000)
        self.connection: Connection[RequestHead] = Connection(
            limits, path.parse, session.accept, lambda: None, path.owner.now()
        )
        windows = f.settings_frame({f.INITIAL_WINDOW_SIZE: f.WINDOW_BYTES_MAX})
        hello = HELLO + windows + f.window_update_frame(0, f.WINDOW_BYTES_MAX - f.WINDOW_BYTES_DEFAULT)
        self.connection.receive(hello, path.owner.now())
        self.take()

    def unary(self, path: str, request: Message, times: int = 1) -> bytes:
        """The bytes of this many requests, each on a new stream."""
        body = request.SerializeToString()
        return b"".join(
            self._peer.request(self._next_stream(), body, path, **self._path.metadata) for _ in range(times)
        )

    def open(self, path: str) -> int:
        """Start a stream of requests; returns its id."""
        stream_id = self._next_stream()
        self.send(self._peer.headers(stream_id, path, **self._path.metadata))
        return stream_id

    @staticmethod
    def part(stream_id: int, requests: Sequence[Message]) -> bytes:
        """The bytes of more requests on a stream."""
        return b"".join(f.frame(f.DATA, 0, stream_id, message(each.SerializeToString())) for each in requests)

    def send(self, data: bytes) -> bytes:
        """Give the member one chunk from the socket, and let it run once; returns everything that it sends."""
        self.connection.receive(data, self._path.owner.now())
        self._path.turn()
        assert not self.connection.finished, "the connection was ended: a frame was too large, or wrong"
        return self.take()

    def take(self) -> bytes:
        connection = self.connection
        connection.count_streams()
        data = []
        while connection.out:
            data += connection.out
            connection.out.clear()
            connection.out_bytes = 0
            if connection.ready:
                connection.pump()
        return b"".join(data)

    def _next_stream(self) -> int:
        self._stream_id += 2
        return self._stream_id


def _member_with(access):
    """Also returns the metadata of a user who may use the keys under "count/". A policy comes with an observer."""
    if not access:
        return PlainMember(), {}
    guarded = Guarded()
    permission = pb.Permission(permType=pb.Permission.READWRITE, key=b"count/", range_end=b"count0")
    guarded.ask("RoleGrantPermission", pb.AuthRoleGrantPermissionRequest(name="write", perm=permission))
    guarded.enable()
    if access == "policy":
        rules = b'[roles.app]\nusers = ["writer"]\nallow = [{ prefix = "count/", access = "readwrite" }]'
        install(guarded.plain, Policy(parse(rules)).authorize)
    return guarded.plain, guarded.metadata("writer")


class HotPath:
    """A member that leads alone, with a segment log in `folder`. `access` is "auth", "policy" or empty."""

    def __init__(self, folder: Path, access: str = "") -> None:
        plain, self.metadata = _member_with(access)
        self.member = plain.member
        self.owner = _Owner()
        self.parse = head_parser(plain.methods)
        log = SegmentLog(folder, segment_bytes=1 << 20)
        log.load()
        log.append(plain.logged, HardState(plain.raft.term, plain.raft.vote, plain.raft.commit))
        self._log = log
        stores = StoreJobs(log, plain.store, _InPlace(), _Later(), _Later())
        self._persistence = Persistence(self.member, stores, self.owner)

    def close(self) -> None:
        self._log.close()

    def turn(self) -> None:
        self._persistence.advance()
        assert not self.member.take_messages(), "a member alone has nobody to write to"
        self._persistence.save()
        while self.member.background():
            self._persistence.advance()
