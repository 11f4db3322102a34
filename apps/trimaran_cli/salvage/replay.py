"""Applies the intact entries of a log to the scratch store, and tells what they would have touched.

On a state that is not exactly the member's, a transaction may take its other branch. So every key that an entry names for
writing is then doubtful, whether it has changed or not.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Final

from trimaran.api import messages as pb
from trimaran.api.keyrange import KeyRange
from trimaran.hooks.storage import StateStore
from trimaran.mvcc.batch import WriteBatch
from trimaran.order import Entry, EntryKind
from trimaran.state import meta
from trimaran.state.cluster_version import decode_step
from trimaran.state.entry import Kind, decode_entry, decode_leader_only
from trimaran.state.expiring_entry import ExpiringEntry
from trimaran.state.lease_condition import decode_conditional
from trimaran.state.version import Version
from trimaran_cli.salvage.stores import PART_BYTES, PART_RECORDS
from trimaran_tools.stored_state import Replay

_AUTH_KINDS: Final = range(64, 128)


def apply_entries(scratch: StateStore, entries: list[Entry]) -> int:
    """Returns the revision. Raises ReplayError.

    Missing entries and changes of membership have no effect. The others keep their indexes, which leases depend on.
    """
    batch = WriteBatch()
    batch.put(meta.BUCKET, meta.APPLIED_KEY, meta.encode_applied(entries[0].index - 1, 0))
    scratch.commit(batch)
    replay, size = Replay(scratch), 0
    for entry in entries:
        is_request = entry.kind is EntryKind.NORMAL
        for index in range(replay.applied_index + 1, entry.index + (not is_request)):
            replay.apply(Entry(entry.term, index, EntryKind.NORMAL, b""))
        if is_request:
            replay.apply(entry)
        size += len(entry.data)
        if size >= PART_BYTES or entry.index % PART_RECORDS == 0:
            replay.commit()
            size = 0
    replay.commit()
    return replay.finish()


def _requests(entries: Iterable[Entry]) -> Iterator[tuple[Kind, bytes]]:
    for entry in entries:
        if entry.kind is EntryKind.NORMAL and entry.data:
            request = decode_entry(entry.data)
            if request.kind is Kind.LEADER_ONLY:
                yield decode_leader_only(request.body)[2:]
            elif request.kind is Kind.IF_LEASE_KEYS:
                yield decode_conditional(request.body)[1:]
            else:
                yield request.kind, request.body


def first_version(entries: Iterable[Entry], current: Version) -> Version:
    """The cluster version before these entries."""
    steps = (decode_step(body).before for kind, body in _requests(entries) if kind is Kind.CLUSTER_VERSION)
    return next(steps, current)


@dataclass(slots=True)
class Touched:
    """What some entries may write, in any branch."""

    keys: set[bytes] = field(default_factory=set)
    ranges: set[KeyRange] = field(default_factory=set)
    changes_auth: bool = False
    reads_history: bool = False

    def covers(self, key: bytes) -> bool:
        return key in self.keys or any(key in each for each in self.ranges)

    def add(self, op: pb.RequestOp) -> None:
        if op.HasField("request_put"):
            self.keys.add(op.request_put.key)
        elif op.request_delete_range.range_end:
            self.ranges.add(KeyRange(op.request_delete_range.key, op.request_delete_range.range_end))
        elif op.HasField("request_delete_range"):
            self.keys.add(op.request_delete_range.key)
        self.reads_history |= op.request_range.revision > 0


def _operations(kind: Kind, body: bytes) -> Iterator[pb.RequestOp]:
    """A request's operations on keys, in any branch."""
    if kind is Kind.PUT:
        yield pb.RequestOp(request_put=pb.PutRequest.FromString(body))
    elif kind is Kind.EXPIRING_PUT:
        put = ExpiringEntry(body).request.put
        yield pb.RequestOp(request_put=pb.PutRequest(key=put.key, value=put.value))
    elif kind is Kind.DELETE_RANGE:
        yield pb.RequestOp(request_delete_range=pb.DeleteRangeRequest.FromString(body))
    elif kind is Kind.TXN:
        yield from _nested(pb.TxnRequest.FromString(body))


def _nested(txn: pb.TxnRequest) -> Iterator[pb.RequestOp]:
    for op in (*txn.success, *txn.failure):
        yield op
        yield from _nested(op.request_txn)


def may_put(entry: Entry, key: bytes, value: bytes) -> bool:
    puts = (op.request_put for kind, body in _requests([entry]) for op in _operations(kind, body))
    return any((put.key, put.value) == (key, value) for put in puts)


def touched_by(entries: Iterable[Entry]) -> Touched:
    touched = Touched()
    for kind, body in _requests(entries):
        touched.changes_auth |= kind in _AUTH_KINDS
        for op in _operations(kind, body):
            touched.add(op)
    return touched
