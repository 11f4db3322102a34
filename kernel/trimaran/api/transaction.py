"""Decodes a TxnRequest: simple comparisons and operations by hand (see put.py), everything else with protobuf.

Half a dozen checks read both branches, and again when the request is applied. With protobuf's messages, this took three
quarters of the time of a compare-and-put. The result is always the same as protobuf's.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, TypeAlias

from trimaran.api import messages as pb
from trimaran.api.messages import DeleteRangeRequest
from trimaran.api.put import PutFields, parse_put
from trimaran.api.range import RangeFields, parse_range
from trimaran.api.wire import NUMBER_OCTETS, read_length

_by_protobuf: Final = pb.TxnRequest.FromString
_compare_by_protobuf: Final = pb.Compare.FromString
_delete_by_protobuf: Final = DeleteRangeRequest.FromString

# Tags of TxnRequest.
_COMPARE: Final = 0x0A
_SUCCESS: Final = 0x12
_FAILURE: Final = 0x1A
# Tags of RequestOp.
_RANGE: Final = 0x0A
_PUT: Final = 0x12
_DELETE_RANGE: Final = 0x1A
# Tags of Compare, and the field numbers of its union: the target's number plus 4.
_RESULT: Final = 0x08
_TARGET: Final = 0x10
_KEY: Final = 0x1A
_VALUE: Final = 0x3A
_VALUE_FIELD: Final = 7
_FIRST_FIELD: Final = 4
_LAST_FIELD: Final = 8

#: The union's field for each target, by the target's number.
_UNION: Final = ("version", "create_revision", "mod_revision", "value", "lease")
#: The target that compares values; its operand is empty if the union has none.
_VALUE_TARGET: Final = 3


class CompareFields:
    """A Compare. `operand` is the value to compare with: bytes for the target VALUE, otherwise a number.

    If the union has no field, or another one than the target's, it is the empty value or 0.
    """

    __slots__ = ("key", "operand", "range_end", "result", "target")

    def __init__(self, key: bytes, range_end: bytes, target: int, result: int, operand: bytes | int) -> None:
        self.key = key
        self.range_end = range_end
        self.target = target
        self.result = result
        self.operand = operand


class TxnFields:
    """The fields of a TxnRequest. Treat it as immutable."""

    __slots__ = ("compare", "failure", "success")

    def __init__(self, compare: list[CompareFields], success: list[Operation], failure: list[Operation]) -> None:
        self.compare = compare
        self.success = success
        self.failure = failure


#: A RequestOp; None is one without a request, which every check refuses.
Operation: TypeAlias = "PutFields | RangeFields | TxnFields | DeleteRangeRequest | None"


def parse_transaction(data: bytes) -> TxnFields:
    """Raises DecodeError for bytes that are not a TxnRequest."""
    request = _read(data)
    return _made(_by_protobuf(data)) if request is None else request


def _read(data: bytes) -> TxnFields | None:
    """None if protobuf must decode it."""
    request = TxnFields([], [], [])
    at, size = 0, len(data)
    while at < size:
        tag = data[at]
        n, at = read_length(data, at + 1)
        end = at + n
        if n < 0 or end > size:
            return None
        part = data[at:end]
        at = end
        if tag == _COMPARE:
            request.compare.append(_read_condition(part))
        elif tag in (_SUCCESS, _FAILURE):
            operation = _read_operation(part)
            if operation is None:
                return None
            branch = request.success if tag == _SUCCESS else request.failure
            branch.append(operation)
        else:
            return None
    return request


def _read_operation(part: bytes) -> Operation:
    """None if it is not exactly one request, or is a transaction: protobuf limits the depth of nesting."""
    if not part:
        return None
    n, at = read_length(part, 1)
    if n < 0 or at + n != len(part):
        return None
    tag = part[0]
    if tag == _PUT:
        return parse_put(part[at:])
    if tag == _RANGE:
        return parse_range(part[at:])
    if tag == _DELETE_RANGE:
        return _delete_by_protobuf(part[at:])
    return None


def _read_condition(part: bytes) -> CompareFields:
    key = value = b""
    target = result = number = field = 0
    at, size = 0, len(part)
    while at < size:
        tag = part[at]
        n, at = read_length(part, at + 1, NUMBER_OCTETS)
        if n < 0:
            return _condition(_compare_by_protobuf(part))
        if tag in (_KEY, _VALUE):
            end = at + n
            if end > size:
                return _condition(_compare_by_protobuf(part))
            if tag == _KEY:
                key = part[at:end]
            else:
                field, value = _VALUE_FIELD, part[at:end]
            at = end
        elif tag == _RESULT and n < 0x80:
            result = n
        elif tag == _TARGET and n < 0x80:
            target = n
        elif tag & 7 == 0 and _FIRST_FIELD <= tag >> 3 <= _LAST_FIELD and tag >> 3 != _VALUE_FIELD:
            field, number = tag >> 3, n
        else:
            return _condition(_compare_by_protobuf(part))
    fits = field == target + _FIRST_FIELD
    if target == _VALUE_TARGET:
        return CompareFields(key, b"", target, result, value if fits else b"")
    return CompareFields(key, b"", target, result, number if fits else 0)


# Conversion of messages decoded by protobuf.


def _made(request: pb.TxnRequest) -> TxnFields:
    conditions = [_condition(each) for each in request.compare]
    return TxnFields(conditions, _operations(request.success), _operations(request.failure))


def _condition(compare: pb.Compare) -> CompareFields:
    target = compare.target
    operand: bytes | int = getattr(compare, _UNION[target]) if 0 <= target < len(_UNION) else 0
    return CompareFields(compare.key, compare.range_end, target, compare.result, operand)


def _operations(ops: Iterable[pb.RequestOp]) -> list[Operation]:
    return [_operation(op) for op in ops]


def _operation(op: pb.RequestOp) -> Operation:
    which = op.WhichOneof("request")
    if which == "request_txn":
        return _made(op.request_txn)
    if which == "request_delete_range":
        return op.request_delete_range
    if which == "request_put":
        return parse_put(op.request_put.SerializeToString())
    if which == "request_range":
        return parse_range(op.request_range.SerializeToString())
    return None


def is_readonly(request: TxnFields) -> bool:
    """Whether a read can answer it: both branches have only Ranges (a nested transaction counts as a write)."""
    for ops in (request.success, request.failure):
        for op in ops:
            if not isinstance(op, RangeFields):
                return False
    return True


def is_serializable(request: TxnFields) -> bool:
    """Whether a member may answer from its own state: every operation is a serializable Range.

    Unlike in etcd, not if it only compares: such a request has not asked for a stale result.
    """
    if request.compare and not (request.success or request.failure):
        return False
    return all(
        isinstance(op, RangeFields) and op.serializable for ops in (request.success, request.failure) for op in ops
    )
