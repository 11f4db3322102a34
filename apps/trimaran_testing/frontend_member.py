"""A member for tests of frontends: it has methods at paths of the API, and the test controls its calls.

Its responses contain the request, so that frontends that translate messages can be tested as well as those that forward
them.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, NoReturn

from trimaran.api import messages as pb
from trimaran.api.call import Call, Method
from trimaran.hooks.frontend import Condition, RequestTraces
from trimaran.hooks.log import Logger
from trimaran.metrics.family import Family
from trimaran_testing.recording import KeptLog

PUT = "/etcdserverpb.KV/Put"
SNAPSHOT = "/etcdserverpb.Maintenance/Snapshot"
WATCH = "/etcdserverpb.Watch/Watch"
#: The same as etcd's.
MAX_REQUEST_BYTES = 1_572_864
#: With this key, the method raises.
BUG = b"a bug"
#: With this key, the call is kept for the test to respond to.
LATER = b"later"
#: With this key, the call fails with this code and text, which has characters that protocols often handle wrongly.
WRONG = b"wrong"
CODE, TEXT = 9, 'etcdserver: "no" — 100 % wrong\n\t名前'


class FakeMember:
    """See trimaran.hooks.frontend.Served.

    Attributes:
        calls: all calls that were started, in order.
        requests: all Put requests that were received.
        heard: the messages of clients on Watch calls; None for the end of a client's messages.
    """

    def __init__(self) -> None:
        self.max_request_bytes = MAX_REQUEST_BYTES
        self.kept_log = KeptLog()
        self.log: Logger = self.kept_log
        self.calls: list[Call] = []
        self.requests: list[pb.PutRequest] = []
        self.heard: list[pb.WatchRequest | None] = []
        self._flushes: list[Callable[[], None]] = []
        methods = (
            Method(PUT, False, False, self._put),
            Method(SNAPSHOT, False, True, lambda call, _: self.calls.append(call)),
            Method(WATCH, True, True, self._watch),
        )
        self.methods: Mapping[str, Method] = {method.path: method for method in methods}

    def _put(self, call: Call, message: bytes) -> None:
        self.calls.append(call)
        request = pb.PutRequest.FromString(message)
        self.requests.append(request)
        if request.key == BUG:
            raise RuntimeError("a bug that the test requested")
        if request.key == WRONG:
            call.fail(CODE, TEXT)
        elif request.key != LATER:
            call.reply(put_response(request).SerializeToString())

    def _watch(self, call: Call) -> _Watch:
        self.calls.append(call)
        return _Watch(self, call)

    def client(self, peer: str, *, token: str = "", common_name: str = "") -> NoReturn:  # noqa: ARG002
        """Raises TypeError: a client needs a real member."""
        raise TypeError("FakeMember has no store: test a frontend that uses `client` with trimaran.open_node")

    def at_turn_end(self, flush: Callable[[], None]) -> None:
        self._flushes.append(flush)

    def with_turn(self, work: Callable[[], None]) -> None:
        work()

    def turn(self, work: Callable[[], object]) -> None:
        """Simulates the node: does work that was not caused by a call of the frontend, then flushes."""
        work()
        for flush in self._flushes:
            flush()

    def version(self) -> Mapping[str, str]:
        return {"etcdserver": "3.5.0", "etcdcluster": "3.5.0"}

    def raft_status(self) -> Mapping[str, Any]:
        return {"raftState": "StateLeader"}

    def health(self) -> tuple[bool, str]:
        return True, ""

    def condition(self) -> Condition:
        return Condition()

    def figures(self) -> Sequence[Family]:
        return ()

    def follow(self) -> RequestTraces:
        return RequestTraces(lambda: 0)


class _Watch:
    """Responds to each message with an event for its key."""

    def __init__(self, member: FakeMember, call: Call) -> None:
        self._member, self._call = member, call

    def on_message(self, message: bytes) -> None:
        request = pb.WatchRequest.FromString(message)
        self._member.heard.append(request)
        self._call.send(event(request).SerializeToString())

    def on_half_close(self) -> None:
        self._member.heard.append(None)
        self._call.finish()


def put_response(request: pb.PutRequest) -> pb.PutResponse:
    return pb.PutResponse(prev_kv=pb.KeyValue(key=request.key, value=request.value))


def event(request: pb.WatchRequest) -> pb.WatchResponse:
    return pb.WatchResponse(events=[pb.Event(kv=pb.KeyValue(key=request.create_request.key))])


def blob(number: int, size: int) -> pb.SnapshotResponse:
    return pb.SnapshotResponse(remaining_bytes=number, blob=number.to_bytes(4, "big") * (size // 4))
