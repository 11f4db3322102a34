"""Whatever bytes a client sends, a method ends the call or waits; it raises no exception, and the member keeps running."""

from __future__ import annotations

from typing import Any

import pytest
from google.protobuf.descriptor import FieldDescriptor
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from tests.kernel.member.plain import PlainCall, PlainMember
from trimaran.api.call import StreamHandler
from trimaran.api.messages import PutRequest, RangeRequest
from trimaran.api.services import RPCS

PATHS = sorted(RPCS)
_INT64 = st.sampled_from([0, 1, -1, 2, 5, 77, 2**31 - 1, 2**63 - 1, -(2**63)])
_VALUES: dict[int, st.SearchStrategy[Any]] = {
    FieldDescriptor.TYPE_BYTES: st.sampled_from([b"", b"a", b"b", b"\0", b"k", b"k\xff"]),
    FieldDescriptor.TYPE_STRING: st.sampled_from(["", "3.5.0", "9" * 5_000 + ".1", "\u0663.\u0664", "etcdserverpb.KV"]),
    FieldDescriptor.TYPE_BOOL: st.booleans(),
    FieldDescriptor.TYPE_ENUM: st.sampled_from([0, 1, 2, 3, 4, 77, -1, 2**31 - 1, -(2**31)]),
    FieldDescriptor.TYPE_UINT64: st.sampled_from([0, 1, 2**64 - 1]),
    FieldDescriptor.TYPE_UINT32: st.sampled_from([0, 1, 2**32 - 1]),
    FieldDescriptor.TYPE_INT32: st.sampled_from([0, 1, -1, 2**31 - 1]),
    FieldDescriptor.TYPE_INT64: _INT64,
}
_DEPTH_MAX = 4


def fill(draw: st.DrawFn, message: Any, depth: int = 0) -> None:
    for spec in message.DESCRIPTOR.fields:
        if draw(st.booleans()):
            continue
        repeated = isinstance(getattr(message, spec.name), type(message.DESCRIPTOR.fields)) or hasattr(
            getattr(message, spec.name), "add" if spec.message_type else "append"
        )
        for _ in range(draw(st.integers(0, 2)) if repeated else 1):
            if spec.message_type is not None:
                if depth < _DEPTH_MAX:
                    inner = getattr(message, spec.name).add() if repeated else getattr(message, spec.name)
                    if not repeated:
                        inner.SetInParent()
                    fill(draw, inner, depth + 1)
            elif repeated:
                getattr(message, spec.name).append(draw(_VALUES[spec.type]))
            else:
                setattr(message, spec.name, draw(_VALUES[spec.type]))


@st.composite
def requests(draw: st.DrawFn) -> tuple[str, bytes]:
    path = draw(st.sampled_from(PATHS))
    if draw(st.integers(0, 9)) == 0:
        return path, draw(st.binary(max_size=20))
    message = RPCS[path].request()
    fill(draw, message)
    data: bytes = message.SerializeToString()
    return path, data[: len(data) - draw(st.sampled_from([0, 0, 0, 1]))]


class Calls:
    """The calls of one client: one stream for each streaming RPC, and a new call for each unary request."""

    def __init__(self, plain: PlainMember) -> None:
        self.plain = plain
        self.streams: dict[str, tuple[PlainCall, StreamHandler]] = {}

    def send(self, path: str, data: bytes) -> None:
        if not RPCS[path].client_streaming:
            self.plain.methods[path].start(PlainCall(path), data)
            return
        call, handler = self.streams.get(path) or self.plain.stream(path)
        if call.status is None:
            handler.on_message(data)
        if call.status is None:
            self.streams[path] = call, handler
        else:
            self.streams.pop(path, None)


@settings(max_examples=150, deadline=None, suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large])
@given(st.lists(st.tuples(requests(), st.sampled_from(["wait", "settle", "time"])), max_size=12))
def test_no_request_breaks_the_member(script: list[tuple[tuple[str, bytes], str]]) -> None:
    plain = PlainMember()
    calls = Calls(plain)
    for (path, data), then in script:
        calls.send(path, data)
        if then == "settle":
            plain.settle()
        elif then == "time":
            plain.run(0.3)
    plain.settle()
    plain.call("/etcdserverpb.KV/Range", RangeRequest(key=b"untouched"))
    put = plain.start("/etcdserverpb.KV/Put", PutRequest(key=b"untouched"))
    plain.settle()
    assert put.status is not None


@pytest.mark.parametrize("depth", [40, 90, 150, 5_000])
def test_a_deeply_nested_transaction_is_refused_and_not_recursed_into(depth: int) -> None:
    def framed(number: int, payload: bytes) -> bytes:
        size, head = len(payload), bytearray([number << 3 | 2])
        while size > 0x7F:
            head.append(size & 0x7F | 0x80)
            size >>= 7
        return bytes([*head, size]) + payload

    data = b""
    for _ in range(depth):
        data = framed(2, framed(4, data))
    plain = PlainMember()
    call = PlainCall("/etcdserverpb.KV/Txn")
    plain.methods[call.path].start(call, data)
    plain.settle()
    assert call.status is not None
