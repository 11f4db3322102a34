"""The response of a RangeStream: a Range in several messages, all at one revision.

Source: etcd server/etcdserver/v3_server.go (rangeStream); behaviour.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from trimaran.api.errors import Compacted, FutureRev
from trimaran.api.long_message import LongMessage
from trimaran.api.range import RangeFields
from trimaran.mvcc.errors import CompactedRevision, FutureRevision
from trimaran.mvcc.store import Store
from trimaran.mvcc.values import ValueRead
from trimaran.state import kv

#: Keys in the first chunk of a stream. Later chunks aim at the requested chunk size.
STREAM_FIRST_KEYS: Final = 10
#: A chunk ends early at this size, which it can reach if large values follow small ones.
_CHUNK_BYTES_MAX: Final = 2 * 1024 * 1024


class Chunk(NamedTuple):
    """One message of a RangeStream: a RangeResponse body. Only the last one has a header, with `revision`."""

    body: bytes
    revision: int
    last: bool
    key_count: int = 0
    #: In an empty chunk: the values that the next one needs.
    read: ValueRead | None = None


#: Nothing to send yet: a slice of work has ended.
_PAUSE: Final = Chunk(b"", 0, last=False)


def stream_chunks(store: Store, request: RangeFields, chunk_bytes: int) -> Iterator[Chunk]:
    """Read a Range in messages of about `chunk_bytes`, in key order. Writes may happen between them.

    An empty chunk that is not the last one only ends a slice. Raises Compacted (also in the middle), FutureRev.
    """
    store.metrics.ranges += 1
    try:
        yield from _chunks(store, request, chunk_bytes)
    except CompactedRevision:
        raise Compacted from None
    except FutureRevision:
        raise FutureRev from None


def _chunks(store: Store, request: RangeFields, chunk_bytes: int) -> Iterator[Chunk]:
    revision = store.revision
    pinned = request.revision if request.revision > 0 else revision
    count = 0
    if request.count_only or request.limit > 0:
        for part, more in store.count_slices(request.key, request.range_end, pinned):
            count += part
            if more:
                yield _PAUSE
    if request.count_only:
        yield Chunk(kv.last_fields(False, count), revision, last=True)
        return
    chunk: list[bytes] = []
    keys, size, sent = STREAM_FIRST_KEYS, 0, 0
    slices = 0  # read since the last chunk or pause
    for wires in _slices(store, request, pinned):
        if not isinstance(wires, list):
            yield Chunk(b"", 0, False, 0, wires)
            slices = 0
            continue
        slices += 1
        for wire in wires:
            if len(chunk) == keys or size >= _CHUNK_BYTES_MAX:
                body = _body(chunk, b"")
                yield Chunk(body, 0, False, len(chunk))
                if pinned < store.compact_revision:
                    raise Compacted
                keys = _next_keys(len(chunk), len(body), chunk_bytes)
                chunk, size, slices = [], 0, 0
            chunk.append(wire)
            size += len(wire)
            sent += 1
        if slices > 1:
            slices = 0
            yield _PAUSE
    yield Chunk(_body(chunk, kv.last_fields(count > sent, max(count, sent))), revision, True, len(chunk))


def _slices(store: Store, request: RangeFields, revision: int) -> Iterator[list[bytes] | ValueRead]:
    for part in store.costed_slices(request.key, request.range_end, revision, request.limit):
        if part.read is not None:
            yield part.read
        elif not part.kvs or (request.keys_only and not kv.sorts_by_value(request)):
            yield kv.projected(request, part.kvs)
        else:
            for each in store.with_values(part.kvs, revision, may_evict=False):
                yield kv.projected(request, each) if isinstance(each, list) else each


def _body(wires: list[bytes], last_fields: bytes) -> bytes:
    body = LongMessage()
    body.add_kvs(wires)
    body.add(last_fields)
    return body.joined()


def _next_keys(keys: int, size_bytes: int, target_bytes: int) -> int:
    """The number of keys for the next chunk: doubled or halved if the last size was off by a factor of two."""
    if size_bytes < target_bytes // 2:
        return keys * 2
    if size_bytes > target_bytes * 2:
        return max(keys // 2, 1)
    return keys
