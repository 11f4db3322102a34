"""Transactions: compare, choose branches, check, then write, all at one revision.

All comparisons, including those of nested transactions, and all checks of the chosen branches use the state before the
transaction. Only then is anything written, so a transaction is applied completely or not at all.
Source: etcd server/etcdserver/txn/txn.go (behaviour).
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from typing import Final, TypeAlias

from trimaran.api.errors import Compacted
from trimaran.api.long_message import LongMessage
from trimaran.api.messages import DeleteRangeRequest
from trimaran.api.put import PutFields
from trimaran.api.range import RangeFields
from trimaran.api.transaction import TxnFields
from trimaran.api.wire import field_bytes, varint
from trimaran.mvcc.store import Store
from trimaran.mvcc.txn import WriteTxn
from trimaran.state import compare, kv
from trimaran.state.kv import Header, KeyReader
from trimaran.state.leases import Lessor
from trimaran.state.sliced_range import RESTARTS_MAX, Pace, Pause, needs_slices, overtaken, range_message

_SUCCEEDED: Final = b"\x10\x01"
_EMPTY_HEADER: Final = b"\x0a\x00"
#: Tags of TxnResponse.responses and of ResponseOp.response_range.
_RESPONSES_TAG: Final = b"\x1a"
_RANGE_TAG: Final = b"\x0a"

# Fields of ResponseOp.
_RANGE, _PUT, _DELETE_RANGE, _TXN = 1, 2, 3, 4


class Plan:
    """A transaction with its branches chosen: the operations to run. A nested transaction has a Plan of its own."""

    __slots__ = ("ops", "succeeded")

    def __init__(self, succeeded: bool, ops: list[Step]) -> None:
        self.succeeded = succeeded
        self.ops = ops

    def leaves(self) -> Iterator[Leaf]:
        """The operations that will run, including nested ones, in order."""
        for op in self.ops:
            if isinstance(op, Plan):
                yield from op.leaves()
            else:
                yield op


Leaf: TypeAlias = "PutFields | RangeFields | DeleteRangeRequest | None"
Step: TypeAlias = "Leaf | Plan"


def ranges(request: TxnFields) -> list[RangeFields]:
    """The Ranges of both branches."""
    return [op for ops in (request.success, request.failure) for op in ops if isinstance(op, RangeFields)]


def plan(reader: KeyReader, request: TxnFields) -> Plan:
    """Evaluate the comparisons and choose the branches. Checks and writes nothing."""
    succeeded = True
    for condition in request.compare:
        if not compare.holds(reader, condition):
            succeeded = False
            break
    ops = request.success if succeeded else request.failure
    return Plan(succeeded, [plan(reader, op) if isinstance(op, TxnFields) else op for op in ops])


def check(store: Store, lessor: Lessor, chosen: Plan) -> None:
    """Check the chosen operations against the state before them. Raises ApiError."""
    for op in chosen.leaves():
        if isinstance(op, PutFields):
            kv.check_put_state(store, lessor, op)
        elif isinstance(op, RangeFields):
            kv.check_range_revision(store, op.revision)


def execute(txn: WriteTxn, chosen: Plan, *, read: bool = True) -> bytes:
    """Run a checked plan; return the TxnResponse without its header.

    If `read` is False, only the writes are made, and there is no response: for members where no client waits.
    Raises ApiError for a case that `check` cannot detect (a put that ignores its value, after a delete that etcd's
    overlap check allows). Then abort the transaction.
    """
    if not read:
        for op in chosen.ops:
            _write(txn, op)
        return b""
    parts = [_SUCCEEDED] if chosen.succeeded else []
    written = _header(txn.main)
    parts += [field_bytes(3, _execute_op(txn, op, written)) for op in chosen.ops]
    return b"".join(parts)


def read_body(store: Store, lessor: Lessor, request: TxnFields) -> bytes:
    """Run a readonly transaction as a read: TxnResponse without its header. Raises ApiError."""
    chosen = plan(store, request)
    check(store, lessor, chosen)
    header = _header(store.revision)
    responses = [header + kv.range_body(store, op) for op in chosen.ops if isinstance(op, RangeFields)]
    parts = [field_bytes(3, field_bytes(_RANGE, response)) for response in responses]
    return b"".join([_SUCCEEDED if chosen.succeeded else b"", *parts])


def read_message(
    store: Store, lessor: Lessor, request: TxnFields, header: Header, restarts: int = 0
) -> Generator[Pause, None, LongMessage]:
    """Run a readonly transaction in slices: yields between them, returns the TxnResponse. Writes may happen in between.

    Ranges without a revision are read at the revision of the comparisons. If a compaction removes it meanwhile,
    everything is read again: in one step, unless that could take many values from the disk.
    """
    chosen = plan(store, request)
    check(store, lessor, chosen)
    store.metrics.txns += len(chosen.ops) > 1
    revision, pace = store.revision, Pace()
    inner = _header(revision)
    message = LongMessage(header(revision) + (_SUCCEEDED if chosen.succeeded else b""))
    for op in chosen.ops:
        assert isinstance(op, RangeFields), op
        pinned = op if op.revision > 0 else op.at(revision)
        try:
            response = yield from range_message(store, pinned, lambda _: inner, pace)
        except Compacted:
            if not any(needs_slices(store, each) for each in ranges(request)):
                return LongMessage(header(store.revision) + read_body(store, lessor, request))
            if restarts == RESTARTS_MAX:
                raise overtaken() from None
            message.clear()
            return (yield from read_message(store, lessor, request, header, restarts + 1))
        range_head = _RANGE_TAG + varint(response.size)
        message.add(_RESPONSES_TAG + varint(len(range_head) + response.size) + range_head)
        message.extend(response)
    return message


def read_steps(store: Store, lessor: Lessor, request: TxnFields, header: Header) -> Generator[Pause, None, bytes]:
    """Like `read_message`, but joins the response."""
    message = yield from read_message(store, lessor, request, header)
    return message.joined()


def _write(txn: WriteTxn, op: Step) -> None:
    if isinstance(op, PutFields):
        kv.put(txn, op, False)
    elif isinstance(op, Plan):
        execute(txn, op, read=False)
    elif op is not None and not isinstance(op, RangeFields):
        kv.delete_range(txn, op, False)


def _execute_op(txn: WriteTxn, op: Step, written: bytes) -> bytes:
    """A ResponseOp. Inner headers have only the revision; that of a nested transaction is empty.

    `written` is the header of the transaction's own revision.
    """
    if isinstance(op, PutFields):
        return field_bytes(_PUT, written + kv.put(txn, op))
    if isinstance(op, RangeFields):
        return field_bytes(_RANGE, _header(txn.revision) + kv.range_body(txn, op))
    if isinstance(op, Plan):
        return field_bytes(_TXN, _EMPTY_HEADER + execute(txn, op))
    if op is not None:
        body = kv.delete_range(txn, op)
        return field_bytes(_DELETE_RANGE, _header(txn.revision) + body)
    return b""


def _header(revision: int) -> bytes:
    return field_bytes(1, b"\x18" + varint(revision))
