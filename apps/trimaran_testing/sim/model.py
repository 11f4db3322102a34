"""A minimal model of the store: the response to a request in a given state, and the changes.

Pure, and written only from the API's description. It shares no code with mvcc or state, so that it does not repeat
their bugs; it uses only the client's types. A state is a plain dict from key to KeyValue; `execute` never changes it.
Source: etcd api/etcdserverpb/rpc.proto, Documentation/learning/api.md (KV, revisions, versions).
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Mapping
from typing import Any, Final

from trimaran.api.keyrange import KeyRange
from trimaran_client.data.requests import Compare, Delete, Get, Op, Put, Relation, Target, Txn, encode_key
from trimaran_client.data.values import (
    DeleteResult,
    Event,
    EventKind,
    KeyValue,
    OpResult,
    PutResult,
    RangePage,
    TxnResult,
)
from trimaran_testing.sim.rpc import Request, Result, Revoke, keys_of

State = Mapping[bytes, KeyValue]
#: The new state of each changed key; None if it was deleted.
Changes = Mapping[bytes, KeyValue | None]

_RELATIONS: Final[Mapping[Relation, Callable[[Any, Any], bool]]] = {
    Relation.EQUAL: operator.eq,
    Relation.GREATER: operator.gt,
    Relation.LESS: operator.lt,
    Relation.NOT_EQUAL: operator.ne,
}
_ABSENT: Final = KeyValue(b"")


class ModelResult:
    __slots__ = ("changes", "result")

    def __init__(self, result: Result, changes: Changes) -> None:
        self.result = result
        self.changes = changes


def execute(state: State, request: Request, revision: int) -> ModelResult:
    """The result of `request` as the transaction with this revision if it changes anything, or else as a read."""
    changes: dict[bytes, KeyValue | None] = {}
    result: Result = None
    if isinstance(request, Revoke):
        changes.update(ended(state, request.id))
    elif isinstance(request, (Get, Put, Delete, Txn)):
        result = _op(state, request, revision, changes)
    return ModelResult(result, changes)


def ended(state: State, lease: int) -> dict[bytes, None]:
    """The keys that are deleted when the lease ends."""
    return {key: None for key, kv in state.items() if kv.lease == lease}


def changed(state: State, changes: Changes) -> dict[bytes, KeyValue]:
    """The state after the changes."""
    after = dict(state)
    for key, kv in changes.items():
        if kv is None:
            after.pop(key, None)
        else:
            after[key] = kv
    return after


def event(before: State, key: bytes, kv: KeyValue | None, revision: int) -> Event:
    """The watch event for one change, with the previous state."""
    prev = before.get(key)
    if kv is None:
        return Event(EventKind.DELETE, KeyValue(key, mod_revision=revision), prev)
    return Event(EventKind.PUT, kv, prev)


def holds(state: State, compare: Compare) -> bool:
    """A comparison of a value is false for a key that does not exist; the numbers of such a key are all 0."""
    kv = state.get(encode_key(compare.key))
    if kv is None and compare.target is Target.VALUE:
        return False
    kv = kv or _ABSENT
    seen: object = {
        Target.VERSION: kv.version,
        Target.CREATE: kv.create_revision,
        Target.MOD: kv.mod_revision,
        Target.VALUE: kv.value,
        Target.LEASE: kv.lease,
    }[compare.target]
    return _RELATIONS[compare.relation](seen, compare.operand)


def _op(state: State, op: Op, revision: int, changes: dict[bytes, KeyValue | None]) -> OpResult:
    """One operation, on the state after the earlier operations of its transaction."""
    if isinstance(op, Txn):
        succeeded = all(holds(state, compare) for compare in op.compare)
        ops = op.success if succeeded else op.failure
        return TxnResult(0, succeeded, tuple([_op(state, each, revision, changes) for each in ops]))
    if isinstance(op, Put):
        key = encode_key(op.key)
        before = changes[key] if key in changes else state.get(key)
        create, version = (before.create_revision, before.version + 1) if before else (revision, 1)
        changes[key] = KeyValue(key, op.value, create, revision, version, op.lease)
        return PutResult(0, before if op.prev_kv else None)
    kvs = _read(state, changes, keys_of(op))
    if isinstance(op, Get):
        return RangePage(0, kvs[: op.limit or None], len(kvs), 0 < op.limit < len(kvs))
    changes.update((kv.key, None) for kv in kvs)
    return DeleteResult(0, len(kvs), kvs if op.prev_kv else ())


def _read(state: State, changes: Changes, keys: KeyRange) -> tuple[KeyValue, ...]:
    if keys.is_point:
        kv = changes[keys.start] if keys.start in changes else state.get(keys.start)
        return () if kv is None else (kv,)
    if changes:
        state = changed(state, changes)
    return tuple(state[key] for key in sorted(state) if key in keys)
