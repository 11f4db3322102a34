"""Reads and single writes of keys: from a request message to a response body, with etcd's behaviour.

Works on mvcc's Store or on an open WriteTxn (`KeyReader`). A body is the response without field 1, its header, which the
answering member adds in front. Responses that may be long include the header, to avoid a copy. KeyValues stay in their
wire form, and are decoded only for filters, sort orders or keys_only.
Source: etcd server/etcdserver/txn/{range,put,delete}.go, server/etcdserver/v3_server.go (rangeStream); behaviour.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator
from typing import Final, NamedTuple, Protocol

from trimaran.api import messages as pb
from trimaran.api.errors import Compacted, FutureRev, InvalidSortOption, KeyNotFound, LeaseNotFound
from trimaran.api.put import PutFields
from trimaran.api.range import RangeFields
from trimaran.api.wire import Kv, decode_kv, encode_kv, read_varint, varint
from trimaran.metrics.member import MemberMetrics
from trimaran.moved import keep_old_names
from trimaran.mvcc.errors import CompactedRevision, FutureRevision
from trimaran.mvcc.store import RangeResult, Store
from trimaran.mvcc.txn import WriteTxn
from trimaran.state.leases import Lessor

_NONE: Final = int(pb.RangeRequest.NONE)
_ASCEND: Final = int(pb.RangeRequest.ASCEND)
_DESCEND: Final = int(pb.RangeRequest.DESCEND)
_KEY: Final = int(pb.RangeRequest.KEY)
_VALUE: Final = int(pb.RangeRequest.VALUE)

_SORT_KEYS: Final[dict[int, Callable[[Kv], bytes | int]]] = {
    pb.RangeRequest.KEY: lambda kv: kv.key,
    pb.RangeRequest.VERSION: lambda kv: kv.version,
    pb.RangeRequest.CREATE: lambda kv: kv.create_revision,
    pb.RangeRequest.MOD: lambda kv: kv.mod_revision,
    pb.RangeRequest.VALUE: lambda kv: kv.value,
}

#: Tag and length of field 2 (kvs, prev_kv) for messages of common sizes.
_HEADS: Final = [b"\x12" + varint(size) for size in range(4096)]
_USUAL_BYTES: Final = len(_HEADS)

_MORE: Final = b"\x18\x01"

#: After this many restarts because of compactions, a sliced Range is read in one step.
_RESTARTS_MAX: Final = 3

#: Keys in the first chunk of a stream. Later chunks aim at the requested chunk size.
STREAM_FIRST_KEYS: Final = 10


#: Makes the encoded header (field 1 of a response) for a revision.
Header = Callable[[int], bytes]


class KeyReader(Protocol):
    def range(
        self, key: bytes, range_end: bytes, *, revision: int = 0, limit: int = 0, count_only: bool = False
    ) -> RangeResult: ...

    def get(self, key: bytes) -> bytes | None: ...

    @property
    def metrics(self) -> MemberMetrics: ...


# -- Range


def is_default_order(request: RangeFields) -> bool:
    """Whether the requested order is that of the index."""
    order = request.sort_order
    return order == _NONE or (order == _ASCEND and request.sort_target == _KEY)


def is_sorted_by_target(request: RangeFields) -> bool:
    """Whether the request has a sort target without an order. The result is then sorted ascending after reading."""
    return bool(request.sort_order == _NONE and request.sort_target != _KEY)


def has_revision_filters(request: RangeFields) -> bool:
    return bool(
        request.min_mod_revision
        or request.max_mod_revision
        or request.min_create_revision
        or request.max_create_revision
    )


def range_body(reader: KeyReader, request: RangeFields) -> bytes:
    """RangeResponse without its header. Raises Compacted, FutureRev."""
    reader.metrics.ranges += 1
    if not request.range_end and _is_plain_get(request):
        wire = reader.get(request.key)
        return b"" if wire is None else _kv_field(wire) + b"\x20\x01"
    result = _read(reader, request, _read_limit(request))
    return _assemble(request, result.kvs, result.count)


def range_steps(store: Store, request: RangeFields, header: Header) -> Generator[None, None, bytes]:
    """Read a Range in slices: yields between them, and returns the RangeResponse. Writes may happen in between.

    All slices are read at one revision. If a compaction removes it during a read of the newest state, the read restarts
    at a newer one: a client that named no revision must not get an error about a compacted one.
    """
    if request.count_only or not request.range_end or request.revision > store.revision:
        return header(store.revision) + range_body(store, request)
    for _ in range(_RESTARTS_MAX):
        pinned = request.revision if request.revision > 0 else store.revision
        revision = store.revision
        count = _count_from(store, request, request.key, pinned)
        kvs: list[bytes] = []
        try:
            slices = store.range_slices(request.key, request.range_end, revision=pinned, limit=_read_limit(request))
            for part in slices:
                kvs += part
                yield
        except CompactedRevision:
            if request.revision > 0:
                raise Compacted from None
            continue
        store.metrics.ranges += 1
        return _assemble(request, kvs, count, header(revision))
    return header(store.revision) + range_body(store, request)


class Chunk(NamedTuple):
    """One message of a RangeStream: a RangeResponse body. Only the last one has a header, with `revision`."""

    body: bytes
    revision: int
    last: bool


def stream_chunks(store: Store, request: RangeFields, chunk_bytes: int) -> Iterator[Chunk]:
    """Read a Range in messages of about `chunk_bytes`, all at one revision; writes may happen between them.

    Keys are in key order. Raises Compacted (also in the middle), FutureRev.
    """
    store.metrics.ranges += 1
    revision = store.revision
    pinned = request.revision if request.revision > 0 else revision
    if request.count_only:
        yield Chunk(_count_field(_count_from(store, request, request.key, pinned)), revision, last=True)
        return
    key, left, keys, sent = request.key, max(request.limit, 0), STREAM_FIRST_KEYS, 0
    while True:
        size = min(keys, left) if left else keys
        wires = _read(store, request, size + 1, key=key, revision=pinned).kvs
        chunk, rest = wires[:size], wires[size:]
        body = _kvs_fields(_strip(chunk, keep_lease=False) if request.keys_only else chunk)
        sent += len(chunk)
        if not rest:
            yield Chunk(body + _count_field(sent), revision, last=True)
            return
        key = decode_kv(rest[0]).key
        if size == left:
            count = sent + _count_from(store, request, key, pinned)
            yield Chunk(body + _MORE + _count_field(count), revision, last=True)
            return
        yield Chunk(body, 0, last=False)
        left -= size if left else 0
        keys = _next_keys(keys, len(body), chunk_bytes)


def check_range_revision(store: Store, revision: int) -> None:
    """Check the revision of a transaction's Range before anything is written. Raises Compacted, FutureRev."""
    if revision == 0:
        return
    if revision > store.revision:
        raise FutureRev
    if revision < store.compact_revision:
        raise Compacted


