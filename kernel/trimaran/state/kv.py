"""Reads and single writes of keys: from a request message to a response body, with etcd's behaviour.

Works on mvcc's Store or on an open WriteTxn (`KeyReader`). A body is the response without field 1, its header, which the
responding member adds in front. KeyValues stay in their wire form, and are decoded only for filters, sort orders or
keys_only. Nothing may be written between the slices here; the reads of sliced_range.py and range_stream.py allow that.
Source: etcd server/etcdserver/txn/{range,put,delete}.go, server/etcdserver/v3_server.go (rangeStream); behaviour.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from typing import Any, Final, Protocol

from trimaran.api import messages as pb
from trimaran.api.errors import Compacted, FutureRev, InvalidSortOption, KeyNotFound, LeaseNotFound
from trimaran.api.long_message import LongMessage, kv_head
from trimaran.api.put import PutFields
from trimaran.api.range import RangeFields, has_revision_filters, is_default_order
from trimaran.api.wire import decode_kv, lease_of, lineage, varint
from trimaran.metrics.member import MemberMetrics
from trimaran.mvcc.errors import CompactedRevision, FutureRevision
from trimaran.mvcc.pace import Pace, to_end
from trimaran.mvcc.store import RangeResult, Store
from trimaran.mvcc.txn import WriteTxn
from trimaran.mvcc.values import key_of, without_value
from trimaran.state.leases import Lessor

_NONE: Final = int(pb.RangeRequest.NONE)
_DESCEND: Final = int(pb.RangeRequest.DESCEND)
_KEY: Final = int(pb.RangeRequest.KEY)
_VALUE: Final = int(pb.RangeRequest.VALUE)

_SORT_KEYS: Final[dict[int, Callable[[bytes], bytes | int]]] = {
    pb.RangeRequest.KEY: key_of,
    pb.RangeRequest.VERSION: lambda wire: lineage(wire)[2],
    pb.RangeRequest.CREATE: lambda wire: lineage(wire)[0],
    pb.RangeRequest.MOD: lambda wire: lineage(wire)[1],
    pb.RangeRequest.VALUE: lambda wire: decode_kv(wire).value,
}

#: Makes the encoded header (field 1 of a response) for a revision.
Header = Callable[[int], bytes]


class KeyReader(Protocol):
    def range(
        self,
        key: bytes,
        range_end: bytes,
        *,
        revision: int = 0,
        limit: int = 0,
        count_only: bool = False,
        stubs: bool = False,
    ) -> RangeResult: ...

    def peek(self, key: bytes) -> bytes | None: ...

    def get(self, key: bytes) -> bytes | None: ...

    def whole(self, wire: bytes) -> bytes: ...

    def whole_slices(self, wires: list[bytes], pace: Pace) -> Generator[None, None, list[bytes]]: ...

    @property
    def metrics(self) -> MemberMetrics: ...


# -- Range


def is_sorted_by_target(request: RangeFields) -> bool:
    """Whether the request has a sort target without an order. The result is then sorted ascending after reading."""
    return bool(request.sort_order == _NONE and request.sort_target != _KEY)


def sorts_by_value(request: RangeFields) -> bool:
    return request.sort_target == _VALUE


def range_body(reader: KeyReader, request: RangeFields) -> bytes:
    """RangeResponse without its header. Raises Compacted, FutureRev."""
    reader.metrics.ranges += 1
    if not request.range_end and is_plain_get(request):
        return get_body(reader.get(request.key))
    return to_end(_range_slices(reader, request, Pace()))


def range_slices(txn: WriteTxn, request: RangeFields, pace: Pace) -> Generator[None, None, bytes]:
    """`range_body` for a transaction. The keys are found in one step, and their evicted values are read in slices."""
    txn.metrics.ranges += 1
    return _range_slices(txn, request, pace)


def _range_slices(reader: KeyReader, request: RangeFields, pace: Pace) -> Generator[None, None, bytes]:
    try:
        result = reader.range(
            request.key,
            request.range_end,
            revision=max(request.revision, 0),
            limit=read_limit(request),
            count_only=request.count_only,
            stubs=True,
        )
    except CompactedRevision:
        raise Compacted from None
    except FutureRevision:
        raise FutureRev from None
    if pace.ends_slice(len(result.kvs)):
        yield
    wires = filtered(request, result.kvs)
    if sorts_by_value(request):
        wires = yield from reader.whole_slices(wires, pace)
    if needs_sorting(request):
        wires = sorted(wires, key=sort_key(request), reverse=is_descending(request))
    more = 0 < request.limit < len(wires)
    body = LongMessage()
    if more:
        wires = wires[: request.limit]
    if request.keys_only:
        wires = projected(request, wires)
    else:
        wires = yield from reader.whole_slices(wires, pace)
    body.add_kvs(wires)
    body.add(last_fields(more, result.count))
    return body.joined()


def check_range_revision(store: Store, revision: int) -> None:
    """Check the revision of a transaction's Range before anything is written. Raises Compacted, FutureRev."""
    if revision == 0:
        return
    if revision > store.revision:
        raise FutureRev
    if revision < store.compact_revision:
        raise Compacted


