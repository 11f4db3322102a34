"""Transactions: compare, choose branches, check, then write, all at one revision.

All comparisons, including those of nested transactions, and all checks of the chosen branches use the state before the
transaction. Only then is anything written, so a transaction is applied completely or not at all.
Source: etcd server/etcdserver/txn/txn.go (behaviour).
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from typing import Final, TypeAlias

from trimaran.api.errors import Compacted, FutureRev
from trimaran.api.long_message import LongMessage
from trimaran.api.messages import DeleteRangeRequest
from trimaran.api.put import PutFields
from trimaran.api.range import RangeFields
from trimaran.api.transaction import TxnFields
from trimaran.api.wire import field_bytes, varint
from trimaran.mvcc.errors import CompactedRevision
from trimaran.mvcc.pace import KEYS_PER_DELETION, SLICE_KEYS, Pace, pauses_only, to_end
from trimaran.mvcc.store import Store
from trimaran.mvcc.txn import WriteTxn
from trimaran.state import compare, kv
from trimaran.state.kv import Header
from trimaran.state.leases import Lessor
from trimaran.state.sliced_range import RESTARTS_MAX, Pause, needs_slices, overtaken, range_message

_SUCCEEDED: Final = b"\x10\x01"
_EMPTY_HEADER: Final = b"\x0a\x00"
#: Tags of TxnResponse.responses and of ResponseOp.response_range.
_RESPONSES_TAG: Final = b"\x1a"
_RANGE_TAG: Final = b"\x0a"

#: The work of one operation, in keys visited.
_KEYS_PER_OPERATION: Final = 8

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


def plan(store: Store, request: TxnFields) -> Plan:
    """Evaluate the comparisons and choose the branches. Checks and writes nothing."""
    return to_end(plan_slices(store, request, store.revision, Pace()))


def plan_slices(store: Store, request: TxnFields, revision: int, pace: Pace) -> Generator[None, None, Plan]:
    """`plan` for the state at `revision`, in slices. Raises CompactedRevision."""
    succeeded = True
    for condition in request.compare:
        if condition.range_end or revision != store.revision:
            succeeded = yield from compare.holds_at(store, condition, revision, pace)
        else:
            succeeded = compare.holds(store, condition)
        if not succeeded:
            break
    steps: list[Step] = []
    for op in request.success if succeeded else request.failure:
        if isinstance(op, TxnFields):
            nested = yield from plan_slices(store, op, revision, pace)
            steps.append(nested)
        else:
            steps.append(op)
    return Plan(succeeded, steps)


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
    return to_end(execute_slices(txn, chosen, read, Pace()))


def execute_slices(txn: WriteTxn, chosen: Plan, read: bool, pace: Pace) -> Generator[None, None, bytes]:
    """`execute` in slices. Inner headers have only the revision; that of a nested transaction is empty."""
    parts = [_SUCCEEDED] if chosen.succeeded and read else []
    written = _header(txn.main) if read else b""
    for op in chosen.ops:
        if isinstance(op, PutFields):
            field, body = _PUT, written + kv.put(txn, op, read)
        elif isinstance(op, Plan):
            body = yield from execute_slices(txn, op, read, pace)
            field, body = _TXN, _EMPTY_HEADER + body
        elif isinstance(op, RangeFields):
            if not read:
                continue
            if op.range_end and op.revision > 0:
                body = yield from _read_older(txn.store, op, pace)
            elif op.range_end:
                body = yield from kv.range_slices(txn, op, pace)
            else:
                body = kv.range_body(txn, op)
            field, body = _RANGE, _header(txn.revision) + body
        elif op is not None:
            body = yield from kv.delete_slices(txn, op, read, pace)
            field, body = _DELETE_RANGE, _header(txn.revision) + body
        else:
            field, body = 0, b""
        if read:
            parts.append(field_bytes(3, field_bytes(field, body) if field else b""))
        if pace.ends_slice(_KEYS_PER_OPERATION):
            yield
    return b"".join(parts)


def _read_older(store: Store, request: RangeFields, pace: Pace) -> Generator[None, None, bytes]:
    """A Range at a revision before the open transaction. Its evicted values are read on this thread."""
    if pace.ends_slice(_read_keys(store, request)):  # for its count
        yield
    message = yield from pauses_only(range_message(store, request, lambda _: b"", pace))
    return message.joined()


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
    everything is read again: in one step, unless that could compare many keys or take many values from the disk.
    """
    revision, pace = store.revision, Pace()
    try:
        chosen = yield from plan_slices(store, request, revision, pace)
    except CompactedRevision:
        return (yield from _read_again(store, lessor, request, header, restarts))
    check(store, lessor, chosen)
    store.metrics.txns += len(chosen.ops) > 1
    inner = _header(revision)
    message = LongMessage(header(revision) + (_SUCCEEDED if chosen.succeeded else b""))
    for op in chosen.ops:
        assert isinstance(op, RangeFields), op
        if op.revision > revision:  # it has been written since the comparisons began
            raise FutureRev
        pinned = op if op.revision > 0 else op.at(revision)
        try:
            response = yield from range_message(store, pinned, lambda _: inner, pace)
        except Compacted:
            message.clear()
            return (yield from _read_again(store, lessor, request, header, restarts))
        range_head = _RANGE_TAG + varint(response.size)
        message.add(_RESPONSES_TAG + varint(len(range_head) + response.size) + range_head)
        message.extend(response)
    return message


def _read_again(
    store: Store, lessor: Lessor, request: TxnFields, header: Header, restarts: int
) -> Generator[Pause, None, LongMessage]:
    if compared_keys(store, request) <= SLICE_KEYS and not any(needs_slices(store, each) for each in ranges(request)):
        return LongMessage(header(store.revision) + read_body(store, lessor, request))
    if restarts == RESTARTS_MAX:
        raise overtaken()
    return (yield from read_message(store, lessor, request, header, restarts + 1))


def compared_keys(store: Store, request: TxnFields) -> int:
    """How many keys its own range comparisons cover. O(log n) for each."""
    count = 0
    for condition in request.compare:
        if condition.range_end:
            count += store.live_count(condition.key, condition.range_end)
    return count


def visited_keys(store: Store, request: TxnFields) -> int:
    """An estimate of the work that its ranges would cause now, in keys visited. Both branches count."""
    count = compared_keys(store, request)
    for ops in (request.success, request.failure):
        for op in ops:
            if isinstance(op, TxnFields):
                count += visited_keys(store, op)
            elif isinstance(op, RangeFields):
                count += _read_keys(store, op) if op.range_end else 0
            elif op is not None and not isinstance(op, PutFields) and op.range_end:
                count += store.live_count(op.key, op.range_end) * KEYS_PER_DELETION
    return count


def _read_keys(store: Store, request: RangeFields) -> int:
    """At an older revision, the count may need every key of the range, even the deleted ones."""
    if request.revision > 0:
        return store.index.known_count(request.key, None if request.range_end == b"\0" else request.range_end)
    count = store.live_count(request.key, request.range_end)
    return min(count, kv.read_limit(request) or count)


def _header(revision: int) -> bytes:
    return field_bytes(1, b"\x18" + varint(revision))