def _is_plain_get(request: RangeFields) -> bool:
    return not (request.revision > 0 or request.keys_only or request.count_only or has_revision_filters(request))


def _read_limit(request: RangeFields) -> int:
    """How many keys to read from the store: one more than the limit shows whether there are more.

    The order NONE counts as index order, even if the result is sorted by a target later. So the limit applies before
    the sort: etcd does the same, and clients can see it.
    """
    if request.limit <= 0 or not is_default_order(request) or has_revision_filters(request):
        return 0
    return request.limit + 1


def _read(
    reader: KeyReader,
    request: RangeFields,
    limit: int,
    *,
    key: bytes | None = None,
    revision: int | None = None,
    count_only: bool = False,
) -> RangeResult:
    at = request.revision if revision is None else revision
    try:
        return reader.range(
            request.key if key is None else key,
            request.range_end,
            revision=max(at, 0),
            limit=limit,
            count_only=count_only or request.count_only,
        )
    except CompactedRevision:
        raise Compacted from None
    except FutureRevision:
        raise FutureRev from None


def _assemble(request: RangeFields, wires: list[bytes], count: int, header: bytes = b"") -> bytes:
    """Filter, sort, limit and join. `count` is the number of keys in the range, before the filters."""
    if has_revision_filters(request):
        wires = [wire for wire in wires if _passes(request, decode_kv(wire))]
    order = _ASCEND if is_sorted_by_target(request) else request.sort_order
    if order != _NONE and not (order == _ASCEND and request.sort_target == _KEY):
        wires = _sort(wires, request.sort_target, descending=order == _DESCEND)
    limit = request.limit
    more = 0 < limit < len(wires)
    if more:
        wires = wires[:limit]
    if request.keys_only:
        # When sorting by value, etcd reads the records, which include the lease. Otherwise it answers from its index,
        # without it.
        wires = _strip(wires, keep_lease=request.sort_target == _VALUE)
    return _kvs_fields(wires, header, (_MORE if more else b"") + _count_field(count))