def get_body(wire: bytes | None) -> bytes:
    """`range_body` of a plain Get that has found this KeyValue."""
    return b"" if wire is None else _kv_field(wire) + b"\x20\x01"


def is_plain_get(request: RangeFields) -> bool:
    return not (request.revision > 0 or request.keys_only or request.count_only or has_revision_filters(request))


def read_limit(request: RangeFields) -> int:
    """How many keys to read from the store: one more than the limit shows whether there are more.

    The order NONE counts as index order, even if the result is sorted by a target later. So the limit applies before
    the sort: etcd does the same, and clients can see it.
    """
    if request.limit <= 0 or not is_default_order(request) or has_revision_filters(request):
        return 0
    return request.limit + 1


def filtered(request: RangeFields, wires: list[bytes]) -> list[bytes]:
    """The KeyValues that pass the request's revision filters."""
    return [wire for wire in wires if _passes(request, wire)] if has_revision_filters(request) else wires


def _passes(request: RangeFields, wire: bytes) -> bool:
    created, modified, _ = lineage(wire)
    if request.max_mod_revision and modified > request.max_mod_revision:
        return False
    if request.min_mod_revision and modified < request.min_mod_revision:
        return False
    if request.max_create_revision and created > request.max_create_revision:
        return False
    return not (request.min_create_revision and created < request.min_create_revision)


def needs_sorting(request: RangeFields) -> bool:
    return is_sorted_by_target(request) or not is_default_order(request)


def is_descending(request: RangeFields) -> bool:
    return request.sort_order == _DESCEND


def sort_key(request: RangeFields) -> Callable[[bytes], Any]:
    """What a KeyValue is sorted by. Raises InvalidSortOption."""
    by = _SORT_KEYS.get(request.sort_target)
    if by is None:
        raise InvalidSortOption
    return by


def projected(request: RangeFields, wires: list[bytes]) -> list[bytes]:
    """The KeyValues without their values, if the request asks for keys only. They may be stubs.

    They keep their leases, as in etcd up to 3.6: Vitess recognizes its locks by them.
    """
    return list(map(without_value, wires)) if request.keys_only else wires


def _kv_field(wire: bytes) -> bytes:
    return kv_head(len(wire)) + wire


def last_fields(more: bool, count: int) -> bytes:
    """The end of a RangeResponse. `count` is the number of keys in the range, before the filters."""
    return (b"\x18\x01" if more else b"") + (b"\x20" + varint(count) if count else b"")


# -- Put and DeleteRange


def check_put_state(reader: KeyReader, lessor: Lessor, request: PutFields) -> None:
    """Check a put against the store before anything is written. Raises LeaseNotFound, KeyNotFound."""
    if request.lease and request.lease not in lessor:
        raise LeaseNotFound
    if (request.ignore_value or request.ignore_lease) and reader.peek(request.key) is None:
        raise KeyNotFound


def put(txn: WriteTxn, request: PutFields, answered: bool = True) -> bytes:
    """Write the key, and return the PutResponse without its header. Raises KeyNotFound, with nothing written.

    Unless the request is `answered`, the previous value is not read.
    """
    value, lease = request.value, request.lease
    if request.ignore_value or request.ignore_lease:
        wire = txn.get(request.key) if request.ignore_value else txn.peek(request.key)
        if wire is None:
            raise KeyNotFound
        value = decode_kv(wire).value if request.ignore_value else value
        lease = lease_of(wire) if request.ignore_lease else lease
    prev = txn.put(request.key, value, lease)
    return _kv_field(txn.whole(prev)) if request.prev_kv and answered and prev is not None else b""


def delete_range(txn: WriteTxn, request: pb.DeleteRangeRequest, answered: bool = True) -> bytes:
    """Delete, and return the DeleteRangeResponse without its header."""
    return to_end(delete_slices(txn, request, answered, Pace()))


def delete_slices(
    txn: WriteTxn, request: pb.DeleteRangeRequest, answered: bool, pace: Pace
) -> Generator[None, None, bytes]:
    """`delete_range` in slices."""
    prevs = yield from txn.delete_slices(request.key, request.range_end, pace)
    if not prevs:
        return b""
    deleted = b"\x10" + varint(len(prevs))
    if not (request.prev_kv and answered):
        return deleted
    parts = [deleted]
    wires = yield from txn.whole_slices(prevs, pace)
    for wire in wires:
        parts += (b"\x1a", varint(len(wire)), wire)
        if pace.ends_slice(1):
            yield
    return b"".join(parts)
