"""trimaran's own parsers of TxnRequest and RangeRequest give the same results as protobuf, for any bytes."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from google.protobuf.message import DecodeError
from hypothesis import example, given
from hypothesis import strategies as st

from trimaran.api import messages as pb
from trimaran.api.put import PutFields
from trimaran.api.range import RangeFields, parse_range
from trimaran.api.transaction import Operation, TxnFields, parse_transaction
from trimaran.api.wire import field_bytes, varint

_PUT = ("key", "value", "lease", "prev_kv", "ignore_value", "ignore_lease")
_RANGE = tuple(field.name for field in pb.RangeRequest.DESCRIPTOR.fields)
_UNION = {0: "version", 1: "create_revision", 2: "mod_revision", 3: "value", 4: "lease"}


def _fields(request: object, names: tuple[str, ...]) -> tuple[object, ...]:
    return tuple(getattr(request, name) for name in names)


def _ours(request: TxnFields) -> object:
    conditions = [(each.key, each.range_end, each.target, each.result, each.operand) for each in request.compare]
    return conditions, [_our_op(op) for op in request.success], [_our_op(op) for op in request.failure]


def _our_op(op: Operation) -> object:
    if isinstance(op, TxnFields):
        return _ours(op)
    if isinstance(op, PutFields):
        return _fields(op, _PUT)
    if isinstance(op, RangeFields):
        return _fields(op, _RANGE)
    return None if op is None else op.SerializeToString()


def _theirs(request: pb.TxnRequest) -> object:
    conditions = [
        (each.key, each.range_end, each.target, each.result, getattr(each, _UNION.get(each.target, ""), 0))
        for each in request.compare
    ]
    return conditions, [_their_op(op) for op in request.success], [_their_op(op) for op in request.failure]


def _their_op(op: pb.RequestOp) -> object:
    match op.WhichOneof("request"):
        case "request_txn":
            return _theirs(op.request_txn)
        case "request_put":
            return _fields(op.request_put, _PUT)
        case "request_range":
            return _fields(op.request_range, _RANGE)
        case "request_delete_range":
            return op.request_delete_range.SerializeToString()
    return None


def _read(read: Callable[[], object]) -> object:
    try:
        return read()
    except DecodeError:
        return DecodeError


def _number(tag: int) -> st.SearchStrategy[bytes]:
    numbers = st.one_of(st.integers(0, 200), st.integers(-(2**63), 2**63 - 1))
    return numbers.map(lambda n: varint(tag << 3) + varint(n))


def _bytes(tag: int, inner: st.SearchStrategy[bytes]) -> st.SearchStrategy[bytes]:
    return inner.map(lambda data: field_bytes(tag, data))


def _message(*fields: st.SearchStrategy[bytes]) -> st.SearchStrategy[bytes]:
    """Fields in any order, some of them twice, and sometimes invalid bytes."""
    rubbish = st.sampled_from([b"\x80", b"\x0a\x7f", b"\x08\x80", b"\xa0\x06\x01", b"\x0d1234", b"\x1c", b"\x00\x00"])
    often = st.one_of(*fields)
    return st.lists(st.one_of(*[often] * 15, rubbish), max_size=4).map(b"".join)


_KEY = st.binary(max_size=3)
_RANGES = _message(_bytes(1, _KEY), _bytes(2, _KEY), *map(_number, range(3, 14)))
_PUTS = _message(_bytes(1, _KEY), _bytes(2, _KEY), *map(_number, range(3, 7)))
_DELETES = _message(_bytes(1, _KEY), _bytes(2, _KEY), _number(3))
_COMPARES = _message(
    _bytes(3, _KEY), _bytes(7, _KEY), _bytes(64, _KEY), *map(_number, (1, 2, 4, 5, 6, 8)), _number(2), _number(1)
)


def _txns(depth: int) -> st.SearchStrategy[bytes]:
    kinds = [_bytes(1, _RANGES), _bytes(2, _PUTS), _bytes(3, _DELETES)]
    if depth:
        kinds.append(_bytes(4, _txns(depth - 1)))
    single = st.one_of(*kinds)
    ops = st.one_of(single, single, single, _message(*kinds))
    return _message(_bytes(1, _COMPARES), _bytes(2, ops), _bytes(3, ops))


@given(_txns(2))
@example(b"")
@example(b"\x12\x00")
@example(b"\x12\x02\x12\x00")
@example(b"\x0a\x05\x1a\x01k\x20\x01\x12\x04\x22\x02\x12\x00")
def test_a_transaction_of_any_bytes_is_read_as_protobuf_reads_it(data: bytes) -> None:
    expected = _read(lambda: _theirs(pb.TxnRequest.FromString(data)))
    assert _read(lambda: _ours(parse_transaction(data))) == expected


@given(_RANGES)
@example(b"")
@example(b"\x0a\x01k\x12\x05v")
@example(b"\x0a\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01k")
def test_a_range_of_any_bytes_is_read_as_protobuf_reads_it(data: bytes) -> None:
    expected = _read(lambda: _fields(pb.RangeRequest.FromString(data), _RANGE))
    assert _read(lambda: _fields(parse_range(data), _RANGE)) == expected


def test_transaction_depth_limit_matches_protobuf() -> None:
    """If one member accepted a request that another refuses, their data would differ."""

    def nested(depth: int) -> bytes:
        data = b""
        for _ in range(depth):
            data = field_bytes(2, field_bytes(4, data))
        return data

    def depth_max(parse: Callable[[bytes], Any]) -> int:
        return next(depth for depth in range(200) if _read(partial(parse, nested(depth + 1))) is DecodeError)

    assert depth_max(parse_transaction) == depth_max(pb.TxnRequest.FromString)