def _passes(request: RangeFields, kv: Kv) -> bool:
    if request.max_mod_revision and kv.mod_revision > request.max_mod_revision:
        return False
    if request.min_mod_revision and kv.mod_revision < request.min_mod_revision:
        return False
    if request.max_create_revision and kv.create_revision > request.max_create_revision:
        return False
    return not (request.min_create_revision and kv.create_revision < request.min_create_revision)


def _sort(wires: list[bytes], target: int, *, descending: bool) -> list[bytes]:
    by = _SORT_KEYS.get(target)
    if by is None:
        raise InvalidSortOption
    return sorted(wires, key=lambda wire: by(decode_kv(wire)), reverse=descending)


def _strip(wires: list[bytes], *, keep_lease: bool) -> list[bytes]:
    if not keep_lease:
        return list(map(_without_value_and_lease, wires))
    kvs = map(decode_kv, wires)
    return [encode_kv(kv.key, kv.create_revision, kv.mod_revision, kv.version, b"", kv.lease) for kv in kvs]


def _without_value_and_lease(wire: bytes) -> bytes:
    # Value and lease are the last fields, in this order. Before them are the key and three numbers, which are always
    # set.
    size, at = read_varint(wire, 1)
    at += size
    for _ in range(3):
        at += 1
        while wire[at] > 0x7F:
            at += 1
        at += 1
    return wire[:at]


def _kv_field(wire: bytes) -> bytes:
    size = len(wire)
    return (_HEADS[size] if size < _USUAL_BYTES else b"\x12" + varint(size)) + wire


def _kvs_fields(wires: list[bytes], before: bytes = b"", behind: bytes = b"") -> bytes:
    pieces = [before]
    for wire in wires:
        size = len(wire)
        pieces.append(_HEADS[size] if size < _USUAL_BYTES else b"\x12" + varint(size))
        pieces.append(wire)
    pieces.append(behind)
    return b"".join(pieces)


def _count_field(count: int) -> bytes:
    return b"\x20" + varint(count) if count else b""


def _count_from(store: Store, request: RangeFields, key: bytes, revision: int) -> int:
    return _read(store, request, 0, key=key, revision=revision, count_only=True).count


def _next_keys(keys: int, size_bytes: int, target_bytes: int) -> int:
    """The number of keys for the next chunk: doubled or halved if the last size was off by a factor of two; at least
    one.
    """
    if size_bytes < target_bytes // 2:
        return keys * 2
    if size_bytes > target_bytes * 2:
        return max(keys // 2, 1)
    return keys


# -- Put and DeleteRange


def check_put_state(reader: KeyReader, lessor: Lessor, request: PutFields) -> None:
    """Check a put against the store before anything is written. Raises LeaseNotFound, KeyNotFound."""
    if request.lease and request.lease not in lessor:
        raise LeaseNotFound
    if (request.ignore_value or request.ignore_lease) and reader.get(request.key) is None:
        raise KeyNotFound


def put(txn: WriteTxn, request: PutFields) -> bytes:
    """Write the key, and return the PutResponse without its header. Raises KeyNotFound, with nothing written."""
    value, lease = request.value, request.lease
    if request.ignore_value or request.ignore_lease:
        wire = txn.get(request.key)
        if wire is None:
            raise KeyNotFound
        earlier = decode_kv(wire)
        value = earlier.value if request.ignore_value else value
        lease = earlier.lease if request.ignore_lease else lease
    prev = txn.put(request.key, value, lease)
    return _kv_field(prev) if request.prev_kv and prev is not None else b""


def delete_range(txn: WriteTxn, request: pb.DeleteRangeRequest) -> bytes:
    """Delete, and return the DeleteRangeResponse without its header."""
    prevs = txn.delete_range(request.key, request.range_end)
    if not prevs:
        return b""
    deleted = b"\x10" + varint(len(prevs))
    if not request.prev_kv:
        return deleted
    parts = [deleted]
    for wire in prevs:
        parts += (b"\x1a", varint(len(wire)), wire)
    return b"".join(parts)


keep_old_names(__name__)
