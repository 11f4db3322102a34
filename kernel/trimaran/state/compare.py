"""Comparisons: the conditions of a transaction.

Pure. A comparison over a range is true if it is true for every key of the range.
Source: etcd server/etcdserver/txn/txn.go (behaviour).
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from trimaran.api import messages as pb
from trimaran.api.transaction import CompareFields
from trimaran.api.wire import decode_kv, lease_of, lineage

if TYPE_CHECKING:
    from trimaran.state.kv import KeyReader

# Looked up once: reading an attribute of a message class costs as much as the comparison itself.
_VERSION: Final = int(pb.Compare.VERSION)
_CREATE: Final = int(pb.Compare.CREATE)
_MOD: Final = int(pb.Compare.MOD)
_VALUE: Final = int(pb.Compare.VALUE)
_LEASE: Final = int(pb.Compare.LEASE)
_EQUAL: Final = int(pb.Compare.EQUAL)
_NOT_EQUAL: Final = int(pb.Compare.NOT_EQUAL)
_GREATER: Final = int(pb.Compare.GREATER)
_LESS: Final = int(pb.Compare.LESS)


def holds(reader: KeyReader, condition: CompareFields) -> bool:
    """Whether the comparison is true for the newest state of `reader`.

    A missing key has revision, version and lease 0. Comparing its value is always false, even with the empty value,
    because the protocol cannot tell a missing value from an empty one.
    """
    if condition.range_end:
        wires = reader.range(condition.key, condition.range_end, stubs=True).kvs
        if wires:
            for wire in wires:
                whole = reader.whole(wire) if condition.target == _VALUE else wire
                if not _relates(condition.result, _field(condition.target, whole), condition.operand):
                    return False
            return True
    else:
        found = reader.get(condition.key) if condition.target == _VALUE else reader.peek(condition.key)
        if found is not None:
            return _relates(condition.result, _field(condition.target, found), condition.operand)
    return condition.target != _VALUE and _relates(condition.result, 0, condition.operand)


def _field(target: int, wire: bytes) -> bytes | int:
    """The field of a KeyValue that `target` names; 0 for a target unknown to etcd."""
    if target == _VALUE:
        return decode_kv(wire).value
    if target == _LEASE:
        return lease_of(wire)
    created, modified, version = lineage(wire)
    if target == _VERSION:
        return version
    if target == _CREATE:
        return created
    return modified if target == _MOD else 0


def _relates(result: int, have: bytes | int, want: bytes | int) -> bool:
    if result == _EQUAL:
        return have == want
    if result == _NOT_EQUAL:
        return have != want
    if result == _GREATER:
        return have > want  # type: ignore[operator]  # both are of one type, chosen by the target
    if result == _LESS:
        return have < want  # type: ignore[operator]
    return True
