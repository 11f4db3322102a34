"""Comparisons: the conditions of a transaction.

Pure. A comparison over a range is true if it is true for every key of the range.
Source: etcd server/etcdserver/txn/txn.go (behaviour).
"""

from __future__ import annotations

from collections.abc import Generator
from typing import TYPE_CHECKING, Final

from trimaran.api import messages as pb
from trimaran.api.transaction import CompareFields
from trimaran.api.wire import decode_kv, lease_of, lineage, mod_revision
from trimaran.mvcc.pace import BYTES_PER_KEY, KEYS_PER_DISK_READ, Pace
from trimaran.mvcc.store import Store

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


def holds_at(store: Store, condition: CompareFields, revision: int, pace: Pace) -> Generator[None, None, bool]:
    """`holds` for the state at `revision`, in slices. Raises CompactedRevision."""
    target, result, operand = condition.target, condition.result, condition.operand
    is_empty = True
    for part in store.costed_slices(condition.key, condition.range_end, revision, 0):
        is_empty = is_empty and not part.kvs
        if isinstance(operand, int) and not _numbers_relate(target, result, part.kvs, operand):
            return False
        for wire in part.kvs if target == _VALUE else ():
            store.check_readable(revision)
            whole = store.whole(wire)
            if not _relates(result, _field(target, whole), operand):
                return False
            if pace.ends_slice((0 if whole is wire else KEYS_PER_DISK_READ) + len(whole) // BYTES_PER_KEY):
                yield
        if pace.ends_slice(part.cost):
            yield
    return not is_empty or (target != _VALUE and _relates(result, 0, operand))


def _numbers_relate(target: int, result: int, wires: list[bytes], operand: int) -> bool:
    """Neighbouring keys often have the same number, which is then compared once."""
    last = -1
    for at, wire in enumerate(wires):
        number = _number(target, wire)
        if (number != last or not at) and not _relates(result, number, operand):
            return False
        last = number
    return True


def _field(target: int, wire: bytes) -> bytes | int:
    """The field of a KeyValue that `target` names; 0 for a target unknown to etcd."""
    return decode_kv(wire).value if target == _VALUE else _number(target, wire)


def _number(target: int, wire: bytes) -> int:
    if target == _MOD:
        return mod_revision(wire)
    if target == _LEASE:
        return lease_of(wire)
    created, _, version = lineage(wire)
    if target == _VERSION:
        return version
    return created if target == _CREATE else 0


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
